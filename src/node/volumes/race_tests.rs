//! What the kubelet does in a volume stays in it, while a container exchanges a directory with a link.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use rustix::fs::{RenameFlags, renameat_with};

use super::ownership::{self, Owner};
use super::{atomic, subpath};
use crate::disk::size_of;
use skiff_base::beneath::Dir;
use skiff_object::Timestamp;

const ROUNDS: usize = 1000;
const HOST_FILES: usize = 20;

/// Repeats `step` on a volume whose directory `changing` is a link to the host half of the time.
fn check(step: impl Fn(&Path, usize) + Sync) {
    let top = tempfile::tempdir().unwrap();
    let host = top.path().join("host");
    fs::create_dir(&host).unwrap();
    for name in 0..HOST_FILES {
        fs::write(host.join(name.to_string()), "host").unwrap();
    }
    fs::set_permissions(host.join("0"), Permissions::from_mode(0o600)).unwrap();
    let mode = fs::metadata(&host).unwrap().mode();

    let volume = top.path().canonicalize().unwrap().join("volume");
    fs::create_dir_all(volume.join("changing")).unwrap();
    fs::write(volume.join("changing/0"), "own").unwrap();
    let dir = Dir::open(&volume).unwrap();

    std::thread::scope(|scope| {
        let kubelet = scope.spawn(|| (0..ROUNDS).for_each(|round| step(&volume, round)));
        while !kubelet.is_finished() {
            // Either is missing at first, or after a step has removed it.
            if renameat_with(&dir, "changing", &dir, "other", RenameFlags::EXCHANGE).is_err() {
                let _ = fs::create_dir(volume.join("changing"));
                let _ = symlink(&host, volume.join("other"));
            }
        }
    });

    assert_eq!(fs::read_dir(&host).unwrap().count(), HOST_FILES);
    assert_eq!(fs::read_to_string(host.join("0")).unwrap(), "host");
    assert_eq!(fs::metadata(host.join("0")).unwrap().mode() & 0o7777, 0o600);
    assert_eq!(fs::metadata(&host).unwrap().mode(), mode);
}

#[test]
fn a_sub_path_is_neither_a_link_nor_outside() {
    check(|volume, _| {
        for path in ["changing", "changing/0", "changing/new"] {
            let Ok(pinned) = subpath::find_or_make(volume, path.as_ref()) else { continue };
            assert!(!pinned.metadata().unwrap().is_symlink());
            assert!(fs::read_link(pinned.path()).unwrap().starts_with(volume));
        }
    });
}

#[test]
fn an_env_file_is_never_one_of_the_host() {
    check(|volume, _| {
        if let Ok(file) = subpath::open_file(volume, "changing/0") {
            assert_eq!(io::read_to_string(file).unwrap(), "own");
        }
    });
}

#[test]
fn fs_group_succeeds_and_leaves_the_host_alone() {
    check(|volume, _| {
        let owner = Owner { group: fs::metadata(volume).unwrap().gid(), only_on_root_mismatch: false };
        ownership::give(&Dir::open(volume).unwrap(), owner).unwrap();
    });
}

#[test]
fn usage_counts_no_files_of_the_host() {
    check(|volume, _| assert!(size_of(volume).inodes < HOST_FILES as u64));
}

#[test]
fn updates_and_removals_leave_the_host_alone() {
    check(|volume, round| {
        let file = atomic::File { path: "changing/0".into(), content: "new".into(), mode: 0o644, owner_uid: None };
        // They may fail, and are then tried again.
        if round % 10 == 0 {
            let _ = atomic::write(volume, &[file], &[], None, Timestamp::from_secs(round.try_into().unwrap()));
        }
        for name in ["changing", "other"] {
            let _ = Dir::open(volume).unwrap().remove(name);
        }
    });
}
