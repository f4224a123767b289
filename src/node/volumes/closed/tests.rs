//! Parents with and without the files of others, judged by their modes.

use std::sync::Arc;

use super::*;
use crate::provision;
use crate::volume_dir::parent_of;
use skiff_object::local_volume::{Action, LocalVolume};

/// A directory that every user may enter.
struct Disk(tempfile::TempDir);

impl Disk {
    /// `entries` are directories with a file.
    fn with(entries: &[&str]) -> Self {
        let disk = Self(tempfile::tempdir_in("/tmp").unwrap());
        fs::create_dir(disk.at("")).unwrap();
        for dir in [disk.0.path(), &disk.at("")] {
            fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();
        }
        for entry in entries {
            fs::create_dir_all(disk.at(entry)).unwrap();
            fs::write(disk.at(entry).join("file"), entry).unwrap();
        }
        disk
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join("disk").join(name)
    }

    fn is_closed(&self, name: &str) -> bool {
        is_closed(&Dir::open(&self.at(name).canonicalize().unwrap()).unwrap()).unwrap()
    }

    fn ask(&self, action: Action, name: &str) {
        let request = LocalVolume::new(action, self.at(&format!("./{name}")).display().to_string());
        provision::execute(&request, &self.0.path().join("state"), &Arc::default()).unwrap();
    }

    fn sweep(&self, name: &str) {
        for entry in sweep::to_settle(&self.at(name)).unwrap() {
            sweep::settle(&parent_of(&self.at(name)).unwrap(), &entry).unwrap();
        }
        assert_eq!(sweep::to_settle(&self.at(name)).unwrap(), Vec::<PathBuf>::new());
    }
}

#[test]
fn a_disk_with_nothing_but_volumes_is_closed_and_one_without_any_is_left_alone() {
    for (entries, is_closed) in [(&["pvc-1_shop_db", "lost+found"][..], true), (&["lost+found"], false)] {
        let disk = Disk::with(entries);
        disk.sweep("absent");
        assert_eq!(disk.is_closed(""), is_closed);
        assert!(!disk.at(PRIVATE).exists());
    }
}

#[test]
fn beside_other_files_only_the_volumes_are_closed_and_keep_their_paths() {
    let own = ["pvc-1_shop_db", ".deleted-1-2", "by-pattern"];
    let foreign = ["photos", "pvc-of-another-provisioner"];
    let disk = Disk::with(&[&own[..], &foreign].concat());
    disk.sweep("by-pattern");
    disk.ask(Action::Create, "team/new");

    assert!(disk.is_closed("team/new") && !foreign.iter().any(|name| disk.is_closed(name)));
    for name in own {
        assert!(disk.is_closed(name));
        assert_eq!(fs::read_to_string(disk.at(name).join("file")).unwrap(), name);
    }
}

#[test]
fn a_hidden_volume_is_erased_with_its_link() {
    let disk = Disk::with(&["photos", "pvc-1_shop_db"]);
    disk.sweep("absent");
    disk.ask(Action::Create, "pvc-1_shop_db/inner");
    disk.ask(Action::Delete, "pvc-1_shop_db/inner");
    disk.ask(Action::Delete, "pvc-1_shop_db");
    assert!(!disk.at("pvc-1_shop_db").is_symlink() && fs::read_dir(disk.at(PRIVATE)).unwrap().count() == 0);
}

#[test]
fn the_links_follow_the_directories() {
    let disk = Disk::with(&["photos", "pvc-1_a_unlinked", "pvc-2_a_removed"]);
    disk.sweep("absent");
    fs::remove_file(disk.at("pvc-1_a_unlinked")).unwrap();
    fs::remove_dir_all(disk.at("pvc-2_a_removed").canonicalize().unwrap()).unwrap();

    disk.sweep("absent");
    assert!(disk.at("pvc-1_a_unlinked/file").exists() && !disk.at("pvc-2_a_removed").is_symlink());
}

#[test]
fn no_volume_goes_where_a_link_in_place_of_the_closed_directory_leads() {
    let disk = Disk::with(&["photos"]);
    symlink("photos", disk.at(PRIVATE)).unwrap();
    assert!(prepare(&Dir::open(&disk.at(".")).unwrap(), None).is_err());
}

#[test]
fn a_directory_follows_a_link_that_root_has_renamed() {
    let disk = Disk::with(&["photos", "pvc-1_a_old", "pvc-2_a_new"]);
    disk.sweep("pvc-");
    for (from, to) in [("pvc-2_a_new", "replaced"), ("pvc-1_a_old", "pvc-2_a_new")] {
        fs::rename(disk.at(from), disk.at(to)).unwrap();
    }
    assert!(renamed::is_renamed(&disk.at("pvc-1_a_old")).unwrap());

    disk.sweep("pvc-");
    let content = |name: &str| fs::read_to_string(disk.at(name).join("file")).unwrap();
    assert_eq!([content("pvc-2_a_new"), content("replaced")], ["pvc-1_a_old", "pvc-2_a_new"]);
    assert!(is_link(&disk.at("pvc-2_a_new")) && !disk.at("pvc-1_a_old").exists());
}

#[test]
fn a_directory_whose_link_was_removed_outlasts_a_link_that_takes_its_name() {
    let disk = Disk::with(&["photos", "pvc-1_a_old", "pvc-2_a_new"]);
    disk.sweep("pvc-");
    fs::rename(disk.at("pvc-1_a_old"), disk.at("pvc-2_a_new")).unwrap();

    disk.sweep("pvc-");
    let content = |dir: PathBuf| fs::read_to_string(dir.join("file")).unwrap();
    let mut entries = fs::read_dir(disk.at("")).unwrap().map(|entry| entry.unwrap().path());
    let aside = entries.find(|path| path.to_string_lossy().contains(".replaced-")).unwrap();
    assert_eq!([content(disk.at("pvc-2_a_new")), content(aside)], ["pvc-1_a_old", "pvc-2_a_new"]);
}
