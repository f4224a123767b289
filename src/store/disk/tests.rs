//! The database on disk: incremental updates, rebuilds and refused databases.

use std::fs;
use std::path::Path;

use super::*;
use crate::base::rand::SystemRand;
use crate::base::seal::NoSeal;
use crate::object::{Key, Object, Revision};
use crate::store::files::SystemDisk;
use crate::store::snapshot;
use crate::store::state::Position;

const BLOCK_BYTES: usize = 4_096;

struct Rig {
    dir: tempfile::TempDir,
    database: StateDatabase,
    base: SnapshotState,
}

impl Rig {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let database = open(dir.path());
        Self { dir, database, base: SnapshotState::default() }
    }

    /// Writes objects of random letters at the next revision.
    fn put(&mut self, names: impl IntoIterator<Item = usize>, len: usize) {
        let revision = Revision(self.base.state.revision.0 + 1);
        let rand = SystemRand::seeded(revision.0);
        for name in names {
            let mut bytes = vec![0; len];
            rand.fill(&mut bytes);
            self.base.state.put(Object::with_revision_at(key(name), revision, bytes.into(), 0));
        }
        self.base.state.revision = revision;
    }

    fn update(&mut self) {
        self.base.state.position = Position { index: self.base.state.position.index + 10, term: 3 };
        let summary = snapshot::save(&*SystemDisk::shared(), self.dir.path(), &self.base, &NoSeal).unwrap();
        self.database.update(&self.base, &summary, &NoSeal, false, &Damages::default()).unwrap();
    }

    /// Reopens the database and compares it with the expected state.
    fn check(&self) {
        let loaded = open(self.dir.path()).load(&NoSeal::shared(), 0).unwrap().expect("a database");
        assert!(is_same(&loaded, &self.base));
    }

    fn blocks(&self) -> Vec<String> {
        let contents = self.database.contents();
        contents.as_ref().expect("known contents").shown()
    }
}

fn open(dir: &Path) -> StateDatabase {
    StateDatabase::new(dir.join("checkpoint"), SystemDisk::shared(), BLOCK_BYTES)
}

fn key(name: usize) -> Key {
    Key::of("pods", "a", &format!("web-{name:05}"))
}

fn is_same(one: &SnapshotState, other: &SnapshotState) -> bool {
    let objects = |of: &SnapshotState| -> Vec<_> {
        of.state.objects.values().map(|it| (it.key().clone(), it.revision(), it.bytes().clone())).collect()
    };
    let numbers = |of: &SnapshotState| (of.state.revision, of.state.position, of.state.reserved);
    numbers(one) == numbers(other) && objects(one) == objects(other)
}

#[test]
fn an_update_writes_only_blocks_that_changed() {
    let mut rig = Rig::new();
    rig.put(0..2_000, 200);
    rig.update();
    rig.check();
    let before = rig.blocks();
    rig.put([7, 8, 1_400], 300);
    rig.base.state.remove(&key(900));
    rig.update();
    rig.check();
    let after = rig.blocks();
    let changed = after.iter().filter(|block| !before.contains(block)).count();
    assert!((1..=5).contains(&changed) && before.len() > 50, "{changed} of {} blocks", before.len());
}

#[test]
fn objects_of_any_size_survive_many_updates() {
    let mut rig = Rig::new();
    rig.update();
    rig.check();
    for round in 0..12usize {
        rig.put((0..400).skip(round).step_by(17 + round), 10 + 900 * round);
        rig.put([round], if round % 3 == 0 { 1_500_000 } else { 0 });
        (0..400).skip(round).step_by(29).for_each(|name| drop(rig.base.state.remove(&key(name))));
        rig.update();
        rig.check();
    }
    let (taken, live) = (disk_usage(&rig.dir.path().join("checkpoint")), rig.base.state.object_bytes());
    assert!(taken < 4 * live + 2 * UNUSED_BYTES_MAX, "{taken} bytes for {live}");
    assert!(
        !rig.dir.path().join("checkpoint/state/blobs").read_dir().unwrap().any(|_| true),
        "sled never reclaims these"
    );
}

#[test]
fn full_rewrites_leave_no_garbage() {
    let mut rig = Rig::new();
    for _ in 0..5 {
        rig.put(0..3_000, 1_000);
        rig.update();
    }
    rig.check();
    let (taken, live) = (disk_usage(&rig.dir.path().join("checkpoint")), rig.base.state.object_bytes());
    assert!(taken < live * 13 / 10 + (1 << 20), "{taken} bytes for {live}");
}

#[test]
fn an_older_database_is_not_used() {
    let mut rig = Rig::new();
    rig.put(0..10, 100);
    rig.update();
    let database = open(rig.dir.path());
    assert!(database.load(&NoSeal::shared(), 11).unwrap().is_none());
    assert!(database.load(&NoSeal::shared(), 10).unwrap().is_some());
}

#[test]
fn opening_changes_no_file() {
    let mut rig = Rig::new();
    rig.put(0..3_000, 500);
    rig.update();
    rig.put(0..100, 500);
    rig.update();
    let state = rig.dir.path().join("checkpoint/state");
    let files = || -> Vec<_> {
        let mut paths: Vec<_> = fs::read_dir(&state).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths.into_iter().filter(|path| path.is_file()).map(|path| (fs::read(&path).unwrap(), path)).collect()
    };
    let before = files();
    rig.check();
    assert!(before == files(), "a power cut after a start could leave a torn database");
}

/// Corruption never yields wrong data or ends the process.
#[test]
fn a_corrupted_database_never_returns_wrong_data() {
    let mut rig = Rig::new();
    rig.put(0..300, 700);
    rig.update();
    rig.put(0..20, 700);
    rig.update();
    let state = rig.dir.path().join("checkpoint/state");
    let names: Vec<_> =
        fs::read_dir(&state).unwrap().map(|entry| entry.unwrap().path()).filter(|it| it.is_file()).collect();
    let originals: Vec<_> = names.iter().map(|path| fs::read(path).unwrap()).collect();
    let rand = SystemRand::seeded(5);
    let below = |limit: usize| (rand.next_u64() % limit as u64) as usize;
    let mut refused = 0;
    for round in 0..60 {
        let at = below(names.len());
        let mut bytes = originals[at].clone();
        let place = below(bytes.len());
        match round % 3 {
            0 => bytes[place] ^= 1 << below(8),
            1 => bytes.truncate(place),
            _ => {
                let end = bytes.len().min(place + 5_000);
                bytes[place..end].fill(0);
            }
        }
        fs::write(&names[at], bytes).unwrap();
        match open(rig.dir.path()).load(&NoSeal::shared(), 0) {
            Ok(loaded) => assert!(loaded.is_some_and(|loaded| is_same(&loaded, &rig.base)), "round {round}"),
            Err(DatabaseError::Corrupted { .. }) => refused += 1,
            Err(other) => panic!("round {round}: {other:?}"),
        }
        fs::remove_dir_all(&state).unwrap();
        fs::create_dir_all(state.join("blobs")).unwrap();
        names.iter().zip(&originals).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    }
    assert!(refused > 10, "{refused} of 60 corruptions were noticed");
    rig.check();
}
