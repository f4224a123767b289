//! Runs the host's programs for storage. Blocks.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::volume_dir::{id_of, if_exists};
use skiff_cri::paths::{find_program, search_path};

/// Of a program's output in an Event.
const MESSAGE_BYTES_MAX: u64 = 1024;
/// The state of a thousand DRBD resources is less than this.
const OUTPUT_BYTES_MAX: u64 = 4 << 20;
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The package that has a program, on the usual distributions.
const PACKAGES: &[(&str, &str)] = &[
    ("mount.nfs", "nfs-common (Debian, Ubuntu) or nfs-utils"),
    ("iscsiadm", "open-iscsi or iscsi-initiator-utils"),
    ("drbd", "drbd-utils"),
    ("blkid", "util-linux or blkid"),
    ("mount", "mount or util-linux"),
    ("mkfs.ext", "e2fsprogs"),
    ("e2fsck", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("xfs_growfs", "xfsprogs"),
    ("btrfs", "btrfs-progs"),
    ("mkfs.btrfs", "btrfs-progs"),
];

#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    #[error("{program} is not installed on this node: install {package}")]
    Missing { program: String, package: String },
    #[error("cannot run {program}: {source}")]
    Io { program: String, source: io::Error },
    #[error("{program} did not finish within {timeout:?}: {output}")]
    Timeout { program: String, timeout: Duration, output: String },
    /// Without the arguments, which may include a password.
    #[error("{program} failed ({status}): {output}")]
    Failed { program: String, status: ExitStatus, output: String },
    #[error("waiting for a program such as mkfs, fsck or mount from before skiff's restart: if it hangs, `fuser {}` names it", .0.display())]
    StillRunning(PathBuf),
    #[error("cannot lock {}: {source}", path.display())]
    Lock { path: PathBuf, source: io::Error },
}

/// The right to run programs that format, check or mount the volume of a mount point.
///
/// They go on when skiff is stopped, and killing them could damage the disk. So they get a locked file as their input,
/// and the next process leaves the volume alone until they have closed it. Within a process, the volume's lock is enough.
pub struct MountLock {
    file: File,
    path: PathBuf,
}

impl MountLock {
    pub fn acquire(mount_point: &Path) -> Result<Self, ToolError> {
        Self::check_free(mount_point)?;

        let path = Self::path_of(mount_point);
        let create = || -> io::Result<File> {
            fs::create_dir_all(path.parent().unwrap_or(&path))?;
            let file = File::options().read(true).write(true).create_new(true).open(&path)?;
            file.try_lock()?;
            Ok(file)
        };
        let file = create().map_err(|source| ToolError::Lock { path: path.clone(), source })?;
        Ok(Self { file, path })
    }

    /// Fails while a program of an earlier process is running. Needs no free space.
    pub fn check_free(mount_point: &Path) -> Result<(), ToolError> {
        let path = Self::path_of(mount_point);
        let failed = |source| ToolError::Lock { path: path.clone(), source };
        let Some(file) = if_exists(File::open(&path)).map_err(failed)? else { return Ok(()) };

        match file.try_lock() {
            Ok(()) => fs::remove_file(&path).map_err(failed),
            Err(fs::TryLockError::WouldBlock) => Err(ToolError::StillRunning(path.clone())),
            Err(fs::TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// Removes a lock that only a killed process has, which a thread in the kernel keeps from ending.
    pub(crate) fn break_if_orphaned(mount_point: &Path) -> Result<(), ToolError> {
        let path = Self::path_of(mount_point);
        let failed = |source| ToolError::Lock { path: path.clone(), source };
        let Some(lock) = if_exists(path.canonicalize()).map_err(failed)? else { return Ok(()) };

        // Such a process shows no files. Any other one may end meanwhile.
        let processes = fs::read_dir("/proc").map_err(failed)?.flatten();
        let mut open_files = processes.flat_map(|process| fs::read_dir(process.path().join("fd"))).flatten().flatten();
        if open_files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == lock)) {
            return Ok(());
        }
        if_exists(fs::remove_file(&path)).map(drop).map_err(failed)
    }

    /// As [`run`].
    pub fn run(
        &self,
        program: &str,
        args: &[impl AsRef<OsStr>],
        timeout: Option<Duration>,
    ) -> Result<String, ToolError> {
        let input = self.file.try_clone().map_err(|source| ToolError::Lock { path: self.path.clone(), source })?;
        run_with(input.into(), program, args, timeout)
    }

    fn path_of(mount_point: &Path) -> PathBuf {
        // Without the kubelet's directory, which has several names.
        mount_point.with_file_name(format!(".lock-{}", id_of(mount_point.file_name().unwrap_or_default().as_ref())))
    }
}

impl Drop for MountLock {
    /// A daemon that a program has started may keep the file open.
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl ToolError {
    pub fn exit_code(&self) -> Option<i32> {
        match self {
            Self::Failed { status, .. } => status.code(),
            _ => None,
        }
    }
}

pub fn require(program: &str) -> Result<PathBuf, ToolError> {
    find_program(program).ok_or_else(|| {
        let known = PACKAGES.iter().find(|(prefix, _)| program.starts_with(prefix));
        let package = known.map_or("the package that has it".to_owned(), |(_, name)| format!("the package {name}"));
        ToolError::Missing { program: program.to_owned(), package }
    })
}

/// Returns the output. After `timeout`, the program is killed with its children.
pub fn run(program: &str, args: &[impl AsRef<OsStr>], timeout: Option<Duration>) -> Result<String, ToolError> {
    run_with(Stdio::null(), program, args, timeout)
}

fn run_with(
    input: Stdio,
    program: &str,
    args: &[impl AsRef<OsStr>],
    timeout: Option<Duration>,
) -> Result<String, ToolError> {
    let failed = |source| ToolError::Io { program: program.to_owned(), source };
    // Not a pipe: a daemon that the program starts would keep that open.
    let mut log = File::from(memfd_create("output", MemfdFlags::CLOEXEC).map_err(|errno| failed(errno.into()))?);

    let mut command = Command::new(require(program)?);
    command.args(args).env_clear().env("PATH", search_path()).env("LC_ALL", "C").process_group(0);
    command.stdin(input).stdout(log.try_clone().map_err(failed)?).stderr(log.try_clone().map_err(failed)?);
    let status = command.spawn().and_then(|child| wait(child, timeout)).map_err(failed)?;

    let mut bytes = Vec::new();
    let limit = if status.is_some_and(|status| status.success()) { OUTPUT_BYTES_MAX } else { MESSAGE_BYTES_MAX };
    log.rewind().and_then(|()| log.take(limit).read_to_end(&mut bytes)).map_err(failed)?;
    let output = String::from_utf8_lossy(&bytes).trim().to_owned();
    let program = program.to_owned();
    match status {
        Some(status) if status.success() => Ok(output),
        Some(status) => Err(ToolError::Failed { program, status, output }),
        None => Err(ToolError::Timeout { program, timeout: timeout.unwrap_or_default(), output }),
    }
}

/// `None` if it was killed.
fn wait(mut child: Child, timeout: Option<Duration>) -> io::Result<Option<ExitStatus>> {
    let Some(timeout) = timeout else { return child.wait().map(Some) };
    let started = Instant::now();
    while started.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(POLL_PAUSE);
    }
    kill_process_group(Pid::from_child(&child), Signal::KILL)?;
    child.wait().map(|_| None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_hangs_is_killed_with_its_children() {
        let error = run("sh", &["-c", "sleep 600 & wait"], Some(Duration::from_millis(100))).unwrap_err();
        assert!(matches!(error, ToolError::Timeout { .. }), "{error}");
    }

    #[test]
    fn an_error_has_the_output_but_not_the_arguments() {
        let error = run("sh", &["-c", "echo refused >&2; exit 24", "password"], None).unwrap_err();
        assert_eq!(error.to_string(), "sh failed (exit status: 24): refused");
        assert_eq!(error.exit_code(), Some(24));
    }

    #[test]
    fn a_missing_program_is_reported_with_its_package() {
        let error = require("mount.nfs.absent").unwrap_err();
        assert!(error.to_string().contains("install the package nfs-common"), "{error}");
        assert_eq!(error.exit_code(), None);
    }

    #[test]
    fn the_lock_of_a_living_process_is_not_broken() {
        let dir = tempfile::tempdir().unwrap();
        let point = dir.path().join("mount");
        let _lock = MountLock::acquire(&point).unwrap();

        MountLock::break_if_orphaned(&point).unwrap();
        assert!(matches!(MountLock::acquire(&point), Err(ToolError::StillRunning(_))));
    }

    #[test]
    fn a_program_that_outlives_its_process_keeps_the_next_from_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let point = dir.path().join("mount");
        let kept = dir.path().join("kept");
        let path = MountLock::path_of(&point);
        let lock = MountLock::acquire(&point).unwrap();
        let pid = lock.run("sh", &["-c", "exec 3<&0; sleep 600 & echo $!"], None).unwrap();

        // A killed process closes the file, but does not remove it.
        fs::hard_link(&path, &kept).unwrap();
        drop(lock);
        MountLock::check_free(&point).unwrap();
        fs::rename(&kept, &path).unwrap();
        let refused = MountLock::acquire(&point);

        rustix::process::kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
        assert!(matches!(refused, Err(ToolError::StillRunning(_))));

        let waiter = File::open(&path).unwrap();
        waiter.lock().unwrap();
        waiter.unlock().unwrap();
        drop(MountLock::acquire(&point).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
