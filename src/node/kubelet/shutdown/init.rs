//! Asks the init system whether the machine goes down.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the service manager stops skiff because the machine goes down.
pub async fn is_machine_stopping() -> bool {
    if Path::new("/run/systemd/system").is_dir() {
        // systemctl does not need the system bus, which may have stopped already.
        return output_of(Command::new("systemctl").arg("is-system-running")).await.trim() == "stopping";
    }

    let Ok(openrc) = std::fs::read_to_string("/run/openrc/softlevel") else { return false };
    is_last_runlevel(&openrc, &output_of(&mut Command::new("runlevel")).await)
}

/// On Debian, OpenRC stops services before it leaves its runlevel `default`, so only SysV init knows the reason.
/// `sysv` is the output of `runlevel`: the previous level and the current one.
fn is_last_runlevel(openrc: &str, sysv: &str) -> bool {
    matches!(openrc.trim(), "shutdown" | "reboot") || matches!(sysv.split_whitespace().nth(1), Some("0" | "6"))
}

/// Empty if the program is missing or hangs.
async fn output_of(command: &mut Command) -> String {
    match tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await {
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stdout).into_owned(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openrc_or_sysv_init_may_announce_the_shutdown() {
        for (openrc, sysv) in [("shutdown", ""), ("reboot\n", "unknown\n"), ("default", "2 0\n"), ("default", "2 6\n")]
        {
            assert!(is_last_runlevel(openrc, sysv), "{openrc} {sysv}");
        }
    }

    #[test]
    fn a_restart_of_the_service_is_no_shutdown() {
        for sysv in ["", "unknown\n", "N 2\n", "6 2\n"] {
            assert!(!is_last_runlevel("default", sysv), "{sysv}");
        }
    }
}
