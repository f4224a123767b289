//! Creates, copies, resizes and removes local volume directories (`rancher.io/local-path`) for the provisioner.
//!
//! Requests that this node cannot satisfy fail with the cause, which the provisioner reports on the claim.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{StatVfsMountFlags, statvfs};

use super::copies::Copies;
use super::deletions::Deletion;
use super::quota::{self, Projects};
use super::volume_dir::{VolumeDir, base_of, if_exists};
use super::{closed, mount_points, old_directories, omissions, operations};
use skiff_base::beneath::Dir;
use skiff_client::volumes::local::LISTED_MAX;
use skiff_object::Quantity;
use skiff_object::local_volume::{Action, Done, LocalVolume};
use skiff_volume_api::replicated;

#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error("invalid volume path {path:?}")]
    Path { path: String },
    #[error("the claim requests {wanted}, but the file system of {} has {size}", base.display())]
    TooLarge { wanted: Quantity, size: Quantity, base: PathBuf },
    #[error("the file system of {} is read-only", base.display())]
    ReadOnly { base: PathBuf },
    #[error("{} exists and is not a directory", path.display())]
    NoDirectory { path: PathBuf },
    #[error("{name} {value:?} is not a number")]
    Number { name: &'static str, value: String },
    #[error("cannot {what} {}: {source}", path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

/// Executes the request. Idempotent and blocking. `state` is the directory that stores the quota project IDs and
/// the records of operations.
pub fn execute(request: &LocalVolume, state: &Path, copies: &Arc<Copies>) -> Result<Done, ProvisionError> {
    // Never delete a top-level directory such as `/home`.
    let path = checked(&request.path, 2)?;
    // Unlike `path`, this says where the base ends.
    let marked = Path::new(&request.path);
    let projects = Projects::in_dir(state);
    let in_progress = Done { is_in_progress: true, ..Done::default() };

    if matches!(request.action, Action::Create | Action::Copy) {
        let failed = |source| ProvisionError::Io { what: "create", path: path.clone(), source };
        old_directories::set_aside(state, marked).map_err(failed)?;
    }

    let mut done = Done::default();
    match request.action {
        Action::Create => create_volume(&prepare_base(request, &path)?, &path, request)?,
        Action::Copy => {
            let from = checked(&request.source, 2)?;
            let failed = |source| ProvisionError::Io { what: "copy", path: from.clone(), source };
            create_closed_parent(&prepare_base(request, &path)?, &path, request)?;

            operations::begin(state, marked).map_err(failed)?;
            done = copies.advance(state, request).map_err(failed)?;
            if done.is_in_progress {
                return Ok(done);
            }
            operations::end(state, marked).map_err(failed)?;
        }
        Action::Close => {
            let failed = |source| ProvisionError::Io { what: "close", path: path.clone(), source };
            return closed::sweep::watch(state, marked).map(|()| done).map_err(failed);
        }
        Action::Expand => check_space(outside_of_quota(&path), request.bytes)?,
        Action::Delete => {
            let failed = |source| ProvisionError::Io { what: "remove", path: path.clone(), source };
            mount_points::confirm_disk(state, marked).map_err(failed)?;
            // A full disk must not prevent an erasure. The volume's object stays until the end, and is a record too.
            let _ = operations::begin(state, marked);
            if !copies.release(marked).map_err(failed)? {
                return Ok(in_progress);
            }

            // First, or the directory would count as lost during a long erasure. A full disk has room afterwards.
            let deletion = Deletion::of(marked).ok().flatten();
            let unsaved = deletion.filter(|deletion| deletion.save(state).is_err());
            if let Some(volume) = &request.keep_as {
                old_directories::deleted::keep(state, &request.path, volume).map_err(failed)?;
            }
            erase(state, marked).map_err(failed)?;
            if let Some(Err(error)) = unsaved.map(|deletion| deletion.save(state)) {
                tracing::warn!(%error, path = %path.display(), "cannot record a deletion, so old directories stay");
            }
            return Ok(done);
        }
    }
    mount_points::note(state, marked);

    let limit = if request.action == Action::Expand { quota::resize } else { quota::limit };
    // A snapshot has no size: nothing writes to it.
    if request.bytes > 0
        && let Err(error) = limit(&path, request.bytes, &projects)
    {
        done.unlimited = error.to_string();
    }
    Ok(done)
}

/// Erases a directory and what the node has recorded of it, and ends the operation that the caller has begun.
pub(super) fn erase(state: &Path, marked: &Path) -> io::Result<()> {
    if let Some(volume) = VolumeDir::find(marked)? {
        volume.erase()?;
    }
    super::mirror::fence::remove(state, marked)?;
    omissions::remove(state, marked)?;
    mount_points::forget(state, marked)?;
    closed::sweep::forget(state, marked)?;
    quota::release(&marked.components().collect::<PathBuf>(), &Projects::in_dir(state));
    operations::end(state, marked)
}

/// The directories in those of `dirs` that exist. Blocks.
pub fn list(dirs: &[PathBuf]) -> Result<Vec<String>, ProvisionError> {
    let mut paths = Vec::new();
    for dir in dirs {
        let failed = |source| ProvisionError::Io { what: "list", path: dir.clone(), source };
        for entry in if_exists(fs::read_dir(dir)).map_err(failed)?.into_iter().flatten() {
            // The provisioner takes a shorter list for a complete one.
            if paths.len() == LISTED_MAX {
                return Ok(paths);
            }
            let entry = entry.map_err(failed)?;
            if entry.file_type().map_err(failed)?.is_dir() || closed::is_link(&entry.path()) {
                paths.push(entry.path().display().to_string());
            }
        }
    }
    Ok(paths)
}

/// Creates the directories above a volume that is to be restored.
pub(super) fn create_parent(marked: &str) -> Result<(), ProvisionError> {
    let path = checked(marked, 2)?;
    let parent = path.parent().unwrap_or(&path);
    let base = base_of(marked.as_ref()).unwrap_or(parent).display().to_string();
    let request = LocalVolume { base, ..LocalVolume::new(Action::Create, marked.to_owned()) };
    create_closed_parent(&prepare_base(&request, &path)?, &path, &request)
}

/// Records the disk of a volume that was restored or moved, and limits its size. As for a new one, a limit that cannot be
/// set is no failure.
pub(super) fn set_quota(path: &Path, bytes: u64, state: &Path) {
    mount_points::note(state, path);
    let path: PathBuf = path.components().collect();
    if bytes > 0
        && let Err(error) = quota::limit(&path, bytes, &Projects::in_dir(state))
    {
        tracing::warn!(%error, path = %path.display(), "cannot limit the size of a restored or moved volume");
    }
}

fn prepare_base(request: &LocalVolume, path: &Path) -> Result<PathBuf, ProvisionError> {
    // The base in the request for a snapshot is beside its volume, which may be far below the configured directory.
    let base = checked(base_of(request.path.as_ref()).and_then(Path::to_str).unwrap_or(&request.base), 1)?;
    if !path.starts_with(&base) || path == base {
        return Err(ProvisionError::Path { path: request.path.clone() });
    }
    // Without the mount, the files would go into the node's memory.
    if let Some(point) = replicated::name_in(&base).map(replicated::mount_point) {
        let failed = |source| ProvisionError::Io { what: "use", path: point.clone(), source };
        if !super::mounts::is_mounted(&point).map_err(failed)? {
            return Err(failed(io::Error::other("this node does not have the replicated volume mounted")));
        }
    }
    create_base(&base)?;
    check_space(&base, request.bytes)?;
    Ok(base)
}

/// Validates that `path` is absolute, has no `..`, and is at least `depth` levels below the root.
pub(super) fn checked(path: &str, depth: usize) -> Result<PathBuf, ProvisionError> {
    let is_plain = |step: Component| matches!(step, Component::RootDir | Component::Normal(_));
    let clean = Path::new(path);
    match clean.is_absolute() && clean.components().all(is_plain) && clean.components().count() > depth {
        true => Ok(clean.components().collect()),
        false => Err(ProvisionError::Path { path: path.to_owned() }),
    }
}

/// Creates the base directory if it is missing, accessible only to root because volumes are world-writable.
fn create_base(base: &Path) -> Result<(), ProvisionError> {
    if base.is_dir() {
        let closed = base.canonicalize().and_then(|base| closed::close_if_own(&Dir::open(&base)?, None));
        return closed.map(drop).map_err(|source| ProvisionError::Io { what: "close", path: base.to_owned(), source });
    }
    let missing = base.ancestors().take_while(|dir| !dir.exists()).count();
    let sync = |()| base.ancestors().skip(1).take(missing).try_for_each(|dir| fs::File::open(dir)?.sync_all());

    let created = base.parent().map_or(Ok(()), fs::create_dir_all);
    match created.and_then(|()| fs::DirBuilder::new().recursive(true).mode(0o700).create(base)).and_then(sync) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
            Err(ProvisionError::ReadOnly { base: base.to_owned() })
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory) => {
            Err(ProvisionError::NoDirectory { path: base.to_owned() })
        }
        Err(source) => Err(ProvisionError::Io { what: "create", path: base.to_owned(), source }),
    }
}

/// Where to measure the file system of a volume. In a directory with a quota, the kernel reports that as its size.
fn outside_of_quota(volume: &Path) -> &Path {
    let device = |path: &Path| path.metadata().ok().map(|meta| meta.dev());
    volume.parent().filter(|parent| device(parent) == device(volume)).unwrap_or(volume)
}

pub(super) fn check_space(base: &Path, wanted: u64) -> Result<(), ProvisionError> {
    let stat = statvfs(base).map_err(|errno| ProvisionError::Io {
        what: "stat the file system of",
        path: base.to_owned(),
        source: errno.into(),
    })?;
    if stat.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(ProvisionError::ReadOnly { base: base.to_owned() });
    }
    let size = stat.f_blocks.saturating_mul(stat.f_frsize);
    // The file system of a replicated volume has the claim's size, less its own tables.
    if wanted > size && replicated::name_in(base).is_none() {
        let amount = |bytes: u64| Quantity::from_bytes(i64::try_from(bytes).unwrap_or(i64::MAX));
        let base = base.to_owned();
        return Err(ProvisionError::TooLarge { wanted: amount(wanted), size: rounded(size), base });
    }
    Ok(())
}

/// Rounds down for display: to whole GiB, or to MiB below 10 GiB.
fn rounded(bytes: u64) -> Quantity {
    let unit = if bytes >= 10 << 30 { 1 << 30 } else { 1 << 20 };
    Quantity::from_bytes(i64::try_from(bytes / unit * unit).unwrap_or(i64::MAX))
}

/// Creates the volume's directory, world-writable unless the request sets a mode.
fn create_volume(base: &Path, path: &Path, request: &LocalVolume) -> Result<(), ProvisionError> {
    let failed = |what| move |source| ProvisionError::Io { what, path: path.to_owned(), source };
    let number = |name, value: &str| match value {
        "" => Ok(None),
        value => value.parse::<u32>().map(Some).map_err(|_| ProvisionError::Number { name, value: value.into() }),
    };
    let (user, group) = (number("user", &request.user)?, number("group", &request.group)?);
    let mode = match request.mode.as_str() {
        "" => 0o777,
        text => u32::from_str_radix(text, 8)
            .map_err(|_| ProvisionError::Number { name: "permissions", value: text.to_owned() })?,
    };

    create_closed_parent(base, path, request)?;
    let dir = VolumeDir::at(request.path.as_ref()).and_then(|volume| volume.create()).map_err(failed("create"))?;
    // An existing directory with data keeps its owner and permissions.
    if fs::read_dir(dir.handle()).map_err(failed("read"))?.next().is_some() {
        return Ok(());
    }
    dir.as_file().set_permissions(fs::Permissions::from_mode(mode)).map_err(failed("set the permissions of"))?;
    if user.is_some() || group.is_some() {
        fchown(&dir, user, group).map_err(failed("set the owner of"))?;
    }
    dir.as_file().sync_all().map_err(failed("sync"))
}

/// Creates the directories above the volume at `path`, so that no other user of the node will reach it.
fn create_closed_parent(base: &Path, path: &Path, request: &LocalVolume) -> Result<(), ProvisionError> {
    let above = path.parent().unwrap_or(path);
    let parent = create_dirs(base, above, request)?;
    let failed = |source| ProvisionError::Io { what: "keep other users from", path: above.to_owned(), source };

    let entry = parent.at(path.file_name().unwrap_or_default()).map_err(failed)?;
    match fs::symlink_metadata(&entry) {
        // A `pathPattern` may lead to a directory that has other users.
        Ok(meta) if meta.is_dir() => Ok(()),
        Ok(_) if !closed::is_link(&entry) => Err(ProvisionError::NoDirectory { path: path.to_owned() }),
        _ => closed::prepare(&parent, None).map_err(failed),
    }
}

/// Durably: the PersistentVolume that names the directory survives a power cut too.
fn create_dirs(base: &Path, path: &Path, request: &LocalVolume) -> Result<Dir, ProvisionError> {
    let failed = |what| move |source| ProvisionError::Io { what, path: path.to_owned(), source };

    // No link below the base is followed: with a pathPattern, the path may lead through a volume that a pod wrote.
    let mut dir = base.canonicalize().and_then(|base| Dir::open(&base)).map_err(failed("create"))?;
    let mut reached = base.to_owned();
    for step in path.components().skip(base.components().count()) {
        reached.push(step);
        let entry = dir.at(step).map_err(failed("create"))?;
        if fs::symlink_metadata(&entry).is_ok_and(|meta| !meta.is_dir()) && !closed::is_link(&entry) {
            return Err(ProvisionError::NoDirectory { path: reached });
        }

        let mode = if reached == Path::new(&request.base) { 0o700 } else { 0o777 };
        fs::DirBuilder::new().recursive(true).mode(mode).create(&entry).map_err(failed("create"))?;
        dir.as_file().sync_all().map_err(failed("sync"))?;
        dir = closed::enter(&dir, step.as_os_str()).map_err(failed("create"))?;
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn execute(request: &LocalVolume, state: &Path) -> Result<Done, ProvisionError> {
        super::execute(request, state, &Arc::default())
    }

    fn request(action: Action, base: &Path, name: &str) -> LocalVolume {
        LocalVolume {
            keep_as: None,
            busy_claim: None,
            action,
            path: base.join(name).display().to_string(),
            base: base.display().to_string(),
            source: String::new(),
            bytes: 1 << 20,
            user: String::new(),
            group: String::new(),
            mode: String::new(),
        }
    }

    #[test]
    fn a_volume_is_world_writable_and_deleted_with_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let (state, base) = (dir.path().join("state"), dir.path().join("a/volumes"));
        let run = |action| execute(&request(action, &base, "pvc-1"), &state);
        run(Action::Create).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&base), mode(&base.join("pvc-1"))), (0o700, 0o777));
        fs::write(base.join("pvc-1/data"), "x").unwrap();
        run(Action::Create).unwrap();
        run(Action::Expand).unwrap();
        assert!(base.join("pvc-1/data").exists());
        run(Action::Delete).unwrap();
        run(Action::Delete).unwrap();
        assert!(base.exists() && !base.join("pvc-1").exists());
    }

    #[test]
    fn invalid_requests_fail_with_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        let message = |request: LocalVolume| execute(&request, &dir.path().join("state")).unwrap_err().to_string();
        let large = LocalVolume { bytes: 1 << 60, ..request(Action::Create, dir.path(), "v") };
        assert!(message(large).starts_with("the claim requests 1Ei, but the file system of "));
        assert!(message(request(Action::Create, dir.path(), "file")).ends_with("file exists and is not a directory"));
        assert!(message(request(Action::Create, &dir.path().join("file"), "v")).ends_with("not a directory"));
        assert!(message(request(Action::Create, Path::new("/proc/volumes"), "v")).contains("/proc/volumes"));
        let mode = LocalVolume { mode: "rwx".into(), ..request(Action::Create, dir.path(), "v") };
        assert_eq!(message(mode), "permissions \"rwx\" is not a number");
        for path in ["/", "/home", "/home/..", "relative/path", ""] {
            let invalid = LocalVolume { path: path.into(), ..request(Action::Delete, dir.path(), "v") };
            assert!(message(invalid).contains("invalid volume path"), "{path}");
        }
    }

    #[test]
    fn a_link_in_a_retained_volume_leads_to_no_other_directory() {
        let dir = tempfile::tempdir().unwrap();
        let base = dir.path().join("volumes");
        fs::create_dir_all(base.join("retained")).unwrap();
        fs::create_dir_all(base.join("foreign/data")).unwrap();
        std::os::unix::fs::symlink(base.join("foreign"), base.join("retained/link")).unwrap();

        let create = |name| execute(&request(Action::Create, &base, name), &dir.path().join("state"));
        assert!(create("retained/link/data").unwrap_err().to_string().ends_with("link exists and is not a directory"));
        create("retained/new/data").unwrap();
    }

    #[test]
    fn the_room_for_an_expansion_is_measured_above_the_volume_on_the_same_file_system() {
        let dir = tempfile::tempdir().unwrap();
        let [volume, absent] = ["volume", "absent"].map(|name| dir.path().join(name));
        fs::create_dir(&volume).unwrap();

        assert_eq!(outside_of_quota(&volume), dir.path());
        assert_eq!(outside_of_quota(&absent), absent);
        assert_eq!(outside_of_quota(Path::new("/proc")), Path::new("/proc"));
    }
}
