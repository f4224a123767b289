//! The judge of a copy is `rsync`.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::process::Command;
use std::sync::Arc;

use rustix::fs::XattrFlags;

use super::*;

const LARGE: usize = 300 << 10;

struct Fixture {
    base: tempfile::TempDir,
    source: Source,
    staging: Staging,
}

impl Fixture {
    fn new(extent: Extent) -> Self {
        let base = tempfile::tempdir().unwrap();
        let volume = base.path().join("volume");
        fs::create_dir(&volume).unwrap();
        let path = volume.to_str().unwrap();

        let draft = Draft::for_backup(path, base.path(), &Arc::default()).unwrap();
        let staging = Staging::new(&draft, Room::of(draft.dir(), base.path()).unwrap(), extent).unwrap();
        Self { source: Source::open(path, &Arc::default()).unwrap(), staging, base }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.base.path().join("volume").join(path)
    }

    fn write(&self, path: &str, bytes: usize, byte: u8) {
        fs::create_dir_all(self.at(path).parent().unwrap()).unwrap();
        fs::write(self.at(path), vec![byte; bytes]).unwrap();
    }

    /// Waits for the next second, and takes all that exists for settled.
    fn settle(&mut self) -> i64 {
        let began = self.staging.now_seconds().unwrap();
        while self.staging.now_seconds().unwrap() == began {
            std::thread::sleep(Duration::from_millis(20));
        }
        self.staging.rules.settled_before = began + 1;
        began + 1
    }

    fn live_pass(&mut self) {
        let pass = Pass::live(&self.source, &self.staging.dir, &self.staging.rules, &|| false).unwrap();
        pass.run(&mut self.staging.tree).unwrap();
    }

    fn finish(&mut self) {
        self.staging.finish(&self.source, &|| false).unwrap();
    }

    fn differences(&self) -> String {
        let copy = fs::read_link(self.staging.dir().handle()).unwrap();
        let mut rsync = Command::new("rsync");
        let output = rsync.args(["-niaHAXc", "--delete", "--modify-window=-1"]).arg(self.at("")).arg(copy).output();
        let output = output.expect("install rsync");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// One random change. Many fail, since they do not fit what is there.
    fn change(&self, random: &mut impl FnMut(u64) -> u64) -> io::Result<()> {
        let mut path =
            || self.at(&["a", "b", "c", "a/a", "a/b", "b/a", "a/a/a"][random(7) as usize].replace('c', "c c"));
        let (first, second) = (path(), path());
        let is_file = fs::symlink_metadata(&first).is_ok_and(|meta| meta.is_file());
        let open = || fs::OpenOptions::new().write(true).open(&first);

        match random(14) {
            0 | 1 => fs::create_dir(&first),
            2 | 3 => fs::File::create_new(&first)?.write_all_at(&[random(255) as u8 + 1; 5000], random(400_000)),
            4 => fs::rename(&first, &second),
            5 => fs::remove_file(&first).or_else(|_| fs::remove_dir_all(&first)),
            6 => symlink("missing/target", &first),
            7 => Ok(nix::unistd::mkfifo(&first, nix::sys::stat::Mode::S_IRWXU)?),
            8 => Ok(rustix::fs::lsetxattr(&first, "user.a", &[random(256) as u8], XattrFlags::empty())?),
            9 => Ok(rustix::fs::lremovexattr(&first, "user.a")?),
            10 if is_file => fs::hard_link(&first, &second),
            11 if is_file => {
                // Nothing but the ctime shows this one.
                let modified = first.metadata()?.modified()?;
                open()?.write_all_at(&[random(256) as u8], 0)?;
                open()?.set_modified(modified)
            }
            12 if is_file => open()?.set_len(random(2) * 9).and_then(|()| open()?.set_len(random(400_000))),
            _ => fs::set_permissions(&first, fs::Permissions::from_mode(0o700 | random(0o10000) as u32)),
        }
    }
}

#[test]
fn the_frozen_pass_makes_the_copy_equal_after_any_changes() {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = move |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    let mut fixtures: Vec<Fixture> = (0..20).map(|_| Fixture::new(Extent::WHOLE)).collect();
    let mut change = |fixture: &Fixture, count: usize| (0..count).for_each(|_| drop(fixture.change(&mut random)));

    fixtures.iter().for_each(|fixture| change(fixture, 60));
    let settled_before = fixtures[0].settle();
    for (number, fixture) in fixtures.iter_mut().enumerate() {
        fixture.staging.rules.settled_before = settled_before;
        for _ in 0..3 {
            fixture.live_pass();
            change(fixture, 2 * number);
        }
        fixture.finish();
        assert_eq!(fixture.differences(), "", "tree {number}");
    }
}

#[test]
fn old_files_are_shared_until_they_change() {
    let mut fixture = Fixture::new(Extent::WHOLE);
    for path in ["archive/2020/a", "db/old", "db/late", "db/linked"] {
        fixture.write(path, LARGE, 1);
    }
    fixture.write("db/small", 10, 1);
    fs::hard_link(fixture.at("db/linked"), fixture.at("archive/linked")).unwrap();
    fixture.staging.rules.copied_from = fixture.settle();

    fixture.write("db/log", LARGE, 2);
    fixture.live_pass();
    fixture.write("db/late", LARGE, 3);
    fixture.finish();

    let mut shared = Vec::from_iter(fixture.staging.shared().into_iter().map(|(path, _)| path));
    shared.sort();
    assert_eq!(shared, ["archive", "db/linked", "db/old"].map(PathBuf::from));
    let differences = fixture.differences();
    assert!(!["late", "log", "small"].iter().any(|name| differences.contains(name)), "{differences}");

    fixture.write("db/log", 1, 4);
    fixture.write("db/new", 1, 4);
    assert!(fixture.staging.is_intact(&fixture.source).unwrap());
    fixture.write("archive/2020/a", LARGE, 5);
    assert!(!fixture.staging.is_intact(&fixture.source).unwrap());
}

#[test]
fn a_copy_stops_at_the_end_of_its_room() {
    let mut fixture = Fixture::new(Extent::WHOLE);
    fixture.write("file", LARGE, 1);
    let Purpose::Backup(room) = &mut fixture.staging.rules.purpose else { panic!() };
    room.size.inodes = 0;

    let error = fixture.staging.finish(&fixture.source, &|| false).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

#[test]
fn a_file_that_is_replaced_during_its_copy_is_left_to_the_frozen_pass() {
    let replacements: [fn(PathBuf) -> io::Result<()>; 3] =
        [|_| Ok(()), fs::create_dir, |path| symlink("/etc/passwd", path)];
    for (replace, is_live) in replacements.into_iter().flat_map(|replace| [(replace, true), (replace, false)]) {
        let mut fixture = Fixture::new(Extent::WHOLE);
        fixture.write("file", 10, 1);
        let file = fixture.at("file");
        // A pass asks this between reading an entry's metadata and opening it.
        let is_cancelled = || {
            if file.symlink_metadata().is_ok_and(|meta| meta.is_file()) {
                fs::remove_file(&file).and_then(|()| replace(file.clone())).unwrap();
            }
            false
        };

        let Fixture { source, staging, .. } = &mut fixture;
        let begin = if is_live { Pass::live } else { Pass::frozen };
        let passed = begin(source, &staging.dir, &staging.rules, &is_cancelled).unwrap().run(&mut staging.tree);
        assert_eq!(passed.is_ok(), is_live, "{:?}", passed.err());

        if is_live {
            assert_eq!(fs::read_dir(fixture.staging.dir().handle()).unwrap().count(), 0);
            fixture.finish();
            assert_eq!(fixture.differences(), "");
        }
    }
}
