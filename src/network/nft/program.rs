//! Which `nft` this process runs.
//!
//! An old nft can crash on the named sets that a later version has made, in any table. So the host's goes before the
//! embedded one, which would break the host's firewall. Once a pod has made such a set, only the embedded one works.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::libc::SIGSEGV;
use tokio::process::Command;
use tokio::time::timeout;

/// What upstream's kube-proxy requires too.
const VERSION_MIN: [u32; 3] = [1, 0, 1];
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

static PROGRAMS: OnceLock<Programs> = OnceLock::new();

struct Programs {
    of_host: Option<PathBuf>,
    embedded: PathBuf,
    is_host_unfit: AtomicBool,
}

/// Replaces the `nft` in `PATH`, for the rest of this process.
pub async fn use_programs(of_host: Option<PathBuf>, embedded: PathBuf) {
    let is_host_unfit = match &of_host {
        Some(program) => !is_fit(program).await,
        None => false,
    };
    PROGRAMS.get_or_init(|| Programs { of_host, embedded, is_host_unfit: is_host_unfit.into() });
}

pub(crate) fn command() -> Command {
    Command::new(PROGRAMS.get().map_or(Path::new("nft"), Programs::current))
}

/// Whether a command that has ended with `status` is worth repeating with the program that is current from now on.
pub(super) fn switch_after(status: ExitStatus) -> bool {
    PROGRAMS.get().is_some_and(|programs| programs.switch_after(status))
}

/// The host's nft, if the embedded one stands in for it.
pub(super) fn replaced() -> Option<&'static Path> {
    PROGRAMS.get()?.replaced()
}

impl Programs {
    fn current(&self) -> &Path {
        self.of_host.as_deref().filter(|_| self.replaced().is_none()).unwrap_or(&self.embedded)
    }

    fn replaced(&self) -> Option<&Path> {
        self.of_host.as_deref().filter(|_| self.is_host_unfit.load(Ordering::Relaxed))
    }

    fn switch_after(&self, status: ExitStatus) -> bool {
        let has_crashed = self.of_host.is_some() && status.signal() == Some(SIGSEGV);
        self.is_host_unfit.fetch_or(has_crashed, Ordering::Relaxed);
        has_crashed
    }
}

async fn is_fit(program: &Path) -> bool {
    // The listing fails in a build without JSON, and if a later version has made a set already.
    output_of(program, &["--version"]).await.is_some_and(|text| is_recent(&text))
        && output_of(program, &["--json", "--terse", "list", "sets"]).await.is_some()
}

/// `None` unless the program succeeds in time.
async fn output_of(program: &Path, arguments: &[&str]) -> Option<String> {
    let running = Command::new(program).args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(PROBE_TIMEOUT, running).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// `text` is what `nft --version` prints.
fn is_recent(text: &str) -> bool {
    let version = text.strip_prefix("nftables v").and_then(|rest| rest.split_whitespace().next()).unwrap_or_default();
    version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(VERSION_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crash_replaces_the_nft_of_the_host() {
        let programs =
            Programs { of_host: Some("host".into()), embedded: "embedded".into(), is_host_unfit: false.into() };
        let [refused, killed, crashed] = [1 << 8, 9, SIGSEGV].map(ExitStatus::from_raw);

        assert!(!programs.switch_after(refused) && !programs.switch_after(killed));
        assert_eq!((programs.current(), programs.replaced()), (Path::new("host"), None));

        assert!(programs.switch_after(crashed));
        assert_eq!((programs.current(), programs.replaced()), (Path::new("embedded"), Some(Path::new("host"))));
        // Another table's command may have been running.
        assert!(programs.switch_after(crashed));
    }

    #[test]
    fn only_a_recent_nft_is_taken_from_the_host() {
        for version in ["1.0.1", "1.0.6 (Lester Gooch #5)\n", "1.0.6.1", "1.0.10", "1.1.3", "2.0"] {
            assert!(is_recent(&format!("nftables v{version}")), "{version}");
        }
        for text in ["nftables v0.9.8 (E.D.S.)", "nftables v1.0.0", "nftables v", "BusyBox v1.37.0", ""] {
            assert!(!is_recent(text), "{text}");
        }
    }
}
