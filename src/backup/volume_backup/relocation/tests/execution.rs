//! What single steps ask of the nodes, and what they record.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::super::{Next, Relocator, StepError};
use super::*;
use crate::Kubelets;
use crate::testing::Objects;
use skiff_object::local_volume::{self, Done, LocalVolume};
use skiff_object::{Reason, Status};
use skiff_volume_api::mirror::{self as wire, DirectoryState, Inspect};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Silent,
    Refusing,
    /// It cannot erase a directory or change its limit.
    ReadOnly,
    /// It is copying the directory, and erases it only afterwards.
    Copying,
}

struct Nodes {
    directories: Vec<String>,
    fault: Option<(&'static str, Fault)>,
    /// The requests that have changed a directory, as `Delete NODE:PATH`.
    changes: Mutex<Vec<String>>,
}

/// A leader whose cache has a [`World`].
struct Leader {
    relocator: Relocator,
    api: Arc<Objects>,
    nodes: Arc<Nodes>,
}

impl Nodes {
    fn change(&self, what: &str, node: &str, path: &str) {
        self.changes.lock().push(format!("{what} {}", Place { node: node.into(), path: path.into() }));
    }

    fn change_volume(&self, node: &str, request: &LocalVolume, fault: Option<Fault>) -> Result<Done, Status> {
        match fault {
            Some(Fault::ReadOnly) => return Err(Status::new(Reason::Other(500), "Read-only file system")),
            Some(Fault::Copying) => return Ok(Done { is_in_progress: true, ..Done::default() }),
            _ => (),
        }

        let size = if request.bytes > 0 { format!(" to {}", request.bytes) } else { String::new() };
        self.change(&format!("{:?}{size}", request.action), node, &request.path);
        Ok(Done::default())
    }

    fn inspect(&self, node: &str, path: &str) -> DirectoryState {
        let exists = self.directories.contains(&Place { node: node.into(), path: path.into() }.to_string());
        DirectoryState { exists, ..DirectoryState::default() }
    }

    fn mirror(&self, node: &str, request: &wire::Request) -> Result<Tree, Status> {
        match &request.action {
            wire::Action::ListOld => Ok(json!([])),
            wire::Action::Report | wire::Action::Identify => Ok("".into()),
            wire::Action::Abandon => Ok(Tree::Null),
            wire::Action::Retire { .. } => {
                self.change("Retire", node, &request.path);
                Ok(Tree::Null)
            }
            other => {
                self.change(&format!("{other:?}"), node, &request.path);
                Ok(Tree::Null)
            }
        }
    }
}

impl Kubelets for Nodes {
    fn ask<'a>(&'a self, node: &'a str, path: &'a str, body: Bytes) -> BoxFuture<'a, Result<Bytes, Status>> {
        let fault = self.fault.filter(|(faulty, _)| *faulty == node).map(|(_, fault)| fault);
        Box::pin(async move {
            let answer = match (path, fault) {
                (_, Some(Fault::Silent)) => std::future::pending().await,
                (_, Some(Fault::Refusing)) => return Err(Status::new(Reason::Other(wire::REFUSED), "no such base")),
                (local_volume::PATH, _) => {
                    wire::encode(&self.change_volume(node, &serde_json::from_slice(&body).unwrap(), fault)?, &[])
                }
                (wire::INSPECT_PATH, _) => {
                    let request: Inspect = wire::decode(&body).unwrap().0;
                    wire::encode(&[self.inspect(node, &request.paths[0])], &[])
                }
                _ => wire::encode(&self.mirror(node, &wire::decode(&body).unwrap().0)?, &[]),
            };
            Ok(answer.into())
        })
    }
}

impl Leader {
    async fn of(world: &World, fault: Option<(&'static str, Fault)>) -> Self {
        let api = Objects::new(world.objects.values().cloned());
        let directories = world.directories.keys().cloned().collect();
        let nodes = Arc::new(Nodes { directories, fault, changes: Mutex::default() });
        let relocator = Relocator {
            ctx: Arc::new(api.context(nodes.clone()).await),
            term: Mutex::new(world.term.clone()),
            admission: Default::default(),
            verdicts: Default::default(),
        };
        Self { relocator, api, nodes }
    }

    async fn step(&self) -> Result<Next, StepError> {
        self.relocator.turn(PERSISTENT_VOLUME.key("", "db")).await.1
    }

    fn volume(&self) -> ObjectRef {
        self.api.get(&PERSISTENT_VOLUME.key("", "db"))
    }

    fn record(&self) -> Option<Record> {
        records(self.volume().meta()).unwrap().pop()
    }

    fn changes(&self) -> String {
        self.nodes.changes.lock().join("; ")
    }

    /// Writes the volume as the next leader would.
    fn depose(&self) {
        self.api.put(self.volume().key(), &self.volume().tree());
    }
}

fn run_until(world: &mut World, is_wanted: impl Fn(&Step, &Record) -> bool) {
    for _ in 0..STEPS {
        let record = world.record().unwrap();
        if is_wanted(&next_step(&world.snap(), &world.volume(), &record, &world.term), &record) {
            return;
        }
        world.step();
    }
    panic!("the step did not come: {:?}", world.record());
}

/// A move after its last pass, when both directories exist.
fn finished() -> World {
    let mut world = moving("");
    world.begin(Directory::Present).unwrap();
    run_until(&mut world, |_, record| record.stage == Stage::Finished);
    world
}

/// A finished move whose request was deleted before the switch.
fn abandoned() -> World {
    let mut world = finished();
    world.objects.remove(&VOLUME_MOVE.key("default", "m"));
    run_until(&mut world, |step, _| matches!(step, Step::DiscardNew));
    world
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_move_erases_only_its_new_directory() {
    let world = abandoned();
    let leader = Leader::of(&world, None).await;
    leader.step().await.unwrap();

    assert_eq!(leader.changes(), format!("Delete {}", world.record().unwrap().target));
    assert!(leader.record().unwrap().is_discarded);
}

#[tokio::test(start_paused = true)]
async fn a_directory_stays_recorded_until_its_node_has_erased_it() {
    for (fault, error) in [(Fault::Copying, None), (Fault::ReadOnly, Some("node n2: Read-only file system"))] {
        let leader = Leader::of(&abandoned(), Some(("n2", fault))).await;
        assert_eq!(leader.step().await.err().map(|error| error.to_string()).as_deref(), error);
        assert!(!leader.record().unwrap().is_discarded, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_erases_nothing() {
    let leader = Leader::of(&abandoned(), None).await;
    leader.depose();

    assert!(matches!(leader.step().await, Err(StepError::Stale)));
    assert_eq!(leader.changes(), "");
}

#[tokio::test(start_paused = true)]
async fn a_new_directory_that_the_volume_names_is_not_erased() {
    let mut world = abandoned();
    let path = world.record().unwrap().target.plain_path();
    world.edit(&PERSISTENT_VOLUME.key("", "db"), |tree| tree["spec"]["local"]["path"] = path.into());
    let leader = Leader::of(&world, None).await;
    leader.step().await.unwrap();

    assert_eq!(leader.changes(), "");
    assert!(leader.record().unwrap().is_discarded);
}

#[tokio::test(start_paused = true)]
async fn the_old_directory_of_a_deleted_claim_is_erased_at_once_only_with_the_policy_delete() {
    for (policy, action) in [("Delete", "Delete"), ("Retain", "Retire")] {
        let mut world = finished();
        run_until(&mut world, |step, _| matches!(step, Step::RetireOld));
        world.objects.remove(&PERSISTENT_VOLUME_CLAIM.key("default", "db"));
        world.edit(&PERSISTENT_VOLUME.key("", "db"), |tree| {
            tree["spec"]["persistentVolumeReclaimPolicy"] = policy.into()
        });

        let leader = Leader::of(&world, None).await;
        leader.step().await.unwrap();
        assert_eq!(leader.changes(), format!("{action} {OLD}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_grows_during_its_move_has_its_new_size_before_the_switch() {
    let mut world = finished();
    world.edit(&PERSISTENT_VOLUME.key("", "db"), |tree| tree["spec"]["capacity"] = json!({"storage": "4096"}));
    let leader = Leader::of(&world, None).await;
    leader.step().await.unwrap();

    let record = leader.record().unwrap();
    assert_eq!(leader.changes(), format!("Expand to 4096 {}", record.target));
    assert_eq!((record.stage, record.bytes), (Stage::Finished, 4096));
}

#[tokio::test(start_paused = true)]
async fn a_refused_eviction_lifts_the_fence_and_the_hold_unless_another_leader_relies_on_them() {
    let mut world = moving("");
    world.begin(Directory::Present).unwrap();
    run_until(&mut world, |step, _| matches!(step, Step::Evict(_)));

    let deposed = Leader::of(&world, None).await;
    deposed.depose();
    assert!(matches!(deposed.step().await, Err(StepError::Stale)));
    assert_eq!(deposed.changes(), "");
    assert!(deposed.volume().meta().annotation(HELD).is_some());

    let leader = Leader::of(&world, None).await;
    leader.step().await.unwrap();
    assert_eq!(leader.changes(), format!("Unfence {OLD}"));
    assert_eq!(leader.volume().meta().annotation(HELD), None);
    assert_eq!(leader.record().unwrap().stage, Stage::Copied);
}

#[tokio::test(start_paused = true)]
async fn a_move_waits_for_a_silent_node_and_is_refused_for_one_that_cannot_copy() {
    for node in ["n1", "n2"] {
        for (fault, phase, message) in [
            (Fault::Silent, "Pending", format!("node {node} does not answer")),
            (Fault::Refusing, "Failed", format!("node {node}: no such base")),
        ] {
            let leader = Leader::of(&moving(""), Some((node, fault))).await;
            leader.step().await.unwrap();

            let request = leader.api.get(&VOLUME_MOVE.key("default", "m")).tree();
            assert_eq!(request.text("status.phase"), phase, "{request}");
            assert!(request.text("status.message").ends_with(&message), "{request}");
            assert_eq!(leader.record(), None);
        }
    }

    let leader = Leader::of(&moving(""), None).await;
    leader.step().await.unwrap();
    assert_eq!(leader.record().unwrap().target.node, "n2");
}
