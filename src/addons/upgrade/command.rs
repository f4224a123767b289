//! Runs the machine's upgrade command, which `install.sh` writes.
//!
//! The command restarts this process. So a detached shell records its exit code in a file, and holds a lock for as long
//! as it runs: the next process, of the new or the restored version, finds the result there.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::Command;

use skiff_base::fs::write_atomic;

/// The shell's standard input is the lock, which a service that the command starts must not inherit.
const RECORD: &str = r#"echo $$ >"$0/group"; ("$@") </dev/null >"$0/log" 2>&1; echo $? >"$0/exit""#;
const LOCK_PERIOD: Duration = Duration::from_millis(250);
/// The command gets this time to remove its temporary files.
const END_GRACE: Duration = Duration::from_secs(2);
const RESOLVE_LIMIT: Duration = Duration::from_secs(300);
const MESSAGE_BYTES_MAX: usize = 1024;

/// The value of `--upgrade-command`. Errors are messages for the status of a Plan.
#[derive(Clone, Debug, Default)]
pub struct UpgradeCommand(pub Option<PathBuf>);

impl UpgradeCommand {
    /// The version that `channel` points to.
    pub(super) async fn resolve(&self, channel: &str) -> Result<String, String> {
        let program = self.program()?;
        let mut command = Command::new(program);
        command.args(["resolve", channel]).stdin(Stdio::null()).kill_on_drop(true);
        let output =
            tokio::time::timeout(RESOLVE_LIMIT, command.output()).await.unwrap_or_else(|late| Err(late.into()));
        let output = output.map_err(|error| format!("cannot run {}: {error}", program.display()))?;
        if output.status.success() {
            return Ok(last_line(&output.stdout));
        }
        let said = [last_line(&output.stderr), last_line(&output.stdout)].into_iter().find(|line| !line.is_empty());
        Err(said.unwrap_or_else(|| format!("the upgrade command has failed with {}", output.status)))
    }

    /// Runs the command unless it was already started for `id`, and waits for its result. `dir` holds the last run.
    pub(super) async fn run_once(&self, dir: &Path, id: &str, args: [&str; 2]) -> Result<(), String> {
        run_once(self.program()?, dir, id, args)
            .await
            .map_err(|error| format!("cannot run the upgrade command in {}: {error}", dir.display()))?;
        match fs::read_to_string(dir.join("exit")).unwrap_or_default().trim() {
            "0" => Ok(()),
            "" => Err("the upgrade command was interrupted, by a reboot or a full disk for example".into()),
            code => match last_line(&read_end(&dir.join("log")).unwrap_or_default()) {
                line if line.is_empty() => Err(format!("the upgrade command exited with {code}")),
                line => Err(line),
            },
        }
    }

    fn program(&self) -> Result<&Path, &'static str> {
        self.0.as_deref().ok_or(
            "the machine has no source of signed releases: run the install.sh of a release on it, or set --upgrade-command",
        )
    }
}

/// Ends the run for `id` with all its processes, if it still runs. An earlier process of skiff may have started it.
pub(super) async fn end(dir: &Path, id: &str) {
    let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap_or_default();
    // While the shell holds the lock, the number is that of its process group.
    let is_running =
        File::open(dir.join("lock")).is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)));
    let group = read("group").trim().parse().ok().filter(|group| *group > 1 && is_running && read("id") == id);
    let Some(group) = group.map(Pid::from_raw) else { return };

    // These fail if all have exited.
    let _ = killpg(group, Signal::SIGTERM);
    tokio::time::sleep(END_GRACE).await;
    let _ = killpg(group, Signal::SIGKILL);
}

async fn run_once(program: &Path, dir: &Path, id: &str, args: [&str; 2]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let lock = File::create(dir.join("lock"))?;
    loop {
        match lock.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PERIOD).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    if fs::read_to_string(dir.join("id")).is_ok_and(|started| started == id) {
        return Ok(());
    }
    for (file, content) in [("exit", ""), ("group", ""), ("id", id)] {
        write_atomic(&dir.join(file), content.as_bytes(), 0o600).map_err(|error| error.into_parts().2)?;
    }
    tracing::info!(?args, log = %dir.join("log").display(), "running the upgrade command");
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", RECORD]).arg(dir).arg(program).args(args).env_remove("NOTIFY_SOCKET").process_group(0);
    shell.stdin(lock).stdout(Stdio::null()).stderr(Stdio::null()).status().await.map(drop)
}

fn read_end(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut end) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(MESSAGE_BYTES_MAX as u64)))?;
    file.read_to_end(&mut end)?;
    Ok(end)
}

/// The last line, without the credentials in URLs: every node can read it.
fn last_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(&output[output.len().saturating_sub(MESSAGE_BYTES_MAX)..]);
    let line = text.trim().lines().next_back().unwrap_or_default().trim_start_matches("[skiff] error: ");
    let redact = |word: &str| match (word.split_once("://"), word.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, rest))) => format!("{scheme}://{rest}"),
        _ => word.to_owned(),
    };
    line.split(' ').map(redact).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(dir: &Path, id: &str, script: &str) -> Result<(), String> {
        let script = format!("cd {}; {script}", dir.display());
        UpgradeCommand(Some("/bin/sh".into())).run_once(dir, id, ["-c", &script]).await
    }

    #[tokio::test]
    async fn the_next_process_finds_the_result() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let script =
            ": >started; while [ -e started ]; do sleep 0.1; done; echo a; echo no https://me:pw@host/v1; exit 1";
        let started = async {
            while !dir.join("started").exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            result = run(dir, "1", script) => panic!("ended early: {result:?}"),
            () = started => fs::remove_file(dir.join("started")).unwrap(),
        }
        assert_eq!(run(dir, "1", "true").await.unwrap_err(), "no https://host/v1");
        assert_eq!(run(dir, "2", "true").await, Ok(()));
        assert!(run(dir, "3", "exit 7").await.unwrap_err().ends_with("exited with 7"));
        fs::write(dir.join("exit"), "").unwrap();
        assert!(run(dir, "3", "true").await.unwrap_err().contains("interrupted"));
    }

    #[tokio::test]
    async fn a_run_that_is_ended_lets_the_next_begin() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let ending = async {
            while !dir.join("started").exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            end(dir, "1").await;
        };
        let (result, ()) = tokio::join!(run(dir, "1", ": >started; sleep 600"), ending);
        assert!(result.is_err());
        assert_eq!(run(dir, "2", "true").await, Ok(()));
    }
}
