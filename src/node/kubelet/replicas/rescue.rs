//! Lets a killed skiff end while one of its threads waits for a suspended volume.
//!
//! The kernel keeps such a process with its ports and locks, so no new skiff can start and resume the volume. A shell
//! therefore watches skiff. If skiff stays half dead, the shell runs [`main`], which takes the volume down as a shutdown would.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::{ExitCode, Stdio};

use tokio::process::{Child, Command};

use super::steps::kill_and_remove;
use skiff_base::error::ErrorChain;
use skiff_cri::paths::{Paths, search_path};
use skiff_replication::local::{Disk, Role};
use skiff_replication::step::{Advice, Situation, Step};
use skiff_volumes::drbd::{self, Attached, DrbdError, Resource};
use skiff_volumes::replicated::{self, Attachments};

/// The first argument of the executable. The data directory and skiff's process ID follow.
pub const COMMAND: &str = "rescue-replicated-volumes";

/// A waiting shell takes far less memory than skiff's executable. That executable is its input, because an upgrade may
/// unlink the file. The first thread of a process is a zombie until the last one has ended.
const WATCH: &str = r#"
while { read -r stat <"/proc/$PPID/stat"; } 2>/dev/null; do
  case $stat in *") Z "*) /proc/self/fd/0 "$0" "$1" "$PPID" ;; esac
  sleep 5
done"#;

/// Starts the shell, which ends by itself after this process.
pub(super) fn watch(paths: &Paths) -> io::Result<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", WATCH, COMMAND]).arg(paths.data_dir()).env_clear().env("PATH", search_path());
    command.stdin(File::open("/proc/self/exe")?).stdout(Stdio::null()).process_group(0).spawn()
}

pub fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(2);
    let (Some(data_dir), Some(pid)) = (arguments.next(), arguments.next()) else { return ExitCode::FAILURE };
    // A process without a second thread only waits for its parent.
    let is_stuck = fs::read_dir(Path::new("/proc").join(pid).join("task")).is_ok_and(|threads| threads.count() > 1);
    if !is_stuck || !drbd::is_loaded() {
        return ExitCode::SUCCESS;
    }

    match release_all(&Paths::of(Path::new(&data_dir))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log(&format!("cannot take a suspended volume down: {}; retrying", ErrorChain(&error)));
            ExitCode::FAILURE
        }
    }
}

fn release_all(paths: &Paths) -> Result<(), DrbdError> {
    let attachments = Attachments::of(paths);
    let copies = attachments.all().map_err(|source| DrbdError::Io { path: attachments.dir().into(), source })?;

    // All locks come first, because a new skiff may start as soon as one volume is down.
    let mut resources = Vec::new();
    for (name, files) in &copies {
        resources.push((name, Resource::lock_after_kill(files, attachments.dir())?));
    }
    resources.iter().map(|(name, resource)| release(paths, name, resource)).fold(Ok(()), Result::and)
}

fn release(paths: &Paths, name: &str, resource: &Resource) -> Result<(), DrbdError> {
    let Some(attached) = resource.look()? else { return Ok(()) };
    // An earlier attempt may have resumed a primary without a disk, and then failed to remove it.
    let is_halted = attached.device.is_suspended || attached.device.disk == Disk::Failed;
    if attached.device.role != Role::Primary || !is_halted {
        return Ok(());
    }

    log(&format!("skiff was killed while the volume {name} was suspended: killing its pods, so that skiff can end"));
    // The seal lets the next skiff go on without the other node. The volume has to go down without it too.
    if let Err(error) = seal(resource, attached) {
        log(&format!("cannot seal the copy of the volume {name}: {}", ErrorChain(&error)));
    }
    let uids = replicated::users(paths, name).map_err(|source| DrbdError::Io { path: paths.pods(), source })?;
    kill_and_remove(resource, paths, name, &attached, &uids)
}

fn seal(resource: &Resource, mut attached: Attached) -> Result<(), DrbdError> {
    let advice = Advice { is_leaving: true, ..Advice::default() };
    loop {
        let files = &resource.files;
        match (Situation { copy: files.id, note: files.note()?, device: Some(attached.device), advice }).step_offline()
        {
            Step::Disconnect => resource.disconnect()?,
            Step::WriteNote(note) => files.write_note(note)?,
            _ => return Ok(()),
        }
        attached = resource.look()?.ok_or(DrbdError::NotAttached)?;
    }
}

/// `eprintln!` would panic if the reader has ended with skiff.
fn log(message: &str) {
    let _ = writeln!(io::stderr(), "skiff: {message}");
}
