//! Old directories on small disks of their own, which the tests fill.

use super::*;
use skiff_base::test_mounts::{mount, tmpfs, with_own_mounts};

const KIB: usize = 1 << 10;

/// A disk of 1000 KiB and 100 inodes.
struct Site {
    state: PathBuf,
    disk: PathBuf,
}

impl Site {
    fn new(root: &Path, name: &str) -> Self {
        let disk = root.join(name);
        tmpfs(&disk, "size=1000k,nr_inodes=100");
        Self { state: root.join("state"), disk }
    }

    fn volume(&self, name: &str, kib: usize) -> PathBuf {
        let path = self.disk.join(name);
        fs::create_dir(&path).unwrap();
        fs::write(path.join("data"), vec![1; kib * KIB]).unwrap();
        path
    }

    fn retired(&self, name: &str, kib: usize) -> PathBuf {
        let path = self.volume(name, kib);
        retire(&self.state, &path, name, &Replacement::default()).unwrap();
        // Birth times order the directories, and have the kernel's ticks.
        count(&self.state, COUNT_PERIOD).unwrap();
        path
    }

    fn listed(&self, near: &Path) -> Vec<String> {
        list(&self.state, near).unwrap().into_iter().map(|old| old.volume).collect()
    }
}

#[test]
fn a_repeated_retirement_does_not_begin_the_day_again_but_that_of_a_new_directory_does() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        let path = site.retired("a", 100);
        let seconds_left = || list(&site.state, Path::new("")).unwrap()[0].seconds_left;
        count(&site.state, Duration::from_secs(3600)).unwrap();

        retire(&site.state, &path, "a", &Replacement::default()).unwrap();
        assert_eq!(seconds_left(), 23 * 3600);

        let before = identify(&path).unwrap().unwrap();
        fs::rename(&path, site.disk.join("saved")).unwrap();
        assert_eq!(identify(&path).unwrap(), None);
        assert_eq!(identify(&site.disk.join("saved")).unwrap(), Some(before.clone()));
        assert_eq!(site.listed(Path::new("")), [""; 0]);

        site.retired("a", 100);
        assert_ne!(identify(&path).unwrap(), Some(before));
        assert_eq!(seconds_left(), 24 * 3600);
    });
}

#[test]
fn a_directory_with_a_mount_is_neither_retired_nor_erased() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        let path = site.retired("a", 100);
        tmpfs(&path.join("share"), "size=1m");

        assert!(retire(&site.state, &path, "a", &Replacement::default()).is_err());
        assert!(erase_oldest_beside(&site.state, &site.disk).is_err());
        assert!(path.join("data").exists());
    });
}

#[test]
fn a_release_erases_only_its_own_directory_and_only_from_nine_tenths_of_the_disk() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        let [older, newer] = ["a", "b"].map(|name| site.retired(name, 100));
        site.volume("live", 680);
        release(&site.state, &newer).unwrap();
        assert!(newer.exists());

        site.volume("more", 20);
        release(&site.state, &newer).unwrap();
        assert!(older.exists() && !newer.exists());
    });
}

#[test]
fn a_release_on_the_nodes_disk_waits_for_restic_instead_of_stopping_it() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        let site = Site { state: site.disk.join("state"), ..site };
        let old = site.retired("a", 100);
        site.volume("live", 820);

        let restic = room::Chore::begin(Kind::Restic, &site.state);
        release(&site.state, &old).unwrap();
        assert!(old.exists() && restic.shortage().is_none());

        drop(restic);
        release(&site.state, &old).unwrap();
        assert!(!old.exists());
    });
}

#[test]
fn a_disk_is_short_of_inodes_too() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        let path = site.retired("a", 4);
        for number in 0.. {
            let inodes_free = Disk::of(&site.disk).unwrap().inodes_free;
            release(&site.state, &path).unwrap();
            assert_eq!(path.exists(), inodes_free > 10);
            if !path.exists() {
                break;
            }
            fs::write(site.disk.join(number.to_string()), "").unwrap();
        }
    });
}

#[test]
fn without_a_record_only_a_full_disk_loses_the_directory() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        tmpfs(&site.state, "size=4k");
        fs::write(site.state.join("filler"), [1; 4 * KIB]).unwrap();
        let path = site.volume("a", 100);

        assert!(retire(&site.state, &path, "a", &Replacement::default()).is_err());
        assert!(path.exists());

        site.volume("live", 850);
        retire(&site.state, &path, "a", &Replacement::default()).unwrap();
        assert!(!path.exists());
    });
}

#[test]
fn room_is_made_from_the_oldest_directories_of_that_disk_and_only_if_they_are_enough() {
    with_own_mounts(|root| {
        let other = Site::new(root, "other");
        let site = Site::new(root, "disk");
        other.retired("elsewhere", 400);
        for name in ["a", "b", "c"] {
            site.retired(name, 200);
        }
        assert_eq!(site.listed(&site.disk.join("new/volume")), ["a", "b", "c"]);

        // 400 KiB are free, and 50 have to stay so.
        let draft = Dir::open(&site.disk).unwrap();
        let room_for = |kib: usize| make_room(&site.state, &draft, (kib * KIB) as u64).is_ok();
        assert!(room_for(350) && !room_for(951));
        assert_eq!(site.listed(Path::new("")), ["elsewhere", "a", "b", "c"]);

        assert!(room_for(550));
        assert_eq!(site.listed(Path::new("")), ["elsewhere", "b", "c"]);
        assert!(room_for(950));
        assert_eq!(site.listed(Path::new("")), ["elsewhere"]);
    });
}

#[test]
fn an_eviction_for_space_erases_one_directory_at_a_time() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        let [older, newer] = ["a", "b"].map(|name| site.retired(name, 100));
        assert!(erase_oldest_beside(&site.state, &site.disk).unwrap());
        assert!(!older.exists() && newer.exists());
    });
}

#[test]
fn a_directory_that_was_retired_just_now_goes_last_although_it_was_made_first() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        let made_first = site.volume("a", 4);
        site.retired("b", 4);
        retire(&site.state, &made_first, "a", &Replacement::default()).unwrap();
        assert_eq!(site.listed(Path::new("")), ["b", "a"]);
    });
}

#[test]
fn file_systems_of_one_block_device_are_one_disk() {
    with_own_mounts(|root| {
        // Like subvolumes of Btrfs, these have one source and several device numbers.
        for (source, name) in [("/dev/one", "a"), ("/dev/one", "b"), ("/dev/two", "c")] {
            mount(&["--types", "tmpfs", source], &root.join(name));
        }
        assert!(shares_disk(&root.join("a"), &root.join("b")));
        assert!(!shares_disk(&root.join("a"), &root.join("c")));
    });
}

#[test]
fn the_record_goes_with_its_directory_but_not_with_its_disk() {
    with_own_mounts(|root| {
        let site = Site::new(root, "disk");
        fs::create_dir(site.disk.join("base")).unwrap();
        site.retired("base/absent", 4);
        fs::remove_dir_all(site.retired("removed", 4)).unwrap();

        tmpfs(&site.disk, "size=1m");
        count(&site.state, COUNT_PERIOD).unwrap();
        let left: Vec<String> = records(&site.state).unwrap().into_iter().map(|it| it.directory.volume).collect();
        assert_eq!(left, ["base/absent"]);
    });
}
