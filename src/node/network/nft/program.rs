//! Chooses an `nft` and runs it.
//!
//! An old nft can crash on the named sets that a later version has made, in any table. So the host's goes before the
//! embedded one, which would break the host's firewall. Once a pod has made such a set, only the embedded one works.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::libc::SIGSEGV;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// What upstream's kube-proxy requires too.
const VERSION_MIN: [u32; 3] = [1, 0, 1];
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// Generous, since rules that take longer to load would never be applied.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

static PROGRAMS: OnceLock<Programs> = OnceLock::new();

#[derive(Default)]
struct Programs {
    of_host: Option<PathBuf>,
    embedded: Option<PathBuf>,
    /// Set only if there are both.
    is_host_unfit: AtomicBool,
}

/// Replaces the `nft` in `PATH`, for the rest of this process.
pub async fn use_programs(of_host: Option<PathBuf>, embedded: Option<PathBuf>) {
    let programs = Programs::choose(of_host, embedded).await;
    PROGRAMS.get_or_init(|| programs);
}

/// Runs nft with `input` as its standard input. Fails with `TimedOut` if it hangs.
pub(crate) async fn run(arguments: &[&str], input: &[u8]) -> io::Result<Output> {
    let in_path = Programs::default();
    PROGRAMS.get().unwrap_or(&in_path).run(arguments, input).await
}

/// The host's nft, if the embedded one stands in for it.
pub(super) fn replaced() -> Option<&'static Path> {
    PROGRAMS.get()?.replaced()
}

impl Programs {
    async fn choose(of_host: Option<PathBuf>, embedded: Option<PathBuf>) -> Self {
        let is_host_unfit = match (&of_host, &embedded) {
            // If both fail, the kernel is the cause. The host's gets a second try, since a mistake lasts until a
            // reboot: the sets of the embedded one make it unfit.
            (Some(host), Some(embedded)) => !is_fit(host).await && is_fit(embedded).await && !is_fit(host).await,
            _ => false,
        };
        Self { of_host, embedded, is_host_unfit: is_host_unfit.into() }
    }

    fn current(&self) -> &Path {
        let of_host = self.of_host.as_deref().filter(|_| self.replaced().is_none());
        of_host.or(self.embedded.as_deref()).unwrap_or(Path::new("nft"))
    }

    fn replaced(&self) -> Option<&Path> {
        self.of_host.as_deref().filter(|_| self.is_host_unfit.load(Ordering::Relaxed))
    }

    async fn run(&self, arguments: &[&str], input: &[u8]) -> io::Result<Output> {
        let program = self.current();
        let output = execute(program, arguments, input, RUN_TIMEOUT).await?;

        match self.embedded.as_deref() {
            Some(embedded) if embedded != program && output.status.signal() == Some(SIGSEGV) => {
                self.is_host_unfit.store(true, Ordering::Relaxed);
                execute(embedded, arguments, input, RUN_TIMEOUT).await
            }
            _ => Ok(output),
        }
    }
}

async fn execute(program: &Path, arguments: &[&str], input: &[u8], timeout: Duration) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;

    let ended = async move {
        if let Some(mut stdin) = child.stdin.take() {
            // If nft exits early, its standard error explains the failure.
            let _ = stdin.write_all(input).await;
        }
        child.wait_with_output().await
    };
    // Here, since some callers go on without an answer.
    tokio::time::timeout(timeout, ended).await.inspect_err(|_| {
        tracing::warn!(?arguments, ?timeout, "killed an nft that hung; see the kernel's log");
    })?
}

async fn is_fit(program: &Path) -> bool {
    // The listing fails in a build without JSON, and if a later version has made a set already.
    probe(program, &["--version"]).await.is_some_and(|text| is_recent(&text))
        && probe(program, &["--json", "--terse", "list", "sets"]).await.is_some()
}

/// What the program prints, if it succeeds in time.
async fn probe(program: &Path, arguments: &[&str]) -> Option<String> {
    let error = match execute(program, arguments, &[], PROBE_TIMEOUT).await {
        Ok(output) if output.status.success() => return Some(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()),
        Err(error) => error.to_string(),
    };
    tracing::info!(program = %program.display(), ?arguments, %error, "a test of nft has failed");
    None
}

/// `text` is what `nft --version` prints.
fn is_recent(text: &str) -> bool {
    let version = text.strip_prefix("nftables v").and_then(|rest| rest.split_whitespace().next()).unwrap_or_default();
    version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(VERSION_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIT: &str = "echo nftables v1.1.3";
    const FAILS: &str = "exit 1";

    /// Chooses between two shell scripts.
    async fn choose(dir: &Path, of_host: &str, embedded: &str) -> Programs {
        for (name, script) in [("host", of_host), ("embedded", embedded)] {
            // A file that this process writes may stay open in another test's child, and cannot be run meanwhile.
            let path = dir.join(name);
            let arguments = ["-c", r#"cat >"$0" && chmod +x "$0""#, path.to_str().unwrap()];
            let text = format!("#!/bin/sh\n{script}\n");
            execute(Path::new("sh"), &arguments, text.as_bytes(), RUN_TIMEOUT).await.unwrap();
        }
        Programs::choose(Some(dir.join("host")), Some(dir.join("embedded"))).await
    }

    #[tokio::test]
    async fn the_nft_of_the_host_is_replaced_only_if_that_helps() {
        let fails_once = format!(r#"mkdir "$0.tried" && exit 1; {FIT}"#);
        for (of_host, embedded, expected) in [
            (FIT, FIT, "host"),
            ("echo nftables v0.9.8", FIT, "embedded"),
            (FAILS, FIT, "embedded"),
            (FAILS, FAILS, "host"),
            (fails_once.as_str(), FIT, "host"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let programs = choose(dir.path(), of_host, embedded).await;
            assert_eq!(programs.current(), dir.path().join(expected), "{of_host}");
        }
    }

    #[tokio::test]
    async fn only_a_crash_is_repeated_with_the_embedded_nft() {
        let dir = tempfile::tempdir().unwrap();
        let of_host = format!("ulimit -c 0; case $1 in refuse) exit 1;; KILL | SEGV) kill -s $1 $$;; esac; {FIT}");
        let programs = choose(dir.path(), &of_host, "cat").await;

        for failure in ["refuse", "KILL"] {
            assert!(!programs.run(&[failure], b"rules").await.unwrap().status.success());
            assert_eq!(programs.replaced(), None);
        }

        assert_eq!(programs.run(&["SEGV"], b"rules").await.unwrap().stdout, b"rules");
        assert_eq!(programs.replaced().unwrap(), dir.path().join("host"));
        assert_eq!(programs.run(&["refuse"], b"later").await.unwrap().stdout, b"later");
    }

    #[tokio::test]
    async fn a_program_that_reads_nothing_times_out() {
        let input = vec![b' '; 4 << 20];
        let result = execute(Path::new("sleep"), &["600"], &input, Duration::from_millis(10)).await;
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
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
