//! Runs the administrator's program as lego's provider `exec` does, without a shell.
//!
//! Its output goes to the log and not into the error: it may have credentials, and tenants read Events.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

use super::DnsError;
use super::message::Change;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Starts of the variables that are meant for skiff. Some have its tokens.
const OWN_VARIABLES: [&str; 3] = ["SKIFF_", "K3S_", "NOTIFY_SOCKET"];

/// Kills the process group if the hook is not awaited to its end: after a timeout, or when the leader steps down.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // What hangs is usually a program that the script has started.
        if let Some(id) = self.0.id() {
            let _ = killpg(Pid::from_raw(id as i32), Signal::SIGKILL);
        }
    }
}

pub async fn run(program: &Path, change: Change, fqdn: &str, value: &str) -> Result<(), DnsError> {
    let child = command(program, change, fqdn, value).spawn().map_err(|error| cannot_run(program, error))?;
    let mut running = Running(child);

    let waited = tokio::time::timeout(TIMEOUT, running.0.wait()).await;
    let waited = waited.map_err(|_| DnsError::HookTimeout(program.to_owned()))?;
    let status = waited.map_err(|error| cannot_run(program, error))?;
    if status.success() { Ok(()) } else { Err(DnsError::HookFailed { program: program.to_owned(), status }) }
}

fn cannot_run(program: &Path, error: io::Error) -> DnsError {
    // The kernel reports a missing interpreter, such as `/bin/sh\r`, like a missing script.
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::ENOENT | Errno::ENOEXEC) if program.exists() => DnsError::NoInterpreter(program.to_owned()),
        _ => DnsError::RunHook { program: program.to_owned(), error },
    }
}

fn command(program: &Path, change: Change, fqdn: &str, value: &str) -> Command {
    let verb = match change {
        Change::Add => "present",
        Change::Remove => "cleanup",
    };
    let mut command = Command::new(program);
    command.args([verb, fqdn, value]).stdin(Stdio::null()).process_group(0).kill_on_drop(true);
    for (name, _) in std::env::vars_os() {
        if OWN_VARIABLES.iter().any(|start| name.as_encoded_bytes().starts_with(start.as_bytes())) {
            command.env_remove(name);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn an_abandoned_hook_is_killed_with_its_children() {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "sleep 3600 & echo; wait"]).stdout(Stdio::piped()).process_group(0);
        let mut running = Running(shell.spawn().unwrap());
        let mut output = running.0.stdout.take().unwrap();
        output.read_u8().await.unwrap();

        // The pipe ends with its last writer.
        drop(running);
        tokio::time::timeout(TIMEOUT, output.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    }

    #[test]
    fn a_script_that_exists_is_not_called_missing() {
        let error = cannot_run(Path::new("/bin/sh"), Errno::ENOENT.into());
        assert!(error.to_string().contains("CRLF"), "{error}");
    }

    #[test]
    fn arguments_stay_text() {
        let command = command(Path::new("/hook"), Change::Remove, "a.test.", "-x $(id)");
        let arguments: Vec<&str> = command.as_std().get_args().map(|it| it.to_str().unwrap()).collect();
        assert_eq!(arguments, ["cleanup", "a.test.", "-x $(id)"]);
    }

    #[tokio::test]
    async fn the_exit_status_decides() {
        run(Path::new("/bin/true"), Change::Add, "a.test.", "v").await.unwrap();
        let failed = run(Path::new("/bin/false"), Change::Add, "a.test.", "v").await;
        assert!(matches!(failed, Err(DnsError::HookFailed { .. })));
        let missing = run(Path::new("/no/such/hook"), Change::Add, "a.test.", "v").await;
        assert!(matches!(missing, Err(DnsError::RunHook { .. })));
    }
}
