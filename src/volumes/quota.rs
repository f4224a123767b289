//! Directory size limits on file systems with project quotas (ext4 and XFS with the mount option `prjquota`).
//!
//! Each volume is its own project. As in the upstream kubelet, `xfs_quota` is used for both file systems. Project IDs
//! are recorded in a file, because they must be unique.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use skiff_base::fs::{self, FileError};
use skiff_base::mounts;

const PROGRAM: &str = "xfs_quota";
/// Above the IDs that administrators assign manually and those that the upstream kubelet uses.
const FIRST_PROJECT: u32 = 20_000_000;

#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    #[error("project quotas need {PROGRAM}; install xfsprogs on the node")]
    NoProgram,
    #[error("{PROGRAM} does not support paths with spaces")]
    Spaces,
    #[error("{PROGRAM}: {0}")]
    Refused(String),
    #[error("cannot run {PROGRAM}: {0}")]
    Run(io::Error),
    #[error("{0}")]
    Projects(#[from] FileError),
    #[error("{} is corrupted; it must map each volume's path to the ID that `lsattr -pd` shows: {source}", path.display())]
    Corrupted { path: PathBuf, source: serde_json::Error },
}

/// The persistent mapping from volume paths to project IDs.
pub struct Projects {
    dir: PathBuf,
}

/// Serializes access to the project ID file.
static PROJECTS_LOCK: Mutex<()> = Mutex::new(());

impl Projects {
    pub fn in_dir(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    fn file(&self) -> PathBuf {
        self.dir.join("volume-projects.json")
    }

    fn read(&self) -> Result<BTreeMap<String, u32>, QuotaError> {
        let path = self.file();
        let Some(text) = fs::read_if_exists(&path)? else { return Ok(BTreeMap::new()) };
        serde_json::from_str(&text).map_err(|source| QuotaError::Corrupted { path, source })
    }

    fn write(&self, projects: &BTreeMap<String, u32>) -> Result<(), FileError> {
        fs::private_dir(&self.dir)?;
        fs::write_atomic(&self.file(), serde_json::to_string(projects).unwrap_or_default().as_bytes(), 0o600)
    }
}

/// Limits the directory to `bytes`; does nothing if the file system has no project quotas.
pub fn limit(path: &Path, bytes: u64, projects: &Projects) -> Result<(), QuotaError> {
    let Some(mount) = mount_of(path) else { return Ok(()) };
    let shown = path.display().to_string();
    if shown.contains(char::is_whitespace) {
        return Err(QuotaError::Spaces);
    }
    let _guard = PROJECTS_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let mut known = projects.read()?;
    let project = match known.get(&shown) {
        Some(project) => *project,
        None => {
            let project = free_project_id(&known);
            known.insert(shown.clone(), project);
            projects.write(&known)?;
            project
        }
    };
    run(&mount, projects, &format!("limit -p bhard={bytes} bsoft={bytes} {project}"))?;
    run(&mount, projects, &format!("project -s -p {shown} {project}"))
}

/// Changes the limit of a directory that has one. Unlike [`limit`], it is safe while a pod writes there: to assign a
/// project, `xfs_quota` opens each file by its path, which the pod could lead to the host.
pub fn resize(path: &Path, bytes: u64, projects: &Projects) -> Result<(), QuotaError> {
    let Some(mount) = mount_of(path) else { return Ok(()) };
    let _guard = PROJECTS_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(project) = projects.read()?.remove(&path.display().to_string()) else { return Ok(()) };
    run(&mount, projects, &format!("limit -p bhard={bytes} bsoft={bytes} {project}"))
}

/// Releases the quota of a removed directory.
pub fn release(path: &Path, projects: &Projects) {
    let _guard = PROJECTS_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let released = (|| {
        let mut known = projects.read()?;
        let Some(project) = known.remove(&path.display().to_string()) else { return Ok(()) };
        if let Some(mount) = path.parent().and_then(mount_of) {
            run(&mount, projects, &format!("limit -p bhard=0 bsoft=0 {project}"))?;
        }
        Ok::<_, QuotaError>(projects.write(&known)?)
    })();
    if let Err(error) = released {
        tracing::warn!(path = %path.display(), %error, "cannot release a volume's quota");
    }
}

fn free_project_id(known: &BTreeMap<String, u32>) -> u32 {
    let is_free = |project: &u32| !known.values().any(|used| used == project);
    (FIRST_PROJECT..).find(is_free).unwrap_or(FIRST_PROJECT)
}

/// A file system with project quotas: its line in the format of fstab, and where it is mounted.
#[derive(Debug, PartialEq, Eq)]
struct Mount {
    line: String,
    point: PathBuf,
}

fn mount_of(path: &Path) -> Option<Mount> {
    let path = path.canonicalize().ok()?;
    quota_mount(&mounts::read().ok()?, &path)
}

/// The file system that contains `path`, if it has project quotas. Later mounts shadow earlier ones.
fn quota_mount(table: &str, path: &Path) -> Option<Mount> {
    let mount = mounts::containing(table, path)?;
    let has_quotas = mount.fs_options.split(',').any(|option| matches!(option, "prjquota" | "pquota"));
    let line = format!("{} {} {} {} 0 0", mount.source, mount.escaped_point, mount.fs_type, mount.fs_options);
    has_quotas.then_some(Mount { line, point: mount.point })
}

/// Runs a command with a mount table of only this file system: `xfs_quota` inspects every mount that it knows, and
/// hangs if one of them does.
fn run(mount: &Mount, projects: &Projects, command: &str) -> Result<(), QuotaError> {
    let table = projects.dir.join("volume-mounts");
    fs::write_atomic(&table, format!("{}\n", mount.line).as_bytes(), 0o600)?;
    let output = Command::new(PROGRAM)
        .arg("-t")
        .arg(&table)
        .args(["-P/dev/null", "-D/dev/null", "-x", "-f"])
        .arg(&mount.point)
        .args(["-c", command])
        .stdin(Stdio::null())
        .output();
    let output = match output {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(QuotaError::NoProgram),
        output => output.map_err(QuotaError::Run)?,
    };
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    match output.status.success() && message.is_empty() {
        true => Ok(()),
        false => Err(QuotaError::Refused(if message.is_empty() { output.status.to_string() } else { message })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_must_have_project_quotas() {
        let mounts = "\
1 0 0:1 / / rw - ext4 /dev/a rw,relatime
1 0 0:1 / /data rw - ext4 /dev/b rw,prjquota
1 0 0:1 / /data/more\\040room rw - xfs /dev/c rw,noquota
1 0 0:1 / /data rw - xfs /dev/d rw,usrquota,prjquota
";
        let at = |path: &str| quota_mount(mounts, Path::new(path)).map(|mount| mount.line);
        assert_eq!(at("/data/volumes/a").as_deref(), Some("/dev/d /data xfs rw,usrquota,prjquota 0 0"));
        assert_eq!((at("/srv"), at("/database")), (None, None));
        let plain = quota_mount(&mounts.replace("/data rw - xfs", "/other rw - xfs"), Path::new("/data/more room/x"));
        assert_eq!(plain, None);
    }

    #[test]
    fn each_volume_gets_a_unique_project_id() {
        let known = BTreeMap::from([("/a".to_owned(), FIRST_PROJECT), ("/b".to_owned(), FIRST_PROJECT + 2)]);
        assert_eq!(free_project_id(&known), FIRST_PROJECT + 1);
    }

    #[test]
    fn a_corrupted_project_file_is_not_taken_for_an_empty_one() {
        let dir = tempfile::tempdir().unwrap();
        let projects = Projects::in_dir(dir.path());
        assert!(projects.read().unwrap().is_empty());
        std::fs::write(projects.file(), r#"{"/volume": 2000"#).unwrap();
        assert!(matches!(projects.read(), Err(QuotaError::Corrupted { .. })));
    }
}
