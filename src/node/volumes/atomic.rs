//! Atomic updates of files in a volume, as upstream's AtomicWriter.
//!
//! The files are in a timestamped directory, and `..data` is a symbolic link to it. The visible files are links through
//! `..data`, so replacing this link updates all of them. Programs depend on this layout.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, symlink};
use std::path::{Component, Path, PathBuf};

use super::volume_dir::if_exists;
use skiff_base::beneath::Dir;
use skiff_object::Timestamp;

const DATA: &str = "..data";
const DATA_NEXT: &str = "..data_tmp";
/// Prefix of internal entries, which files of a volume may not have.
const HIDDEN: &str = "..";

/// A file of the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// A relative path without `..`.
    pub path: String,
    pub content: Vec<u8>,
    pub mode: u32,
    pub owner_uid: Option<u32>,
}

/// Updates `dir` to contain exactly `files`. Returns whether something changed.
///
/// Containers with capabilities can remount the volume writable, so no symbolic links in the volume are followed.
/// Containers mount other volumes on `mount_points`. The runtime cannot create those directories in a read-only volume.
pub(super) fn write(
    dir: &Path,
    files: &[File],
    mount_points: &[PathBuf],
    group: Option<u32>,
    now: Timestamp,
) -> io::Result<bool> {
    if let Some(bad) = files.iter().find(|file| !is_inside(&file.path)) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("path {:?} leaves its volume", bad.path)));
    }
    let dir = Dir::open(dir)?;

    // First, so that no link takes the place of a directory that has both items and a mount point.
    make_mount_points(&dir, files, mount_points, group)?;

    // A key that appears later must not replace such a directory: removing it would unmount the other volume.
    let is_taken = |name: &str| mount_points.iter().any(|point| point.starts_with(name)) && dir.enter(name).is_ok();
    let names = files.iter().filter_map(|file| file.path.split('/').next());
    let wanted: BTreeSet<&str> = names.filter(|name| !is_taken(name)).collect();
    let is_changed = !shows(&dir, &wanted, files, group);

    // Also without a change, since the last update may have been cut off. And after a failure, or each retry would leave a copy.
    let replaced = if is_changed { replace_data(&dir, files, group, now) } else { Ok(()) };
    let linked = replaced.and_then(|()| link(&dir, Path::new(DATA), &wanted));
    let cleaned = remove_old_data(&dir);
    linked.and(cleaned)?;

    link_beside_mount_points(&dir, files, mount_points)?;
    // The link of a key that is gone may have been in the way.
    make_mount_points(&dir, files, mount_points, group)?;
    Ok(is_changed)
}

/// Creates those that are not the path of an item.
fn make_mount_points(dir: &Dir, files: &[File], mount_points: &[PathBuf], group: Option<u32>) -> io::Result<()> {
    for point in mount_points.iter().filter(|point| !files.iter().any(|file| Path::new(&file.path).starts_with(point)))
    {
        match make_dirs(dir, point, group) {
            // A link, through which a running container may have its mount.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => (),
            made => drop(made?),
        }
    }
    Ok(())
}

/// The directories above a mount point are real ones, so the items in them need links of their own.
fn link_beside_mount_points(root: &Dir, files: &[File], mount_points: &[PathBuf]) -> io::Result<()> {
    let above = mount_points.iter().flat_map(|point| point.ancestors().skip(1));
    let parents: BTreeSet<&Path> = above.filter(|parent| !parent.as_os_str().is_empty()).collect();

    for parent in parents {
        // A link shows its items by itself.
        let Ok(dir) = root.enter(parent) else { continue };
        let inside = files.iter().filter_map(|file| Path::new(&file.path).strip_prefix(parent).ok());
        let names = inside.filter_map(|path| path.iter().next()?.to_str());
        let names: BTreeSet<&str> = names.filter(|name| dir.enter(name).is_err()).collect();

        let to_root: PathBuf = parent.iter().map(|_| "..").collect();
        link(&dir, &to_root.join(DATA).join(parent), &names)?;
    }
    Ok(())
}

fn replace_data(dir: &Dir, files: &[File], group: Option<u32>, now: Timestamp) -> io::Result<()> {
    let stamp = now.as_nanos();
    let fresh_name = format!(
        "..{}.{:09}",
        now.to_string().replace(['-', ':', 'T'], "_").trim_end_matches('Z'),
        stamp % 1_000_000_000
    );
    let fresh = dir.create_dir(&fresh_name)?;
    set_mode(&fresh, 0o755, group)?;
    for file in files {
        write_one(&fresh, file, group)?;
    }

    dir.remove(DATA_NEXT)?;
    symlink(&fresh_name, dir.at(DATA_NEXT)?)?;
    if fs::symlink_metadata(dir.at(DATA)?).is_ok_and(|meta| meta.is_dir()) {
        dir.remove(DATA)?;
    }
    fs::rename(dir.at(DATA_NEXT)?, dir.at(DATA)?)
}

/// Makes `names` the visible links. `data` leads from `dir` to its counterpart in `..data`.
fn link(dir: &Dir, data: &Path, names: &BTreeSet<&str>) -> io::Result<()> {
    for name in names.iter().filter(|name| !is_linked(dir, data, name)) {
        dir.remove(name)?;
        symlink(data.join(name), dir.at(name)?)?;
    }

    for (name, kind) in dir.entries()? {
        let text = name.to_string_lossy();
        if kind.is_symlink() && !text.starts_with(HIDDEN) && !names.contains(&*text) {
            dir.remove(&name)?;
        }
    }
    Ok(())
}

/// Removes the internal entries other than `..data` and its directory.
fn remove_old_data(dir: &Dir) -> io::Result<()> {
    let current = if_exists(fs::read_link(dir.at(DATA)?))?.unwrap_or_default();
    for (name, _) in dir.entries()? {
        if name.to_string_lossy().starts_with(HIDDEN) && name != DATA && name != current.as_os_str() {
            dir.remove(&name)?;
        }
    }
    Ok(())
}

fn make_dirs(root: &Dir, path: &Path, group: Option<u32>) -> io::Result<Dir> {
    let mut dir = root.enter("")?;
    for step in path.components() {
        dir = match dir.create_dir(step) {
            Ok(made) => {
                set_mode(&made, 0o755, group)?;
                made
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => dir.enter(step)?,
            Err(error) => return Err(error),
        };
    }
    Ok(dir)
}

fn write_one(root: &Dir, file: &File, group: Option<u32>) -> io::Result<()> {
    let path = Path::new(&file.path);
    let dir = make_dirs(root, path.parent().unwrap_or(Path::new("")), group)?;

    let mut made = dir.create_file(path.file_name().unwrap_or_default())?;
    made.write_all(&file.content)?;
    if group.is_some() || file.owner_uid.is_some() {
        fchown(&made, file.owner_uid, group)?;
    }
    made.set_permissions(Permissions::from_mode(mode_of(file, group)))
}

/// The group may read.
fn mode_of(file: &File, group: Option<u32>) -> u32 {
    if group.is_some() { file.mode | 0o440 } else { file.mode }
}

/// Mode of directories. With an `fsGroup` they have the setgid bit.
fn set_mode(dir: &Dir, mode: u32, group: Option<u32>) -> io::Result<()> {
    if group.is_some() {
        fchown(dir, None, group)?;
    }
    let mode = if group.is_some() { mode | 0o2550 } else { mode };
    dir.as_file().set_permissions(Permissions::from_mode(mode))
}

pub(super) fn is_inside(path: &str) -> bool {
    !path.is_empty()
        && !path.starts_with(HIDDEN)
        && Path::new(path).components().all(|step| matches!(step, Component::Normal(_)))
}

/// Whether `name` is a link to its counterpart in `..data`.
fn is_linked(dir: &Dir, data: &Path, name: &str) -> bool {
    dir.at(name).and_then(fs::read_link).is_ok_and(|target| target == data.join(name))
}

fn shows(dir: &Dir, names: &BTreeSet<&str>, files: &[File], group: Option<u32>) -> bool {
    let current = || dir.enter(fs::read_link(dir.at(DATA)?)?);
    let files: BTreeMap<PathBuf, &File> = files.iter().map(|file| (PathBuf::from(&file.path), file)).collect();
    let same = |data: Dir| is_same(&data, Path::new(""), &files, group).is_ok_and(|count| count == Some(files.len()));
    names.iter().all(|name| is_linked(dir, Path::new(DATA), name)) && current().is_ok_and(same)
}

/// The number of `files` in `dir`; `None` if anything differs.
fn is_same(dir: &Dir, below: &Path, files: &BTreeMap<PathBuf, &File>, group: Option<u32>) -> io::Result<Option<usize>> {
    let mut count = 0;
    for (name, kind) in dir.entries()? {
        let path = below.join(&name);
        let found = match files.get(&path) {
            Some(file) => is_file_same(dir, &name, file, group)?.then_some(1),
            // Only enter directories that should exist; others may be arbitrarily deep.
            None if kind.is_dir() && files.keys().any(|file| file.starts_with(&path)) => {
                is_same(&dir.enter(&name)?, &path, files, group)?
            }
            None => None,
        };
        let Some(found) = found else { return Ok(None) };
        count += found;
    }
    Ok(Some(count))
}

fn is_file_same(dir: &Dir, name: &OsStr, file: &File, group: Option<u32>) -> io::Result<bool> {
    let present = dir.open_file(name)?;
    let meta = present.metadata()?;
    if meta.mode() & 0o7777 != mode_of(file, group) || meta.len() != file.content.len() as u64 {
        return Ok(false);
    }
    let mut content = Vec::with_capacity(file.content.len());
    // The file may grow meanwhile.
    present.take(meta.len() + 1).read_to_end(&mut content)?;
    Ok(content == file.content)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, content: &str) -> File {
        File { path: path.into(), content: content.into(), mode: 0o644, owner_uid: None }
    }

    #[test]
    fn a_set_replaces_the_one_before_and_equal_sets_are_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let at = Timestamp::from_secs;
        assert!(write(dir.path(), &[file("a", "1"), file("b/c", "2")], &[], None, at(1)).unwrap());
        assert!(!write(dir.path(), &[file("a", "1"), file("b/c", "2")], &[], None, at(2)).unwrap());
        assert!(write(dir.path(), &[file("a", "3")], &[], None, at(3)).unwrap());
        assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), "3");
        assert!(fs::symlink_metadata(dir.path().join("b")).is_err());
        let hidden = fs::read_dir(dir.path()).unwrap().flatten().count();
        assert_eq!(hidden, 3, "..data, its directory, and a");
    }

    #[test]
    fn a_tampered_volume_is_repaired_without_touching_other_paths() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("a"), "host").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        write(dir.path(), &[file("a", "1"), file("b/c", "2")], &[], None, Timestamp::from_secs(1)).unwrap();
        // The next update removes the link's target.
        fs::remove_file(at(DATA)).unwrap();
        symlink(outside.path(), at(DATA)).unwrap();
        symlink(outside.path(), at(DATA_NEXT)).unwrap();
        symlink(outside.path(), at("..x")).unwrap();
        fs::remove_file(at("a")).unwrap();
        symlink(outside.path().join("a"), at("a")).unwrap();
        fs::remove_file(at("b")).unwrap();
        fs::create_dir(at("b")).unwrap();
        assert!(write(dir.path(), &[file("a", "1"), file("b/c", "2")], &[], None, Timestamp::from_secs(2)).unwrap());
        assert_eq!(fs::read_to_string(at("a")).unwrap(), "1");
        assert_eq!(fs::read_to_string(at("b/c")).unwrap(), "2");
        assert_eq!(fs::read_to_string(outside.path().join("a")).unwrap(), "host");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4, "..data, its directory, a and b");
        assert!(!write(dir.path(), &[file("a", "1"), file("b/c", "2")], &[], None, Timestamp::from_secs(3)).unwrap());
    }

    #[test]
    fn paths_cannot_leave_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["../x", "/etc/x", "a/../../x", "", DATA] {
            assert!(write(dir.path(), &[file(path, "")], &[], None, Timestamp::from_secs(1)).is_err(), "{path}");
        }
    }

    #[test]
    fn an_update_that_fails_or_is_cut_off_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let update = |files: &[File], secs| write(dir.path(), files, &[], None, Timestamp::from_secs(secs));
        let entries = || fs::read_dir(dir.path()).unwrap().count();
        update(&[file("a", "1")], 1).unwrap();

        update(&[file("a", "2"), file("a/b", "")], 2).unwrap_err();
        assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), "1");
        assert_eq!(entries(), 3);

        fs::create_dir(dir.path().join("..earlier")).unwrap();
        symlink("..data/withdrawn", dir.path().join("withdrawn")).unwrap();
        assert!(!update(&[file("a", "1")], 3).unwrap());
        assert_eq!(entries(), 3);
    }

    #[test]
    fn mount_points_are_created_and_outlast_updates() {
        let dir = tempfile::tempdir().unwrap();
        let points = ["conf.d/more", "key"].map(PathBuf::from);
        let update = |files: &[File], secs| write(dir.path(), files, &points, None, Timestamp::from_secs(secs));
        let inode = || fs::metadata(dir.path().join("conf.d/more")).unwrap().ino();

        update(&[file("key", "1")], 1).unwrap();
        let first = inode();
        assert!(dir.path().join("key").is_file(), "a subPath can be mounted over a key");

        assert!(update(&[file("key", "2"), file("conf.d", "")], 2).unwrap());
        assert!(!update(&[file("key", "2"), file("conf.d", "")], 3).unwrap());
        assert_eq!(inode(), first);
    }

    #[test]
    fn a_directory_has_both_items_and_a_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let points = ["conf.d/a", "conf.d/more"].map(PathBuf::from);
        let update = |files: &[File], secs| write(dir.path(), files, &points, None, Timestamp::from_secs(secs));

        update(&[file("conf.d/a", "1"), file("conf.d/b/c", "2")], 1).unwrap();
        let first = at("conf.d/more").metadata().unwrap().ino();
        assert_eq!(fs::read_to_string(at("conf.d/b/c")).unwrap(), "2");

        assert!(update(&[file("conf.d/a", "3")], 2).unwrap());
        assert!(!update(&[file("conf.d/a", "3")], 3).unwrap());
        assert_eq!(fs::read_to_string(at("conf.d/a")).unwrap(), "3");
        assert!(!at("conf.d/b").is_symlink());
        assert_eq!(at("conf.d/more").metadata().unwrap().ino(), first);
    }
}
