//! Keeps the data of a deleted volume for a day, under a hidden name beside its former one. Blocks.
//!
//! The deletion of its claim was the order to erase it. So the node does that by itself, when the day is over or the disk
//! is short.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    FAULT_LIFETIME, KEPT_SECONDS, Record, erase, erase_while, file_of, forget, identity_at, is_short, lock, move_quota,
    read, records, write,
};
use crate::disk::size_of;
use crate::volume_dir::{VolumeDir, id_of};
use crate::{blocking, mount_points, mounts};
use skiff_base::health::Fault;
use skiff_base::room;
use skiff_object::{Tree, TreePath};
use skiff_volume_api::mirror::{DeletedVolume, OldDirectory};

const SWEEP_PERIOD: Duration = Duration::from_secs(10);
/// This outlasts a change of the leader.
const SPARED_FOR: Duration = Duration::from_secs(3_600);

static DISPLACED: Fault = Fault::error(
    "ClaimDataDisplaced",
    "a restored claim does not have its own data",
    "Stop the claim's pods, and move the later directory away. The claim then gets its own data back.",
);
/// When each directory was last wanted, by its hidden path.
static SPARED: Mutex<BTreeMap<PathBuf, Instant>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The former path, with its base marked.
    path: String,
    volume: Tree,
}

/// Moves the directory at `path` aside, unless it is missing or empty. Idempotent.
pub(crate) fn keep(state: &Path, path: &str, volume: &Tree) -> io::Result<()> {
    let Some(identity) = identity_at(path.as_ref())? else { return Ok(()) };
    let dir = VolumeDir::at(path.as_ref())?;
    if dir.open()?.entries()?.is_empty() {
        return Ok(());
    }
    // It could never be erased.
    if mounts::has_mounts_below(path.as_ref())? {
        return Err(io::Error::other("something is mounted in it"));
    }

    let name = format!(".deleted-{}-{}", id_of(path.as_ref()), identity.inode);
    let (parent, _) = path.rsplit_once('/').ok_or(io::ErrorKind::InvalidInput)?;
    let directory = OldDirectory {
        path: format!("{parent}/{name}"),
        volume: volume.text("metadata.name").into(),
        replacement: Default::default(),
        bytes: size_of(&Path::new(path).canonicalize()?).bytes,
        seconds_left: KEPT_SECONDS,
    };
    let origin = Origin { path: path.into(), volume: volume.clone() };
    let record = Record { directory, identity, is_counting: false, deleted: Some(origin) };

    // The record comes first, because nothing would ever erase the hidden directory without it.
    let _alone = lock();
    match write(state, &record) {
        // Deleting a claim is how users make room.
        Err(_) if is_short(record.parent()) => return Ok(()),
        written => written?,
    }
    dir.rename(name.as_ref())?;
    move_quota(state, path.as_ref(), record.path())
}

pub(crate) fn list(state: &Path) -> io::Result<Vec<DeletedVolume>> {
    let present = records(state)?.into_iter().filter(Record::is_present);
    Ok(present.filter_map(|it| Some(DeletedVolume { volume: it.deleted?.volume, directory: it.directory })).collect())
}

/// Gives the hidden directory at `path` its former name.
pub(crate) fn bring_back(state: &Path, path: &Path) -> io::Result<()> {
    let _alone = lock();
    let record = read(&file_of(state, path))?.filter(Record::is_present);
    let Some((origin, record)) = record.and_then(|record| Some((record.deleted.clone()?, record))) else {
        return Err(io::Error::other("its data has been erased"));
    };

    let former = Path::new(&origin.path);
    if identity_at(former)?.is_some() {
        spare(state, record, &origin)?;
        return Err(io::Error::other(format!("another directory is now at {}", former.display())));
    }
    VolumeDir::at(path)?.rename(former.file_name().ok_or(io::ErrorKind::InvalidInput)?)?;
    move_quota(state, path, former)?;
    mount_points::note(state, former);
    forget(state, &record)
}

/// Keeps a directory that is wanted but cannot have its path. The leader asks again for as long as it is wanted.
fn spare(state: &Path, mut record: Record, origin: &Origin) -> io::Result<()> {
    let claim = ["namespace", "name"].map(|field| origin.volume.text(&format!("spec.claimRef.{field}"))).join("/");
    let former = PathBuf::from_iter(Path::new(&origin.path).components());
    let cause = format!("{} is a later directory, and its own is {}", former.display(), record.directory.plain_path());
    DISPLACED.raise_for(&claim, &cause, FAULT_LIFETIME);

    SPARED.lock().insert(record.path().to_owned(), Instant::now());
    if record.directory.seconds_left < KEPT_SECONDS {
        record.directory.seconds_left = KEPT_SECONDS;
        write(state, &record)?;
    }
    Ok(())
}

/// A short disk does not erase such a directory either.
pub(super) fn is_spared(record: &Record) -> bool {
    let mut spared = SPARED.lock();
    spared.retain(|_, since| since.elapsed() < SPARED_FOR);
    spared.contains_key(record.path())
}

pub(crate) async fn run(state: &Path) {
    let mut logged = None;
    loop {
        tokio::time::sleep(SWEEP_PERIOD).await;
        let error = blocking(state, sweep).await.err().map(|error| error.to_string());
        if error.is_some() && error != logged {
            tracing::warn!(error, "cannot erase the directory of a deleted volume; retrying");
        }
        logged = error;
    }
}

fn sweep(state: &Path) -> io::Result<()> {
    let mut deleted = records(state)?;
    deleted.retain(|record| record.deleted.is_some());
    if deleted.is_empty() {
        return Ok(());
    }

    let mut result = Ok(());
    for record in deleted.iter().filter(|record| record.directory.seconds_left == 0) {
        let _alone = lock();
        // Meanwhile, a pod may have got it. Without its directory, its disk may be mounted later.
        if file_of(state, record.path()).exists() && record.is_present() {
            result = result.and(erase(state, record));
        }
    }
    // An image that is being unpacked gives its space back.
    let is_in_the_way =
        |it: &Record| it.deleted.is_some() && is_short(it.parent()) && !room::is_unpacking_on(it.parent());
    result.and(erase_while(state, is_in_the_way))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::super::count;
    use super::*;
    use skiff_object::tree::json;

    /// Returns the root, the kubelet's directory, and the former path of a deleted volume.
    fn deleted() -> (tempfile::TempDir, PathBuf, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let (state, path) = (root.path().join("state"), root.path().join("base/volume"));
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("data"), "orders").unwrap();
        keep(&state, path.to_str().unwrap(), &json!({"metadata": {"name": "pvc-1"}})).unwrap();
        (root, state, path)
    }

    #[test]
    fn a_deleted_volume_comes_back_unless_its_path_is_taken() {
        let (_root, state, path) = deleted();
        let hidden = PathBuf::from(&list(&state).unwrap()[0].directory.path);
        fs::create_dir(&path).unwrap();
        assert!(bring_back(&state, &hidden).is_err());

        fs::remove_dir(&path).unwrap();
        bring_back(&state, &hidden).unwrap();
        assert_eq!(fs::read_to_string(path.join("data")).unwrap(), "orders");
        assert_eq!(list(&state).unwrap(), []);
    }

    #[test]
    fn a_deleted_volume_is_erased_after_a_day_without_a_leader() {
        let (root, state, _) = deleted();
        assert_eq!(super::super::list(&state, Path::new("")).unwrap(), []);
        let left = || fs::read_dir(root.path().join("base")).unwrap().count();

        // The first count begins the day.
        count(&state, Duration::from_secs(KEPT_SECONDS)).unwrap();
        assert_eq!((list(&state).unwrap()[0].directory.seconds_left, left()), (KEPT_SECONDS, 1));
        count(&state, Duration::from_secs(KEPT_SECONDS)).unwrap();
        sweep(&state).unwrap();
        assert_eq!(left(), 0);
    }
}
