//! Directory size limits on file systems with project quotas (ext4 and XFS with the mount option `prjquota`).
//!
//! Each volume is its own project. Project IDs are recorded in a file, because they must be unique.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::syscalls;
use crate::volume_dir::VolumeDir;
use skiff_base::beneath::{Dir, Visit};
use skiff_base::fs::{self, FileError};
use skiff_base::mounts;

/// Above the IDs that administrators assign manually and those that the upstream kubelet uses.
const FIRST_PROJECT: u32 = 20_000_000;

#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    #[error("cannot set a project quota on {}: {source}", point.display())]
    Limit { point: PathBuf, source: io::Error },
    #[error("cannot assign {} to its quota project: {source}", path.display())]
    Assign { path: PathBuf, source: io::Error },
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
    let _guard = PROJECTS_LOCK.lock();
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
    set_limit(&mount, project, bytes)?;

    let assign = |dir: Dir| for_each_file(&dir, &mut |file| syscalls::set_project(file, project));
    VolumeDir::at(path)
        .and_then(|volume| volume.open())
        .and_then(assign)
        .map_err(|source| QuotaError::Assign { path: path.to_owned(), source })
}

/// Changes the limit of a directory that has one.
pub fn resize(path: &Path, bytes: u64, projects: &Projects) -> Result<(), QuotaError> {
    let Some(mount) = mount_of(path) else { return Ok(()) };
    let _guard = PROJECTS_LOCK.lock();
    let Some(project) = projects.read()?.remove(&path.display().to_string()) else { return Ok(()) };
    set_limit(&mount, project, bytes)
}

/// Lets the quota follow a directory that was renamed.
pub fn rename(from: &Path, to: &Path, projects: &Projects) -> Result<(), QuotaError> {
    let _guard = PROJECTS_LOCK.lock();
    let mut known = projects.read()?;
    let Some(project) = known.remove(&from.display().to_string()) else { return Ok(()) };
    known.insert(to.display().to_string(), project);
    Ok(projects.write(&known)?)
}

/// Releases the quota of a removed directory.
pub fn release(path: &Path, projects: &Projects) {
    let _guard = PROJECTS_LOCK.lock();
    let released = (|| {
        let mut known = projects.read()?;
        let Some(project) = known.remove(&path.display().to_string()) else { return Ok(()) };
        if let Some(mount) = path.parent().and_then(mount_of) {
            set_limit(&mount, project, 0)?;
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

/// A file system with project quotas.
#[derive(Debug, PartialEq, Eq)]
struct Mount {
    device: String,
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
    has_quotas.then(|| Mount { device: mount.source.to_owned(), point: mount.point })
}

fn set_limit(mount: &Mount, project: u32, bytes: u64) -> Result<(), QuotaError> {
    let set = File::open(&mount.point).and_then(|dir| syscalls::set_project_limit(&dir, &mount.device, project, bytes));
    set.map_err(|source| QuotaError::Limit { point: mount.point.clone(), source })
}

/// Opens `root`, and the directories and regular files below it on its file system. A directory precedes its contents.
fn for_each_file(root: &Dir, act: &mut dyn FnMut(&File) -> io::Result<()>) -> io::Result<()> {
    let device = root.as_file().metadata()?.dev();
    act(root.as_file())?;

    root.walk(&mut |dir, entry| {
        let meta = entry.metadata()?;
        if meta.dev() != device {
            return Ok(Visit::Done);
        }
        if meta.is_dir() {
            act(dir.enter(entry.file_name())?.as_file())?;
            return Ok(Visit::Descend);
        }
        if meta.is_file() {
            act(&dir.open_file(entry.file_name())?)?;
        }
        Ok(Visit::Done)
    })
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
        let at = |path: &str| quota_mount(mounts, Path::new(path)).map(|mount| mount.device);
        assert_eq!(at("/data/volumes/a").as_deref(), Some("/dev/d"));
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

    #[test]
    fn a_project_gets_the_files_of_its_volume_and_none_behind_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("my volume/a")).unwrap();
        std::fs::write(at("my volume/a/file"), "").unwrap();
        std::fs::write(at("outside"), "").unwrap();
        std::os::unix::fs::symlink(at("outside"), at("my volume/link")).unwrap();

        let mut inodes = Vec::new();
        let root = Dir::open(&at("my volume")).unwrap();
        for_each_file(&root, &mut |file| file.metadata().map(|meta| inodes.push(meta.ino()))).unwrap();

        let expected = ["my volume", "my volume/a", "my volume/a/file"].map(|name| at(name).metadata().unwrap().ino());
        assert_eq!(inodes, expected);
    }
}
