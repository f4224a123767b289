//! Which `nft` this process runs.
//!
//! nft up to 1.1.1 crashes if any table has a named set that a later version has made. So the host's goes before the
//! embedded one, which would break the host's firewall. Once a pod has made such a set, only the embedded one works.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

const SIGSEGV: i32 = 11;

static PROGRAMS: OnceLock<Programs> = OnceLock::new();

struct Programs {
    of_host: Option<PathBuf>,
    embedded: PathBuf,
    has_crashed: AtomicBool,
}

/// Replaces the `nft` in `PATH`, for the rest of this process.
pub fn use_programs(of_host: Option<PathBuf>, embedded: PathBuf) {
    PROGRAMS.get_or_init(|| Programs { of_host, embedded, has_crashed: AtomicBool::new(false) });
}

pub(crate) fn command() -> tokio::process::Command {
    tokio::process::Command::new(PROGRAMS.get().map_or(Path::new("nft"), Programs::current))
}

/// Whether a command that has ended with `status` is worth repeating with the program that is current from now on.
pub(super) fn switch_after(status: ExitStatus) -> bool {
    PROGRAMS.get().is_some_and(|programs| programs.switch_after(status))
}

impl Programs {
    fn current(&self) -> &Path {
        self.of_host.as_deref().filter(|_| !self.has_crashed.load(Ordering::Relaxed)).unwrap_or(&self.embedded)
    }

    fn switch_after(&self, status: ExitStatus) -> bool {
        if self.of_host.is_none() || status.signal() != Some(SIGSEGV) {
            return false;
        }
        if !self.has_crashed.swap(true, Ordering::Relaxed) {
            tracing::warn!("the host's nft has crashed: using the embedded one; upgrade nftables");
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crash_replaces_the_nft_of_the_host() {
        let programs =
            Programs { of_host: Some("host".into()), embedded: "embedded".into(), has_crashed: AtomicBool::new(false) };
        let [refused, killed, crashed] = [1 << 8, 9, SIGSEGV].map(ExitStatus::from_raw);

        assert!(!programs.switch_after(refused) && !programs.switch_after(killed));
        assert_eq!(programs.current(), Path::new("host"));

        assert!(programs.switch_after(crashed));
        assert_eq!(programs.current(), Path::new("embedded"));
        // Another table's command may have been running.
        assert!(programs.switch_after(crashed));
    }
}
