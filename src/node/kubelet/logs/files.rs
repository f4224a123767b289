//! The log files of a node. All functions block, and none follows symbolic links: see [`skiff_cri::logs::dir_of`].
//!
//! ```text
//! NAMESPACE_POD_UID/CONTAINER/RESTART.log[.ROTATED]                 written by the container runtime
//! .history/NAMESPACE_POD_UID/CONTAINER.RESTART.log[.ROTATED].INODE  retired: moved here, never copied
//! .history/NAMESPACE_POD_UID/pod.json                               labels and the namespace's UID
//! ```
//!
//! Retired files do not end in `.log`, so that log collectors do not read them again.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::FallocateFlags;
use serde::{Deserialize, Serialize};

use skiff_base::beneath::Dir;
use skiff_cri::paths::{FILE_NAME_BYTES_MAX, pod_log_dir_name};
use skiff_object::StringMap;

pub(crate) const HISTORY: &str = ".history";
const RECORD: &str = "pod.json";
const RECORD_BYTES_MAX: u64 = 2 << 20;

/// The root directory of pod logs.
#[derive(Clone)]
pub struct LogFiles(pub PathBuf);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodId {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// What searches need to know about a pod after its deletion.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodRecord {
    /// Empty if unknown.
    pub namespace_uid: String,
    pub labels: StringMap,
}

pub struct LogFile {
    pub pod: Arc<PodId>,
    pub container: String,
    pub restart: u32,
    pub is_rotated: bool,
    /// Relative to the root.
    pub path: PathBuf,
    pub inode: u64,
    pub bytes: u64,
    pub modified_secs: i64,
    /// For a retired file, when it was moved.
    pub changed_secs: i64,
}

impl PodId {
    pub fn parse(dir: &str) -> Option<Arc<Self>> {
        let (namespace, rest) = dir.split_once('_')?;
        let (name, uid) = rest.split_once('_')?;
        Some(Arc::new(Self { namespace: namespace.into(), name: name.into(), uid: uid.into() }))
    }

    pub fn dir(&self) -> PathBuf {
        pod_log_dir_name(&self.namespace, &self.name, &self.uid).into()
    }

    /// Whether the pod's name may begin with `prefix`. The directory has only the beginning of a long name.
    pub(crate) fn may_begin_with(&self, prefix: &str) -> bool {
        let may_be_cut = || self.dir().as_os_str().len() == FILE_NAME_BYTES_MAX;
        self.name.starts_with(prefix) || (prefix.starts_with(&self.name) && may_be_cut())
    }

    pub(crate) fn history_dir(&self) -> PathBuf {
        Path::new(HISTORY).join(self.dir())
    }
}

impl LogFiles {
    /// Pods with a directory of the runtime.
    pub(crate) fn current_pods(&self) -> Vec<Arc<PodId>> {
        self.list(Path::new("")).iter().filter_map(|(name, _)| PodId::parse(name)).collect()
    }

    /// Pods with a record or retired files.
    pub(crate) fn recorded_pods(&self) -> Vec<Arc<PodId>> {
        self.list(Path::new(HISTORY)).iter().filter_map(|(name, _)| PodId::parse(name)).collect()
    }

    pub fn containers(&self, pod: &PodId) -> Vec<String> {
        self.list(&pod.dir()).into_iter().filter(|(_, meta)| meta.is_dir()).map(|(name, _)| name).collect()
    }

    /// The pod's files that are not retired.
    pub fn current(&self, pod: &Arc<PodId>) -> Vec<LogFile> {
        let mut files = Vec::new();
        for container in self.containers(pod) {
            let dir = pod.dir().join(&container);
            for (name, meta) in self.list(&dir) {
                files.extend(log_file(pod, &container, &name, dir.join(&name), &meta));
            }
        }
        files
    }

    pub(crate) fn retired(&self, pod: &Arc<PodId>) -> Vec<LogFile> {
        let dir = pod.history_dir();
        let parse = |(name, meta): (String, fs::Metadata)| {
            let (container, original) = name.rsplit_once('.')?.0.split_once('.')?;
            log_file(pod, container, original, dir.join(&name), &meta)
        };
        self.list(&dir).into_iter().filter_map(parse).collect()
    }

    /// Opens a file, also if it was rotated or retired since it was listed. `None` if it was removed.
    pub fn open(&self, file: &LogFile) -> io::Result<Option<File>> {
        let open = |path: &Path| match self.dir(Path::new("")).and_then(|root| root.open_file(path)) {
            Ok(opened) => Ok((opened.metadata()?.ino() == file.inode).then_some(opened)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        };
        if let Some(opened) = open(&file.path)? {
            return Ok(Some(opened));
        }
        let mut all = self.current(&file.pod).into_iter().chain(self.retired(&file.pod));
        let moved = all.find(|it| (it.inode, &it.container, it.restart) == (file.inode, &file.container, file.restart));
        moved.map_or(Ok(None), |moved| open(&moved.path))
    }

    /// Moves a file into the history.
    pub(crate) fn retire(&self, file: &LogFile) -> io::Result<()> {
        let ((from, name), to) = (self.parent(&file.path)?, self.create_dir(&file.pod.history_dir())?);
        fs::rename(from.at(name)?, to.at(format!("{}.{}.{}", file.container, name.display(), file.inode))?)
    }

    /// Frees all of a retired file but its first line and the lines in its last `bytes`. Returns its size on disk.
    ///
    /// A hole keeps the offsets and the first line, by which the forwarder knows the file. Readers skip it as an invalid line.
    pub(super) fn keep_tail(&self, log: &LogFile, bytes: u64) -> io::Result<u64> {
        let (dir, name) = self.parent(&log.path)?;
        let pinned = dir.pin(name)?;
        let file = File::options().read(true).write(true).open(pinned.path())?;
        let disk_bytes = || file.metadata().map(|meta| meta.blocks() * 512);

        // Another hole would renew the file's change time, from which its age counts.
        if disk_bytes()? < 2 * bytes {
            return disk_bytes();
        }

        let mut lines = BufReader::new(&file);
        let start = lines.skip_until(b'\n')? as u64;
        let from = lines.seek(SeekFrom::Start(log.bytes.saturating_sub(bytes)))?;
        let newline = (from + lines.skip_until(b'\n')? as u64).saturating_sub(1);

        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&file, mode, start, newline.saturating_sub(start))?;
        disk_bytes()
    }

    /// Removes a file or directory, and logs a failure.
    pub fn remove(&self, path: &Path) {
        if let Err(error) = self.parent(path).and_then(|(dir, name)| dir.remove(name))
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(path = %self.0.join(path).display(), %error, "cannot remove container logs");
        }
    }

    /// The pod's record; empty if it is missing or damaged.
    pub fn record(&self, pod: &PodId) -> PodRecord {
        let mut text = Vec::new();
        let file = self.dir(&pod.history_dir()).and_then(|dir| dir.open_file(RECORD));
        let read = file.and_then(|file| file.take(RECORD_BYTES_MAX).read_to_end(&mut text));
        read.ok().and_then(|_| serde_json::from_slice(&text).ok()).unwrap_or_default()
    }

    /// Replaces the pod's record. Like the logs themselves, it is not synced.
    pub(crate) fn write_record(&self, pod: &PodId, record: &PodRecord) -> io::Result<()> {
        const TEMPORARY: &str = "pod.new";
        let dir = self.create_dir(&pod.history_dir())?;
        dir.remove(TEMPORARY)?;
        dir.create_file(TEMPORARY)?.write_all(&serde_json::to_vec(record)?)?;
        fs::rename(dir.at(TEMPORARY)?, dir.at(RECORD)?)
    }

    fn dir(&self, path: &Path) -> io::Result<Dir> {
        // The root itself may be a link.
        Dir::open(&self.0.join("."))?.enter(path)
    }

    fn parent<'p>(&self, path: &'p Path) -> io::Result<(Dir, &'p Path)> {
        Ok((self.dir(path.parent().unwrap_or(path))?, Path::new(path.file_name().unwrap_or_default())))
    }

    fn create_dir(&self, path: &Path) -> io::Result<Dir> {
        fs::create_dir_all(&self.0)?;
        path.iter().try_fold(self.dir(Path::new(""))?, |dir, name| {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir.at(name)?)?;
            dir.enter(name)
        })
    }

    fn list(&self, path: &Path) -> Vec<(String, fs::Metadata)> {
        let entries = self.dir(path).and_then(|dir| fs::read_dir(dir.handle())).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.metadata().ok()?))).collect()
    }
}

/// `name` is the file's name before it was retired.
fn log_file(pod: &Arc<PodId>, container: &str, name: &str, path: PathBuf, meta: &fs::Metadata) -> Option<LogFile> {
    let (restart, rotated) = name.split_once(".log").filter(|_| meta.is_file())?;
    Some(LogFile {
        pod: pod.clone(),
        container: container.into(),
        restart: restart.parse().ok()?,
        is_rotated: !rotated.is_empty(),
        path,
        inode: meta.ino(),
        bytes: meta.len(),
        modified_secs: meta.mtime(),
        changed_secs: meta.ctime(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_with_the_longest_name_has_a_log_directory_and_is_found_by_that_name() {
        let root = tempfile::tempdir().unwrap();
        let pod = PodId { namespace: "n".repeat(63), name: "p".repeat(253), uid: "u".repeat(36) };
        fs::create_dir(root.path().join(pod.dir())).unwrap();

        let found = LogFiles(root.path().into()).current_pods().remove(0);
        assert_eq!((&found.uid, found.dir()), (&pod.uid, pod.dir()));
        assert!(found.may_begin_with(&pod.name) && !found.may_begin_with("q"));
        assert!(!PodId::parse("ns_web_u").unwrap().may_begin_with("web-1"));
    }
}
