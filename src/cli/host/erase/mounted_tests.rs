//! What stays of a data directory with real mounts, and what the user is told about it.

use std::os::unix::fs::symlink;

use expect_test::expect;

use super::tests::{create, files_in};
use super::*;
use skiff_base::test_mounts::{mount, tmpfs, with_own_mounts};

#[test]
fn a_tree_loses_nothing_that_is_mounted_in_it() {
    let said = with_own_mounts(|root| {
        tmpfs(&root.join("run/pod/share"), "size=1m");
        create(root, "run/pod/share/photo run/pod/log run/socket other");
        remove_tree(&root.join("run")).unwrap();
        assert_eq!(files_in(root), "other run/pod/share/photo");
    });
    assert_eq!(said, "[skiff] kept ROOT/run/pod/share: a file system is mounted there\n");
}

#[test]
fn a_directory_that_cannot_be_removed_is_an_error() {
    with_own_mounts(|root| {
        tmpfs(root, "size=1m");
        fs::create_dir(root.join("empty")).unwrap();
        mount(&["--options", "remount,ro"], root);
        assert!(remove_tree(&root.join("empty")).is_err());
    });
}

#[test]
fn a_data_directory_that_is_a_disk_is_emptied_silently() {
    let said = with_own_mounts(|root| {
        tmpfs(&root.join("data"), "size=1m");
        create(root, "data/process.lock data/server/db/member data/storage/pvc-01234567-89ab-c/a");
        data_dir(&root.join("data"), None).unwrap();
        assert_eq!(files_in(root), "");
    });
    assert_eq!(said, "");
}

#[test]
fn a_disk_for_the_volumes_keeps_them() {
    let said = with_own_mounts(|root| {
        tmpfs(&root.join("storage"), "size=1m");
        create(root, "process.lock server/db/member server/notes storage/pvc-01234567-89ab-c/a");
        data_dir(root, None).unwrap();
        assert_eq!(files_in(root), "server/notes storage/pvc-01234567-89ab-c/a");
    });
    expect![[r#"
        [skiff] kept ROOT/storage: a file system is mounted there
        [skiff] kept ROOT: what is left there may not be skiff's
    "#]]
    .assert_eq(&said);
}

#[test]
fn the_volumes_stay_for_another_agent_of_the_machine() {
    let said = with_own_mounts(|root| {
        create(root, "process.lock server/db/member storage/pvc-01234567-89ab-c/a");
        data_dir(root, Some("skiff-agent")).unwrap();
        assert_eq!(files_in(root), "storage/pvc-01234567-89ab-c/a");
    });
    assert!(said.starts_with("[skiff] kept ROOT/storage: the volumes of the service skiff-agent may be"), "{said}");
}

#[test]
fn what_stays_behind_a_link_is_named() {
    let said = with_own_mounts(|root| {
        create(root, "data/process.lock keys/db/member keys/mine node/node-password disk/pvc-01234567-89ab-c/a");
        for (link, target) in [("data/server", "keys"), ("data/agent", "node"), ("data/storage", "disk")] {
            symlink(root.join(target), root.join(link)).unwrap();
        }
        data_dir(&root.join("data"), None).unwrap();
        assert_eq!(files_in(root), "data/agent data/server data/storage disk/pvc-01234567-89ab-c/a keys/mine");
    });
    expect![[r#"
        [skiff] kept ROOT/keys: what is left there may not be skiff's
        [skiff] kept ROOT/data: what is left there may not be skiff's
    "#]]
    .assert_eq(&said);
}
