//! The decisions against a model of two nodes, which is interrupted before each step.

mod admission;
mod execution;
mod survival;

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use super::admit::{Admission, Directory, Obstacle, Route};
use super::execute::has_converged;
use super::failover::missing_move;
use super::request::{HANDLED, Request, final_status};
use super::step::{self, Step, Term, entering, next_step};
use crate::pump::PassSummary;
use skiff_client::Snapshot;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::path_of;
use skiff_controllers::local_path::placement::{Placement, node_of, switch};
use skiff_controllers::testing::{NOW, situation};
use skiff_object::kind::{NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use skiff_object::tree::json;
use skiff_object::{Key, Kind, Object, ObjectRef, Revision, Timestamp, Tree, TreePath};
use skiff_volume_api::backups::{Consistency, FAILOVER, HELD, VOLUME_MOVE, VOLUME_RESTORE};
use skiff_volume_api::relocation::{Backup, Place, Record, Stage, kept_directories, records};

const OLD: &str = "n1:/srv/db";
const OUT_OF_SERVICE: &str = r#"spec.taints=[{"key":"node.kubernetes.io/out-of-service"}]"#;
const USES_DB: &str = r#"spec.volumes=[{"persistentVolumeClaim":{"claimName":"db"}}]"#;

#[derive(Clone)]
struct World {
    objects: BTreeMap<Key, ObjectRef>,
    /// The complete directories, each with the number of the last write in it. The backup has 0.
    directories: BTreeMap<String, u32>,
    last_write: u32,
    has_draft: bool,
    is_fenced: bool,
    /// What a copy lacks.
    omissions: &'static str,
    term: Term,
}

fn node(name: &str, marks: &str) -> String {
    format!("node {name} labels=kubernetes.io/hostname:{name} {marks}\n")
}

fn claim_on_n1(name: &str) -> String {
    let terms = r#"[{"matchExpressions":[{"key":"kubernetes.io/hostname","operator":"In","values":["n1"]}]}]"#;
    format!(
        r#"pvc {name} spec.volumeName={name} annotations=volume.kubernetes.io/selected-node:n1
        pv {name} annotations=pv.kubernetes.io/provisioned-by:rancher.io/local-path spec.storageClassName=c spec.local.path=/srv/{name} spec.claimRef={{"namespace":"default","name":"{name}","uid":"pvc-{name}"}} spec.nodeAffinity.required.nodeSelectorTerms={terms}
        "#
    )
}

fn pod(marks: &str) -> String {
    format!("rs app\npod app-1 owner=app ready {USES_DB} {marks}\n")
}

fn now() -> Timestamp {
    Timestamp::from_secs(NOW)
}

fn new_term() -> Term {
    Term { start_time: Timestamp::UNIX_EPOCH, known: HashSet::new() }
}

impl World {
    fn new(more: &str) -> Self {
        let objects = BTreeMap::new();
        let directories = BTreeMap::from([(OLD.to_owned(), 1)]);
        let mut world = Self {
            objects,
            directories,
            last_write: 1,
            has_draft: false,
            is_fenced: false,
            omissions: "",
            term: new_term(),
        };
        world.apply(&[node("n1", "ready"), node("n2", "ready"), claim_on_n1("db"), pod("node=n1")].concat());
        world.apply(more);
        world
    }

    fn apply(&mut self, text: &str) {
        self.objects.extend(situation(text).into_iter().map(|object| (object.key().clone(), object)));
    }

    fn put(&mut self, key: Key, tree: &Tree) {
        self.objects.insert(key.clone(), Object::new(key, Revision(1), tree.to_string().into()));
    }

    fn edit(&mut self, key: &Key, change: impl FnOnce(&mut Tree)) {
        let mut tree = self.objects[key].tree();
        change(&mut tree);
        self.put(key.clone(), &tree);
    }

    fn ask(&mut self, kind: &Kind, name: &str, spec: Tree) {
        let metadata = json!({"namespace": "default", "name": name, "uid": name, "creationTimestamp": now() - Duration::from_secs(60)});
        self.put(kind.key("default", name), &json!({"metadata": metadata, "spec": spec}));
    }

    fn snap(&self) -> Snapshot {
        Snapshot::of(self.objects.values().cloned(), now())
    }

    fn volume(&self) -> Volume {
        self.snap().find("", "db").unwrap()
    }

    fn record(&self) -> Option<Record> {
        records(self.volume().meta()).unwrap().pop()
    }

    fn current(&self) -> String {
        let volume = self.volume();
        format!("{}:{}", node_of(&self.snap(), &volume), path_of(&volume).unwrap())
    }

    fn begin(&mut self, directory: Directory) -> Result<(), Obstacle> {
        let snap = &self.snap();
        let volume = &self.volume();
        let request = &Request::next_for(snap, volume, &[]).unwrap();
        let admission = Admission { snap, placement: &Placement::read(snap, "/srv").unwrap(), volume, request };

        let source = admission.source()?;
        admission.check_directory(&source, directory)?;
        let target = admission.targets(&source, directory)?.remove(0);
        let backup = (request.mode != super::request::Mode::Live).then(|| Backup {
            name: "b".into(),
            repository: "c/default/db_u".to_owned().try_into().unwrap(),
            snapshot_id: "s".into(),
            start_time: now(),
            bytes: 1,
            consistency: Some(Consistency::Frozen),
        });

        let record = admission.record(Route { source, directory, target, backup }, &self.term)?;
        self.term.known.insert(record.id.clone());
        self.write(&[record]);
        Ok(())
    }

    fn write(&mut self, all: &[Record]) {
        let tree = step::volume_with(&self.snap(), &self.volume(), all);
        self.put(PERSISTENT_VOLUME.key("", "db"), &tree);
    }

    /// A pod writes whenever neither the hold nor its end keeps it from doing so.
    fn write_data(&mut self) {
        let may_run =
            self.volume().meta().annotation(HELD).is_none() || self.objects.contains_key(&POD.key("default", "app-1"));
        let current = self.current();
        if may_run && let Some(data) = self.directories.get_mut(&current) {
            self.last_write += 1;
            *data = self.last_write;
        }
    }

    /// Does what the executor would. Returns `false` if nothing is left to do for now.
    fn step(&mut self) -> bool {
        let Some(record) = self.record() else { return false };
        let source = record.source.to_string();
        let target = record.target.to_string();
        let has_target = self.directories.contains_key(&target);

        let new = match next_step(&self.snap(), &self.volume(), &record, &self.term) {
            Step::Wait(_) | Step::WaitForNode(_) => return false,
            Step::Close => {
                self.write(&[]);
                return true;
            }
            Step::Write(new) => *new,
            Step::Adopt => {
                self.term.known.insert(record.id.clone());
                if has_target {
                    step::adopted_with_directory(&record)
                } else {
                    step::adopted_without_directory(&record, now())
                }
            }
            Step::Mark => {
                self.edit(&record.request, |tree| tree["metadata"]["annotations"][HANDLED] = "true".into());
                record
            }
            Step::Annotate => {
                self.edit(&PERSISTENT_VOLUME_CLAIM.key("default", "db"), |tree| {
                    drop(tree.unset("metadata.annotations"))
                });
                record
            }
            Step::Copy if record.backup.is_some() => {
                self.directories.entry(target).or_insert(0);
                Record { is_filled: true, ..entering(&record, Stage::Copied, now()) }
            }
            Step::Copy | Step::Release => {
                self.has_draft = true;
                entering(&record, Stage::Copied, now())
            }
            Step::Evict(pods) | Step::Delete(pods) => {
                self.objects.retain(|key, _| pods.iter().all(|pod| pod.key() != key));
                record
            }
            Step::Fence => {
                assert!(self.volume().meta().annotation(HELD).is_some());
                self.is_fenced = true;
                entering(&record, Stage::Finishing, now())
            }
            Step::Finish if !record.is_filled && !self.is_fenced => {
                step::given_up(&record, "no fence".into(), &self.term, now())
            }
            Step::Finish => {
                if !record.is_filled {
                    let data = self.directories[&source];
                    self.directories.insert(target, data);
                    self.has_draft = false;
                }
                step::finished(&record, record.bytes, self.omissions.into(), now())
            }
            Step::Unfence => {
                self.is_fenced = false;
                Record { may_be_fenced: false, ..record }
            }
            Step::RetireOld => {
                self.directories.remove(&source);
                self.is_fenced = false;
                Record { is_discarded: true, ..record }
            }
            Step::DiscardNew => {
                self.has_draft = false;
                if !record.keeps_new {
                    self.directories.remove(&target);
                }
                Record { is_discarded: true, ..record }
            }
        };
        self.write(&[new]);
        true
    }

    fn run(&mut self, steps: usize, check: impl Fn(&Self)) {
        for _ in 0..steps {
            self.write_data();
            let has_moved = self.step();
            check(self);
            if !has_moved {
                return;
            }
        }
    }
}

/// More than any relocation takes.
const STEPS: usize = 20;

fn moving(more: &str) -> World {
    let mut world = World::new(more);
    world.ask(&VOLUME_MOVE, "m", json!({"claimName": "db"}));
    world
}

fn refusal(mut world: World, directory: Directory) -> String {
    match world.begin(directory) {
        Err(Obstacle::Refused(why)) => why,
        other => panic!("{other:?}"),
    }
}

fn has_all_writes(world: &World) {
    assert_eq!(world.directories.get(&world.current()), Some(&world.last_write), "{:?}", world.record());
}

#[test]
fn a_move_leaves_one_directory_on_the_other_node() {
    let mut world = moving("");
    world.begin(Directory::Present).unwrap();
    world.run(STEPS, has_all_writes);

    assert!(world.current().starts_with("n2:/srv/db_m"), "{}", world.current());
    assert_eq!(world.directories.len(), 1);
    assert!(world.volume().meta().finalizers.is_empty());
}

#[test]
fn an_interrupted_move_loses_no_write_and_leaves_no_hold_or_draft_and_fences_only_a_stale_copy() {
    let interruptions: [fn(&mut World); 5] = [
        |world| world.term = new_term(),
        |world| drop(world.objects.remove(&VOLUME_MOVE.key("default", "m"))),
        |world| drop(world.objects.remove(&PERSISTENT_VOLUME_CLAIM.key("default", "db"))),
        |world| world.apply(&node("n1", "")),
        |world| world.apply(&node("n2", "")),
    ];
    for interrupt in interruptions {
        for steps in 0..STEPS {
            let mut world = moving("");
            world.begin(Directory::Present).unwrap();
            world.run(steps, has_all_writes);

            interrupt(&mut world);
            world.run(STEPS, has_all_writes);
            assert_eq!(world.volume().meta().annotation(HELD), None);

            world.apply(&[node("n1", "ready"), node("n2", "ready")].concat());
            world.run(STEPS, has_all_writes);
            assert!(world.record().is_none() && !world.has_draft, "after {steps} steps");
            let has_stale_copy = world.current() != OLD && world.directories.contains_key(OLD);
            assert_eq!(world.is_fenced, has_stale_copy, "after {steps} steps");
        }
    }
}

#[test]
fn a_record_that_comes_back_with_a_snapshot_erases_no_newer_data() {
    for kind in [&VOLUME_MOVE, &VOLUME_RESTORE] {
        for is_cancelled in [false, true] {
            for steps in 0..STEPS {
                let mut world = World::new("");
                world.ask(kind, "m", json!({"claimName": "db"}));
                world.begin(Directory::Present).unwrap();
                world.run(steps, |_| ());
                let snapshot = world.objects.clone();

                if is_cancelled {
                    world.objects.remove(&kind.key("default", "m"));
                }
                world.run(STEPS, |_| ());
                world.write_data();

                world.objects = snapshot;
                world.term = new_term();
                assert!((0..STEPS).any(|_| !world.step()));
                assert!(world.directories.values().any(|data| *data == world.last_write), "after {steps} steps");
            }
        }
    }
}

#[test]
fn a_complete_copy_is_used_even_if_the_source_dies() {
    for marks in ["", OUT_OF_SERVICE] {
        let mut world = moving("");
        world.begin(Directory::Present).unwrap();
        assert!((0..STEPS).any(|_| world.step() && world.record().unwrap().stage == Stage::Finished));

        world.apply(&node("n1", marks));
        world.run(STEPS, has_all_writes);
        assert!(world.current().starts_with("n2:"), "{:?}", world.record());
    }
}

#[test]
fn a_budget_is_waited_for_without_a_hold() {
    let mut world = moving("pdb b selector=app:app");
    world.begin(Directory::Present).unwrap();
    world.run(STEPS, |world| assert_eq!(world.volume().meta().annotation(HELD), None));
    assert_eq!(world.record().unwrap().stage, Stage::Copied);
}

#[test]
fn a_move_is_refused_if_its_pods_would_not_run_again() {
    let why = |more: &str| refusal(moving(more), Directory::Present);
    assert!(why(&format!("pod bare node=n1 {USES_DB}")).contains("pod bare has no controller"));
    assert!(why(&pod(r#"node=n1 spec.nodeSelector={"disk":"ssd"}"#)).contains("affinity of pod app-1"));
    assert!(why(&node("n2", r#"ready spec.taints=[{"key":"gpu","effect":"NoSchedule"}]"#)).contains("taint gpu"));
}

#[test]
fn claims_of_one_pod_move_together_or_not_at_all() {
    let both =
        r#"spec.volumes=[{"persistentVolumeClaim":{"claimName":"db"}},{"persistentVolumeClaim":{"claimName":"log"}}]"#;
    let mut world = moving(&[claim_on_n1("log"), pod(&format!("node=n1 {both}"))].concat());
    assert!(refusal(world.clone(), Directory::Present).contains("the claims log,"));

    world.ask(&VOLUME_MOVE, "other", json!({"claimName": "log"}));
    world.begin(Directory::Present).unwrap();
    world.run(STEPS, has_all_writes);
    assert_eq!(world.record().unwrap().stage, Stage::Copied);

    world.objects.remove(&VOLUME_MOVE.key("default", "other"));
    world.run(STEPS, has_all_writes);
    assert_eq!((world.record(), world.current().as_str()), (None, OLD));
}

#[test]
fn a_complete_copy_follows_a_companion_that_has_switched() {
    let interruptions: [fn(&mut World); 5] = [
        |world| world.apply(&node("n2", "")),
        |world| world.apply(&node("n2", OUT_OF_SERVICE)),
        |world| drop(world.objects.remove(&NODE.key("", "n2"))),
        |world| drop(world.objects.remove(&VOLUME_MOVE.key("default", "m"))),
        |world| {
            world.apply(&node("n2", ""));
            world.term = new_term();
        },
    ];
    for interrupt in interruptions {
        for has_switched in [false, true] {
            let mut world = moving(&claim_on_n1("log"));
            world.begin(Directory::Present).unwrap();
            assert!((0..STEPS).any(|_| world.step() && world.record().unwrap().stage == Stage::Finished));
            let record = Record { companions: vec!["log".into()], ..world.record().unwrap() };
            world.write(std::slice::from_ref(&record));

            let snap = world.snap();
            let log: Volume = snap.find("", "log").unwrap();
            if has_switched {
                let target = Place { node: "n2".into(), path: "/srv/new-log".into() };
                world.edit(log.key(), |tree| switch(&snap, &log, tree, &target));
            }
            interrupt(&mut world);
            world.run(STEPS, has_all_writes);

            assert_eq!(world.current().starts_with("n2:"), has_switched, "{:?}", world.record());
            assert_eq!(world.volume().meta().annotation(HELD), None);
            let is_target_ready = super::pods::is_ready(&world.snap(), "n2");
            assert!(is_target_ready || world.directories.contains_key(OLD));
        }
    }
}

#[test]
fn a_copy_that_lacks_something_says_so_and_the_old_directory_is_kept() {
    let mut world = World { omissions: "/null (device file)", ..moving("") };
    world.begin(Directory::Present).unwrap();
    assert!((0..STEPS).any(|_| world.step() && world.record().unwrap().stage == Stage::Switched));

    let message = final_status(&world.record().unwrap(), now()).message;
    assert!(message.ends_with("not copied: /null (device file); the old directory n1:/srv/db is kept"), "{message}");
    world.run(STEPS, |world| assert!(world.directories.contains_key(OLD)));
    assert!(world.record().is_none());
}

#[test]
fn a_copy_of_a_request_that_has_run_is_refused() {
    let mut world = moving("");
    world.edit(&VOLUME_MOVE.key("default", "m"), |tree| tree["metadata"]["annotations"][HANDLED] = "true".into());
    assert!(refusal(world, Directory::Present).contains("already been run"));
}

#[test]
fn a_backup_replaces_only_the_data_of_a_node_that_was_given_up() {
    let mut world = World::new("");
    world.ask(&VOLUME_MOVE, "m", json!({"claimName": "db", "fromBackup": true}));
    assert!(refusal(world.clone(), Directory::Present).contains("is in service"));
    world.apply(&node("n1", ""));
    assert!(refusal(world.clone(), Directory::Present).contains("may still write"));

    world.apply(&node("n1", OUT_OF_SERVICE));
    world.begin(Directory::Lost).unwrap();
    world.run(STEPS, |world| assert!(world.directories.contains_key(OLD)));
    assert!(world.current().starts_with("n2:") && world.record().is_none());
    assert_eq!(kept_directories(world.volume().meta()), [OLD]);
}

#[test]
fn a_restore_of_a_missing_directory_spares_the_pods_that_wait_for_it() {
    let mut world = World::new(&format!("pod app-1 node=n1 phase=Pending {USES_DB}"));
    world.directories.clear();
    world.ask(&VOLUME_RESTORE, "r", json!({"claimName": "db", "onlyIfMissing": true}));
    world.begin(Directory::Missing).unwrap();
    world.run(STEPS, |world| assert!(world.objects.contains_key(&POD.key("default", "app-1"))));
    assert!(world.current().starts_with("n1:/srv/db_r") && world.record().is_none());
}

#[test]
fn a_successor_that_is_bound_by_its_node_name_does_not_delay_the_switch() {
    let mut world = World::new("");
    world.ask(&VOLUME_RESTORE, "r", json!({"claimName": "db"}));
    world.begin(Directory::Present).unwrap();
    assert!((0..STEPS).any(|_| world.step() && !world.objects.contains_key(&POD.key("default", "app-1"))));

    world.apply(&format!("rs app\npod app-2 owner=app node=n1 phase=Pending age=0 {USES_DB}"));
    world.run(STEPS, |world| assert!(world.objects.contains_key(&POD.key("default", "app-2"))));
    assert!(world.current().starts_with("n1:/srv/db_r") && world.record().is_none());
}

#[test]
fn a_class_fails_over_once_and_only_for_the_taint() {
    let wanted = |world: &World| missing_move(&world.snap(), &world.volume(), &[]);
    let mut world = World::new(&format!("storageclass c annotations={FAILOVER}:true"));
    world.objects.remove(&NODE.key("", "n1"));
    assert_eq!(wanted(&world), None);
    world.apply(&node("n1", ""));
    assert_eq!(wanted(&world), None);

    world.apply(&node("n1", OUT_OF_SERVICE));
    let mut failed = wanted(&world).unwrap();
    failed.set("status.phase", "Failed");
    world.put(VOLUME_MOVE.key("default", failed.text("metadata.name")), &failed);
    assert_eq!(wanted(&world), None);
}

#[test]
fn live_passes_end_when_they_stop_shrinking() {
    let pass = |sent_bytes| PassSummary { sent_bytes, duration: Duration::from_secs(5) };
    assert!(!has_converged(None, pass(1000)) && !has_converged(Some(pass(1000)), pass(100)));
    assert!(has_converged(Some(pass(100)), pass(90)) && has_converged(None, pass(0)));
}
