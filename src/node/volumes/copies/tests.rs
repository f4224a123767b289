//! The tests stand in for the kubelet, and run the steps of each task themselves.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, symlink};

use super::*;
use crate::copy::DEPTH_MAX;
use crate::volume_dir::id_of;
use skiff_object::local_volume::Action;

fn draft_of(path: &Path) -> PathBuf {
    path.with_file_name(format!(".copy-{}", id_of(path)))
}

fn request(source: &Path, path: &Path) -> LocalVolume {
    LocalVolume { source: source.display().to_string(), ..LocalVolume::new(Action::Copy, path.display().to_string()) }
}

/// Repeats the request until it has a result. `kubelet` runs the tasks that it starts.
fn drive(
    copies: &Arc<Copies>,
    request: &LocalVolume,
    kubelet: impl Fn(&Task) -> Result<(), Failure>,
) -> io::Result<Done> {
    let state = tempfile::tempdir()?;
    loop {
        let done = copies.advance(state.path(), request)?;
        if !done.is_in_progress {
            return Ok(done);
        }
        let task = copies.queued.lock().pop().unwrap();
        task.end(kubelet(&task));
    }
}

fn finish(source: &Path, path: &Path) -> io::Result<Done> {
    let kubelet = |task: &Task| task.prepare().and_then(|_| task.finish_frozen()).map_err(Failure::Other);
    drive(&Arc::default(), &request(source, path), kubelet)
}

fn copied(from: &Path) -> io::Result<(tempfile::TempDir, PathBuf)> {
    let root = tempfile::tempdir()?;
    let to = root.path().join("copy");
    finish(from, &to).map(|_| (root, to))
}

#[test]
fn a_copy_starts_over_after_a_crash_and_is_not_made_twice() {
    let dir = tempfile::tempdir().unwrap();
    let [source, path] = ["source", "copy"].map(|name| dir.path().join(name));
    for (dir, file) in [(&source, "data"), (&draft_of(&path), "half")] {
        fs::create_dir(dir).unwrap();
        fs::write(dir.join(file), "monday").unwrap();
    }

    finish(&source, &path).unwrap();
    assert!(!path.join("half").exists() && !draft_of(&path).exists());
    fs::write(source.join("data"), "tuesday").unwrap();
    finish(&source, &path).unwrap();
    assert_eq!(fs::read(path.join("data")).unwrap(), b"monday");
}

#[test]
fn a_missing_source_does_not_yield_an_empty_volume() {
    let dir = tempfile::tempdir().unwrap();
    assert!(finish(&dir.path().join("gone"), &dir.path().join("copy")).is_err());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_copy_without_a_last_pass_gets_no_name() {
    let [source, dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let only_live = |task: &Task| task.prepare().map(drop).map_err(Failure::Other);
    assert!(drive(&Arc::default(), &request(source.path(), &dir.path().join("copy")), only_live).is_err());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_freeze_that_was_too_long_is_not_repeated_until_the_request_changes() {
    let [source, dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let copies = Arc::default();
    let at_rest = request(source.path(), &dir.path().join("copy"));
    let claim = BusyClaim { namespace: "shop".into(), name: "db".into(), freeze_timeout_seconds: 1 };
    let busy = LocalVolume { busy_claim: Some(claim), ..at_rest.clone() };

    let too_slow = |_: &Task| Err(Failure::TooSlow { message: "too slow".into(), since: Instant::now() });
    assert!(drive(&copies, &busy, too_slow).is_err());
    assert_eq!(drive(&copies, &busy, |_| panic!()).unwrap_err().to_string(), "too slow");
    assert!(!drive(&copies, &at_rest, |task| task.finish_at_rest().map_err(Failure::Other)).unwrap().was_frozen);
}

#[test]
fn neither_side_is_removed_while_the_copy_runs() {
    let copies = Copies::default();
    copies.lock().insert("/absent/copy".into(), Job::new(&request("/absent/a".as_ref(), "/absent/copy".as_ref())));
    assert!(!copies.release(Path::new("/absent/a")).unwrap());
    assert!(copies.release(Path::new("/absent/b")).unwrap());

    for _ in 0..2 {
        assert!(!copies.release(Path::new("/absent/copy")).unwrap());
    }
    assert!(!copies.is_awaited(Path::new("/absent/copy")));
}

#[test]
fn links_holes_modes_and_times_are_kept() {
    let from = tempfile::tempdir().unwrap();
    let at = |name: &str| from.path().join(name);
    fs::create_dir(at("dir")).unwrap();
    fs::write(at("dir/file"), "data").unwrap();
    fs::set_permissions(at("dir/file"), Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(at("dir/file"), at("same")).unwrap();
    symlink("/etc", at("outside")).unwrap();
    nix::unistd::mkfifo(&at("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    File::create(at("sparse")).unwrap().write_all_at(b"end", 1 << 36).unwrap();

    let (_root, to) = copied(from.path()).unwrap();
    let meta = |name: &str| fs::symlink_metadata(to.join(name)).unwrap();
    assert_eq!(fs::read(to.join("same")).unwrap(), b"data");
    assert_eq!((meta("same").ino(), meta("same").mode() & 0o7777), (meta("dir/file").ino(), 0o4750));
    assert_eq!(meta("dir").modified().unwrap(), fs::metadata(at("dir")).unwrap().modified().unwrap());
    assert!(meta("outside").is_symlink() && meta("pipe").file_type().is_fifo());

    let mut end = [0; 3];
    File::open(to.join("sparse")).unwrap().read_exact_at(&mut end, 1 << 36).unwrap();
    assert!(&end == b"end" && meta("sparse").blocks() < 1024);
}

#[test]
fn extended_attributes_sockets_and_hard_links_of_links_are_kept() {
    let from = tempfile::tempdir().unwrap();
    let at = |name: &str| from.path().join(name);
    fs::write(at("file"), "data").unwrap();
    for name in ["", "file"] {
        rustix::fs::setxattr(at(name), "user.note", b"precious", rustix::fs::XattrFlags::empty()).unwrap();
    }
    std::os::unix::net::UnixListener::bind(at("socket")).unwrap();
    symlink("absent", at("link")).unwrap();
    fs::hard_link(at("link"), at("same")).unwrap();

    let (_root, to) = copied(from.path()).unwrap();
    for name in ["", "file"] {
        let mut value = [0; 8];
        rustix::fs::getxattr(to.join(name), "user.note", &mut value[..]).unwrap();
        assert_eq!(&value, b"precious");
    }
    let meta = |name: &str| fs::symlink_metadata(to.join(name)).unwrap();
    assert!(meta("socket").file_type().is_socket());
    assert_eq!(meta("link").ino(), meta("same").ino());
}

#[test]
fn a_tree_that_is_too_deep_is_refused() {
    let from = tempfile::tempdir().unwrap();
    fs::create_dir_all(from.path().join("d/".repeat(DEPTH_MAX + 2))).unwrap();
    assert!(copied(from.path()).unwrap_err().to_string().contains("nested"));
}
