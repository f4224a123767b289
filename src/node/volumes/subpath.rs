//! `subPath`: bind-mounts a part of a volume.
//!
//! Running containers may replace parts of the path with links meanwhile. So it is opened component by component
//! without following links, and the opened directory is bind-mounted to a path that containers cannot access.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, umask};

use super::mounts;
use skiff_base::beneath::{Dir, Pinned};

/// Bind-mounts `sub_path` of `volume` on `target`. Creates a missing directory.
pub fn prepare(volume: &Path, sub_path: &str, target: &Path) -> io::Result<PathBuf> {
    let root = volume.canonicalize()?;
    let pinned = find_or_make(&root, Path::new(sub_path))?;

    mounts::unmount_all(target)?;
    let _ = fs::remove_file(target);
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }
    if pinned.metadata()?.is_dir() {
        fs::create_dir_all(target)?;
    } else {
        let _ = fs::remove_dir(target);
        File::create(target)?;
    }
    mounts::bind(&pinned.path(), target, mounts::Flags::empty())?;
    Ok(target.to_owned())
}

/// Opens a regular file in `volume` for reading.
pub fn open_file(volume: &Path, path: &str) -> io::Result<File> {
    let root = volume.canonicalize()?;
    let resolved = root.join(path).canonicalize()?;
    Dir::open(&root)?.open_file(resolved.strip_prefix(&root).map_err(|_| leaves(path.as_ref()))?)
}

/// Opens `sub_path`. Missing directories are created with the mode of the volume.
///
/// Links within the volume are allowed. They are resolved first; then the result is opened without following links.
pub(super) fn find_or_make(root: &Path, sub_path: &Path) -> io::Result<Pinned> {
    if !sub_path.components().all(|step| matches!(step, Component::Normal(_) | Component::CurDir)) {
        return Err(leaves(sub_path));
    }
    let resolve = |part: &Path| root.join(part).canonicalize();
    let (present, resolved) = sub_path
        .ancestors()
        .find_map(|part| resolve(part).ok().map(|resolved| (part, resolved)))
        .ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
    let inside = resolved.strip_prefix(root).map_err(|_| leaves(sub_path))?;
    let missing = sub_path.strip_prefix(present).unwrap_or(Path::new(""));
    if !missing.as_os_str().is_empty() {
        make_dirs(&Dir::open(root)?, inside, missing)?;
    }
    Pinned::below(root, &inside.join(missing))
}

fn make_dirs(volume: &Dir, present: &Path, missing: &Path) -> io::Result<()> {
    let meta = volume.as_file().metadata()?;
    let mut here = volume.enter(present)?;
    for step in missing.components().filter(|step| *step != Component::CurDir) {
        here = match create_dir(&here, step.as_ref(), meta.mode()) {
            Ok(made) => {
                // The mode first, and the owner only if possible: with root_squash, root cannot give files away.
                if made.as_file().metadata()?.mode() != meta.mode() {
                    made.as_file().set_permissions(Permissions::from_mode(meta.mode() & 0o7777))?;
                }
                let _ = fchown(&made, Some(meta.uid()), Some(meta.gid()));
                made
            }
            // It was created concurrently, or is a dangling link.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => here.enter(step)?,
            Err(error) => return Err(error),
        };
    }
    Ok(())
}

/// Creates a directory with `mode`, whatever the umask is.
///
/// With root_squash, root is not in the volume's group, so a later `chmod` would clear the inherited setgid bit.
fn create_dir(parent: &Dir, name: &Path, mode: u32) -> io::Result<Dir> {
    let path = parent.at(name)?;
    let create = || {
        // The umask is shared by all threads but those that leave.
        if unshare(CloneFlags::CLONE_FS).is_ok() {
            umask(Mode::empty());
        }
        fs::DirBuilder::new().mode(mode & 0o7777).create(&path)
    };

    std::thread::scope(|threads| {
        let thread = std::thread::Builder::new().spawn_scoped(threads, create)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    parent.enter(name)
}

fn leaves(sub_path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("subPath {sub_path:?} leaves its volume"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn found(root: &Path, sub_path: &str) -> io::Result<PathBuf> {
        let pinned = find_or_make(&root.canonicalize()?, Path::new(sub_path))?;
        fs::read_link(pinned.path())
    }

    #[test]
    fn missing_directories_are_made_and_links_stay_inside() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o3770)).unwrap();
        assert_eq!(found(&root, "a/b").unwrap(), root.join("a/b"));
        assert_eq!(fs::metadata(root.join("a")).unwrap().mode() & 0o7777, 0o3770);
        assert_eq!(found(&root, "./new/").unwrap(), root.join("new"));
        symlink("a", root.join("inner")).unwrap();
        assert_eq!(found(&root, "inner/c").unwrap(), root.join("a/c"));
        fs::write(root.join("a/file"), "").unwrap();
        assert_eq!(found(&root, "inner/file").unwrap(), root.join("a/file"));
        assert!(found(&root, "a/file/x").is_err());
    }

    #[test]
    fn nothing_outside_the_volume_is_reached_or_made() {
        let outside = tempfile::tempdir().unwrap();
        let dir = tempfile::tempdir().unwrap();
        symlink(outside.path(), dir.path().join("out")).unwrap();
        symlink(outside.path().join("new"), dir.path().join("dangling")).unwrap();
        for sub_path in ["out", "out/x", "dangling", "dangling/x", "../x", "/etc"] {
            assert!(found(dir.path(), sub_path).is_err(), "{sub_path}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        fs::write(outside.path().join("file"), "").unwrap();
        assert!(open_file(dir.path(), "out/file").is_err() && open_file(dir.path(), "/etc/passwd").is_err());
        fs::write(dir.path().join("file"), "").unwrap();
        symlink("file", dir.path().join("same")).unwrap();
        open_file(dir.path(), "same").unwrap();
    }

    #[test]
    fn a_new_directory_keeps_the_setgid_bit_although_root_is_squashed() {
        use nix::unistd::{Gid, Uid, setfsgid, setfsuid};

        let dir = tempfile::tempdir().unwrap();
        // Both changes need root. For others, the test shows that the umask does not count.
        let _ = std::os::unix::fs::chown(dir.path(), None, Some(4711));
        fs::set_permissions(dir.path(), Permissions::from_mode(0o2777)).unwrap();
        let squashed = || {
            setfsgid(Gid::from_raw(65534));
            setfsuid(Uid::from_raw(65534));
            found(dir.path(), "a/b").unwrap();
            create_dir(&Dir::open(dir.path()).unwrap(), "c".as_ref(), 0o2777).unwrap();
        };
        std::thread::scope(|threads| threads.spawn(squashed).join().unwrap());

        let modes = ["a", "a/b", "c"].map(|path| fs::metadata(dir.path().join(path)).unwrap().mode() & 0o7777);
        assert_eq!(modes, [0o2777; 3]);
    }
}
