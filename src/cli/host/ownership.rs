//! Which files of a data directory are skiff's: those that have one of its names, and were not there before it.
//!
//! The directory may be a disk with other uses, and its folders `server` and `agent` may be the user's too. So skiff
//! lists what already has one of its names before it first writes there. A directory that was copied to another place may
//! have been merged with older files, which nothing tells from skiff's own.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result};

use super::erase::mount_points;
use super::layout::{entries, file_name};
use skiff_base::fs::{private_dir, read_if_exists, write_atomic};
use skiff_config::DATA_DIR;
use skiff_config::host::PROCESS_LOCK;

/// In the data directory: the paths of the older files, each ended by a zero byte.
///
/// In `server` and `agent`: the user's names, one a line, as versions up to 0.5 have listed them.
pub const OLDER_LIST: &str = ".before-skiff";
/// In place of a path in that list.
const FINAL: &[u8] = b".";
pub const IMAGES: &str = "agent/images";
/// A folder with more older files than this is listed as a whole.
const LISTED_FILES_MAX: usize = 10_000;

const TOP_FILES: [&str; 5] = [PROCESS_LOCK, super::format::FILE, "process.json", "reserve", "skiff.yaml"];
const SERVER_NAMES: &[&str] = &[
    "agent-token",
    "alerts.json",
    "applied-manifests.json",
    "db",
    "drill",
    "encryption-config.yaml",
    "encryption-keys.json",
    "etcd-instance",
    "iface-addresses",
    "has-cluster",
    "joined-ca.crt",
    "joined.json",
    "manifests",
    "node-name.json",
    "peers.json",
    "registries.yaml",
    "restore-incomplete",
    "restored-encryption-config.yaml",
    "restored-from.json",
    "restored.yaml",
    "retired-tokens",
    "settings.json",
    "snapshot-ledger",
    "snapshot-ledger.json",
    "snapshot-ledger.v2",
    "snapshots",
    "tls",
    "tls.restoring",
    "token",
];
const AGENT_NAMES: &[&str] = &[
    "bin",
    "client-kube-proxy.key",
    "client-kubelet.key",
    "containerd",
    "etc",
    "iface-addresses",
    "images",
    "imported-images.json",
    "joined.json",
    "kubelet",
    "light-defaults",
    "log",
    "network",
    "node-name.json",
    "node-password",
    "node-password.next",
    "offline-copy",
    "offline-key",
    "pod-manifests",
    "runtime",
    "server-ca.crt",
    "server-ca.former",
    "servers.json",
    "serving-kubelet.key",
    "settings.json",
    "shim",
    "upgrade",
];

/// In `server/tls`, with the endings `.crt`, `.key` and `.former`.
const KEY_NAMES: &[&str] = &[
    "client-admin",
    "client-auth-proxy",
    "client-ca",
    "client-kube-apiserver",
    "client-skiff-server",
    "join-token",
    "request-header-ca",
    "server-ca",
    "service",
    "serving-kube-apiserver",
    "serving-kubelet",
];
/// In `server/db`.
const STORE_NAMES: &[&str] = &[
    "checkpoint",
    "joined",
    "lock",
    "log",
    "member",
    "replaces",
    "reserve",
    "single",
    "snapshots",
    "version",
    "witness",
];

/// A folder in which skiff creates files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Folder {
    Server,
    Agent,
    Crashes,
    Snapshots,
    Storage,
    /// The data directory itself.
    Top,
}

impl Folder {
    /// Each comes before the one that contains it.
    pub(crate) const ALL: [Self; 6] =
        [Self::Server, Self::Agent, Self::Crashes, Self::Snapshots, Self::Storage, Self::Top];

    const PARTS: [Self; 2] = [Self::Server, Self::Agent];

    /// Below the data directory.
    pub fn path(self) -> &'static Path {
        Path::new(match self {
            Self::Server => "server",
            Self::Agent => "agent",
            Self::Crashes => "crashes",
            Self::Snapshots => "storage/.snapshots",
            Self::Storage => "storage",
            Self::Top => "",
        })
    }

    /// Whether `path`, an entry of this folder, is of a kind that skiff creates there.
    pub(crate) fn has_entry(self, path: &Path) -> bool {
        let name = file_name(path);
        match (self, &*name) {
            (Self::Top, "restic-cache") => path.join("repositories").is_dir(),
            (Self::Top, "server.migrating") => true,
            (Self::Top, _) => self.has_name(&name) && !path.is_dir(),
            _ => self.has_name(&name),
        }
    }

    /// Whether skiff gives this name to a file here, or to its draft `NAME.PID.new`.
    fn has_name(self, name: &str) -> bool {
        let drafted =
            name.strip_suffix(".new").and_then(|rest| rest.rsplit_once('.')).filter(|(_, pid)| is_number(pid));
        let name = drafted.map_or(name, |(name, _)| name);
        match self {
            Self::Server => SERVER_NAMES.contains(&name) || name.strip_prefix("replaced-").is_some_and(is_number),
            Self::Agent => AGENT_NAMES.contains(&name),
            Self::Crashes => ["running", "suspects.json"].contains(&name),
            Self::Snapshots | Self::Storage => is_volume(name),
            Self::Top => TOP_FILES.contains(&name),
        }
    }

    /// Whether the folder has what only a skiff that has run leaves. An agent makes no `server`.
    pub fn is_used(self, data_dir: &Path) -> bool {
        let has = |name: &str| data_dir.join(self.path()).join(name).exists();
        let is_locked = data_dir.join(PROCESS_LOCK).exists();
        match self {
            Self::Server => has("db/member") || has("tls/server-ca.key") || (has("tls") && has("token")),
            Self::Agent => {
                ["node-password", "kubelet/pods", "light-defaults"].into_iter().any(has)
                    || (is_locked && has("kubelet"))
            }
            _ => is_locked || Self::Server.is_used(data_dir) || Self::Agent.is_used(data_dir),
        }
    }
}

/// The files that have skiff's names but are not its own.
#[derive(Debug, Default)]
pub struct OlderFiles {
    /// Below the data directory.
    pub paths: BTreeSet<PathBuf>,
    /// The directories that `server` and `agent` were, or led to, when they were searched. These paths are absolute.
    searched: BTreeSet<PathBuf>,
    /// An uninstaller has completed the list. Once it has begun, a folder no longer shows that skiff has used it.
    is_final: bool,
}

impl OlderFiles {
    /// For an uninstaller: those that were listed, and all that skiff cannot be shown to have made.
    pub fn of(data_dir: &Path) -> Result<Self> {
        let mut older = match Self::read(data_dir)? {
            Some(listed) if listed.is_final => return Ok(listed),
            Some(mut listed) => {
                // The user goes on writing into a folder that skiff does not use, as an agent does not use `server`.
                let is_in_part = |path: &PathBuf| Folder::PARTS.iter().any(|part| path.starts_with(part.path()));
                let found = Self::find(data_dir).paths.into_iter().filter(is_in_part);
                listed.paths.extend(found.filter(|path| !path.starts_with(IMAGES)));
                listed
            }
            None => Self::find(data_dir),
        };
        if is_copy(data_dir) {
            older.paths.extend(uncertain_in_copy(data_dir));
        }

        for part in Folder::PARTS.map(Folder::path) {
            let place = data_dir.join(part);
            let Some(dir) = place.canonicalize().ok().filter(|dir| dir.is_dir()) else { continue };
            let names = read_if_exists(&dir.join(OLDER_LIST))?.unwrap_or_default();
            older.paths.extend(names.lines().map(|name| part.join(name)));

            if place.is_symlink() && !older.searched.contains(&dir) {
                older.paths.extend(all_but_keys_and_state(&dir).iter().map(|path| part.join(path)));
            }
        }
        Ok(Self { is_final: true, ..older })
    }

    pub fn write(&self, data_dir: &Path) -> Result<()> {
        let paths = self.paths.iter().chain(&self.searched).map(|path| path.as_os_str().as_bytes());
        let list: Vec<u8> = paths.chain(self.is_final.then_some(FINAL)).flat_map(|it| [it, b"\0"].concat()).collect();
        private_dir(data_dir)?;
        Ok(write_atomic(&data_dir.join(OLDER_LIST), &list, 0o600)?)
    }

    fn read(data_dir: &Path) -> Result<Option<Self>> {
        let file = data_dir.join(OLDER_LIST);
        let list = match fs::read(&file) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            list => list.with_context(|| format!("cannot read {}", file.display()))?,
        };

        let items: Vec<&[u8]> = list.split(|byte| *byte == 0).collect();
        let paths = items.iter().filter(|item| !item.is_empty() && **item != FINAL);
        let (searched, paths) =
            paths.map(|item| PathBuf::from(OsStr::from_bytes(item))).partition(|it| it.is_absolute());
        Ok(Some(Self { paths, searched, is_final: items.contains(&FINAL) }))
    }

    fn find(data_dir: &Path) -> Self {
        let mut older = Self::default();
        if is_dedicated(data_dir) {
            return older;
        }

        for folder in Folder::ALL.into_iter().filter(|folder| !folder.is_used(data_dir)) {
            if Folder::PARTS.contains(&folder) {
                older.searched.extend(data_dir.join(folder.path()).canonicalize().ok());
            }
            for entry in entries(&data_dir.join(folder.path())).iter().filter(|it| folder.has_entry(it)) {
                let mut files = Vec::new();
                // A volume is one thing. Into other folders, skiff will put files beside those of the user.
                if matches!(folder, Folder::Storage | Folder::Snapshots) || !list_files(entry, &mut files) {
                    files = vec![entry.clone()];
                }
                older.paths.extend(files.iter().filter_map(|file| file.strip_prefix(data_dir).ok()).map(PathBuf::from));
            }
        }
        older
    }
}

/// For an installation, which may go on to put image archives into the directory.
pub fn note_before_installing(data_dir: &Path) -> Result<()> {
    if is_dedicated(data_dir) || data_dir.join(PROCESS_LOCK).exists() || data_dir.join(OLDER_LIST).exists() {
        return Ok(());
    }
    OlderFiles::find(data_dir).write(data_dir)
}

/// Before the first start in `data_dir`, lists the files that `skiff uninstall` has to keep. Call it before the process
/// takes its lock, which marks a directory as used.
pub fn note_older_files(data_dir: &Path) -> Result<()> {
    if is_copy(data_dir) {
        let mut older = OlderFiles::read(data_dir)?.unwrap_or_default();
        older.paths.extend(uncertain_in_copy(data_dir));
        return older.write(data_dir).context("cannot list the files that --data-dir already has");
    }
    if is_dedicated(data_dir) || data_dir.join(PROCESS_LOCK).exists() {
        return Ok(());
    }

    let mut older = OlderFiles::find(data_dir);
    if let Some(of_installation) = OlderFiles::read(data_dir)? {
        // The archives that have come since are for this node.
        older.paths.retain(|path| !path.starts_with(IMAGES));
        older.paths.extend(of_installation.paths);
    }

    let written = older.write(data_dir);
    // With nothing to protect, the start itself reports a directory that cannot be written.
    if older.paths.is_empty() { Ok(()) } else { written.context("cannot list the files that --data-dir already has") }
}

/// Writes into the process's lock which directory it belongs to. Call it after [`note_older_files`].
pub fn stamp_lock(data_dir: &Path, lock: &File) -> io::Result<()> {
    let stamp = stamp_of(data_dir)?;
    lock.write_all_at(stamp.as_bytes(), 0)?;
    lock.set_len(stamp.len() as u64)
}

/// A lock that is moved keeps its identity, and the roots of two disks may have the same. It does not open the lock.
fn stamp_of(data_dir: &Path) -> io::Result<String> {
    let mut stamp = String::new();
    for meta in [data_dir.metadata()?, data_dir.join(PROCESS_LOCK).metadata()?] {
        let born = meta.created().ok().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        stamp += &format!("{} {}\n", meta.ino(), born.unwrap_or_default().as_nanos());
    }
    Ok(stamp)
}

/// Whether skiff's files may have been copied or moved here from another directory.
fn is_copy(data_dir: &Path) -> bool {
    match fs::read_to_string(data_dir.join(PROCESS_LOCK)) {
        // Version 0.3 left its lock empty.
        Ok(stamp) => !stamp.is_empty() && stamp_of(data_dir).ok() != Some(stamp),
        Err(_) => !is_dedicated(data_dir) && Folder::PARTS.iter().any(|part| part.is_used(data_dir)),
    }
}

/// What may have been in `data_dir` before skiff's files were copied there. Below `data_dir`.
fn uncertain_in_copy(data_dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for part in Folder::PARTS.map(Folder::path) {
        paths.extend(all_but_keys_and_state(&data_dir.join(part)).iter().map(|path| part.join(path)));
    }
    for folder in [Folder::Storage, Folder::Snapshots] {
        let volumes = entries(&data_dir.join(folder.path())).into_iter().filter(|entry| folder.has_entry(entry));
        paths.extend(volumes.filter_map(|volume| Some(folder.path().join(volume.file_name()?))));
    }
    paths
}

/// What has one of skiff's names in its default directory was put there for skiff. A link may lead anywhere, and a
/// disk that is mounted there may have had other uses.
fn is_dedicated(data_dir: &Path) -> bool {
    let has_link = || ["", "/server", "/agent"].iter().any(|part| Path::new(&format!("{DATA_DIR}{part}")).is_symlink());
    // The mount table has no links in its paths.
    let real = data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
    let is_own_dir = || mount_points().is_ok_and(|points| !points.contains(&real));
    data_dir == Path::new(DATA_DIR) && !has_link() && is_own_dir()
}

/// What stays where nothing tells which files are older, as in a directory that a link has come to lead to. Below `dir`.
fn all_but_keys_and_state(dir: &Path) -> Vec<PathBuf> {
    let is_key = |name: &str| {
        let stem = [".crt", ".key", ".former"].iter().find_map(|ending| name.strip_suffix(ending));
        name == "staged.json" || stem.is_some_and(|stem| KEY_NAMES.contains(&stem))
    };

    let mut kept = Vec::new();
    for folder in entries(dir).into_iter().filter(|entry| entry.is_dir()) {
        let files = entries(&folder).into_iter();
        match &*file_name(&folder) {
            "tls" => kept.extend(files.filter(|file| !is_key(&file_name(file)))),
            "db" => kept.extend(files.filter(|file| !STORE_NAMES.contains(&&*file_name(file)))),
            _ => kept.push(folder.clone()),
        }
    }
    kept.iter().filter_map(|path| path.strip_prefix(dir).ok()).map(PathBuf::from).collect()
}

/// Adds all but the directories. Returns whether they were few enough.
fn list_files(path: &Path, files: &mut Vec<PathBuf>) -> bool {
    if path.symlink_metadata().is_ok_and(|it| it.is_dir()) {
        return entries(path).iter().all(|entry| list_files(entry, files));
    }
    files.push(path.to_owned());
    files.len() <= LISTED_FILES_MAX
}

/// A volume, the old directory of one, a snapshot, or an unfinished copy or erasure.
fn is_volume(name: &str) -> bool {
    let has_uid = |rest: &str| rest.split('-').map(str::len).take(2).eq([8, 4]) && rest.len() > 13;
    let is_set_aside = |(id, inode): (&str, &str)| id.len() == 16 && is_number(inode);
    name.strip_prefix("pvc-").is_some_and(has_uid)
        || name.strip_prefix("pvc-old-").and_then(|rest| rest.split_once('-')).is_some_and(is_set_aside)
        || ["snapcontent-", ".deleted-", ".skiff-volumes"].iter().any(|prefix| name.starts_with(prefix))
        || [".copy-", ".erase-"].iter().any(|prefix| name.strip_prefix(prefix).is_some_and(|id| id.len() == 16))
        || name.strip_prefix("..removed-").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

pub fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit())
}
