//! The child process that thaws pods if skiff dies or hangs while they are frozen.
//!
//! Its arguments are a number of seconds and the freezers' files. It survives the stop of the service, as containers do.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use nix::sys::signal::SigSet;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use super::freezer::thaw;

/// The name by which the executable is called.
pub const PROGRAM: &str = "skiff-thaw";

/// Dropping it kills the process, which thaws nothing then.
pub(super) struct Guardian {
    // Dropped first, or it would take the end of the socket for the death of skiff.
    _child: Child,
    _socket: tokio::net::UnixStream,
}

impl Guardian {
    /// Returns when the process is on guard.
    pub(super) async fn start(files: &[PathBuf], limit: Duration) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let mut socket = tokio::net::UnixStream::from_std(ours)?;

        let child = Command::new("/proc/self/exe")
            .arg0(PROGRAM)
            .arg(limit.as_secs().to_string())
            .args(files)
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        socket.read_u8().await?;
        Ok(Self { _child: child, _socket: socket })
    }
}

pub fn main() -> ExitCode {
    // A signal for all of skiff's processes must leave this one.
    let _ = SigSet::all().thread_block();

    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let Some((seconds, files)) = arguments.split_first() else { return ExitCode::FAILURE };
    let Some(seconds) = seconds.to_str().and_then(|text| text.parse().ok()) else { return ExitCode::FAILURE };
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else { return ExitCode::FAILURE };

    let files: Vec<PathBuf> = files.iter().map(PathBuf::from).collect();
    guard(socket.into(), Duration::from_secs(seconds), &files).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn guard(mut socket: UnixStream, limit: Duration, files: &[PathBuf]) -> io::Result<()> {
    socket.set_read_timeout(Some(limit))?;
    socket.write_all(&[0])?;

    // Nothing is ever sent: this ends with skiff or with the time.
    let _ = socket.read_exact(&mut [0]);
    thaw(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_thawed_when_skiff_is_gone_or_late() {
        let dir = tempfile::tempdir().unwrap();
        let files = [dir.path().join("cgroup.freeze")];

        for (is_gone, limit) in [(true, Duration::from_secs(3600)), (false, Duration::from_millis(1))] {
            std::fs::write(&files[0], "1").unwrap();
            let (skiff, socket) = UnixStream::pair().unwrap();
            if is_gone {
                skiff.shutdown(std::net::Shutdown::Write).unwrap();
            }

            guard(socket, limit, &files).unwrap();
            assert_eq!(std::fs::read_to_string(&files[0]).unwrap(), "0");
        }
    }
}
