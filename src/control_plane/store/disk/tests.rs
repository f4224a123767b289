//! The database on disk: incremental updates, rebuilds and refused databases.

use std::fs;
use std::path::Path;

use super::*;
use crate::files::SystemDisk;
use crate::snapshot;
use crate::state::Position;
use skiff_base::rand::SystemRand;
use skiff_base::seal::NoSeal;
use skiff_object::{Key, Object, Revision};

const BLOCK_BYTES: usize = 4_096;

struct TestDatabase {
    dir: tempfile::TempDir,
    database: StateDatabase,
    base: SnapshotState,
}

impl TestDatabase {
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
        of.state.objects.values().map(|it| (it.key().clone(), it.revision(), it.bytes())).collect()
    };
    let numbers = |of: &SnapshotState| (of.state.revision, of.state.position, of.state.reserved);
    numbers(one) == numbers(other) && objects(one) == objects(other)
}

#[test]
fn an_update_writes_only_blocks_that_changed() {
    let mut fixture = TestDatabase::new();
    fixture.put(0..2_000, 200);
    fixture.update();
    fixture.check();
    let before = fixture.blocks();
    fixture.put([7, 8, 1_400], 300);
    fixture.base.state.remove(&key(900));
    fixture.update();
    fixture.check();
    let after = fixture.blocks();
    let changed = after.iter().filter(|block| !before.contains(block)).count();
    assert!((1..=5).contains(&changed) && before.len() > 50, "{changed} of {} blocks", before.len());
}

#[test]
fn objects_of_any_size_survive_many_updates() {
    let mut fixture = TestDatabase::new();
    fixture.update();
    fixture.check();
    for round in 0..12usize {
        fixture.put((0..400).skip(round).step_by(17 + round), 10 + 900 * round);
        fixture.put([round], if round % 3 == 0 { 1_500_000 } else { 0 });
        (0..400).skip(round).step_by(29).for_each(|name| drop(fixture.base.state.remove(&key(name))));
        fixture.update();
        fixture.check();
    }
    let (taken, live) = (disk_usage(&fixture.dir.path().join("checkpoint")), fixture.base.state.object_bytes());
    assert!(taken < 4 * live + 2 * UNUSED_BYTES_MAX, "{taken} bytes for {live}");
    assert!(
        !fixture.dir.path().join("checkpoint/state/blobs").read_dir().unwrap().any(|_| true),
        "sled never reclaims these"
    );
}

#[test]
fn full_rewrites_leave_no_garbage() {
    let mut fixture = TestDatabase::new();
    for _ in 0..5 {
        fixture.put(0..3_000, 1_000);
        fixture.update();
    }
    fixture.check();
    let (taken, live) = (disk_usage(&fixture.dir.path().join("checkpoint")), fixture.base.state.object_bytes());
    assert!(taken < live * 13 / 10 + (1 << 20), "{taken} bytes for {live}");
}

#[test]
fn an_older_database_is_not_used() {
    let mut fixture = TestDatabase::new();
    fixture.put(0..10, 100);
    fixture.update();
    let database = open(fixture.dir.path());
    assert!(database.load(&NoSeal::shared(), 11).unwrap().is_none());
    assert!(database.load(&NoSeal::shared(), 10).unwrap().is_some());
}

#[test]
fn opening_changes_no_file() {
    let mut fixture = TestDatabase::new();
    fixture.put(0..3_000, 500);
    fixture.update();
    fixture.put(0..100, 500);
    fixture.update();
    let state = fixture.dir.path().join("checkpoint/state");
    let files = || -> Vec<_> {
        let mut paths: Vec<_> = fs::read_dir(&state).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths.into_iter().filter(|path| path.is_file()).map(|path| (fs::read(&path).unwrap(), path)).collect()
    };
    let before = files();
    fixture.check();
    assert!(before == files(), "a power cut after a start could leave a torn database");
}

/// Corruption never yields wrong data or ends the process.
#[test]
fn a_corrupted_database_never_returns_wrong_data() {
    let mut fixture = TestDatabase::new();
    fixture.put(0..300, 700);
    fixture.update();
    fixture.put(0..20, 700);
    fixture.update();
    let state = fixture.dir.path().join("checkpoint/state");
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
        match open(fixture.dir.path()).load(&NoSeal::shared(), 0) {
            Ok(loaded) => assert!(loaded.is_some_and(|loaded| is_same(&loaded, &fixture.base)), "round {round}"),
            Err(DatabaseError::Corrupted { .. }) => refused += 1,
            Err(other) => panic!("round {round}: {other:?}"),
        }
        fs::remove_dir_all(&state).unwrap();
        fs::create_dir_all(state.join("blobs")).unwrap();
        names.iter().zip(&originals).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    }
    assert!(refused > 10, "{refused} of 60 corruptions were noticed");
    fixture.check();
}
