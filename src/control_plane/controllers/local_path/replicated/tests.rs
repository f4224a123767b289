//! The leader's decisions about one replicated volume, on a cluster of three nodes.

use std::time::Duration;

use super::siting::{self, Need, Site};
use super::steering::{self, Step};
use crate::testing::{NOW, situation};
use skiff_client::Snapshot;
use skiff_failover::lease::{self, Lease, State};
use skiff_object::tree::{json, to_tree};
use skiff_object::{Object, ObjectRef, Revision, Timestamp};
use skiff_volume_api::handover::nodes_for_pod;
use skiff_volume_api::replicated::{
    Condition, Content, CopyId, Fate, Health, KEPT_SECONDS, REPLICATED_VOLUME, Record, Replica, ReplicatedVolume,
    Retirement, Seat, Spec, Stage, Status,
};

const VOLUME: &str = r#"pv v annotations=pv.kubernetes.io/provisioned-by:rancher.io/local-path
    spec.local.path=/run/skiff-volumes/v/data spec.persistentVolumeReclaimPolicy=Delete
    spec.claimRef={"namespace":"default","name":"db","uid":"pvc-db"}"#;
const POD: &str = r#"pod db-0 owner=db spec.volumes=[{"name":"v","persistentVolumeClaim":{"claimName":"db"}}]"#;

/// The claim `db` has a volume that node `a` serves, with its standby on node `b`. Node `c` is free.
struct Cluster {
    spec: Spec,
    status: Status,
    /// The marks of the nodes `a`, `b` and `c`, and the states of their leases.
    nodes: [(&'static str, Option<State>); 3],
    lines: Vec<String>,
}

impl Cluster {
    fn in_stage(stage: Stage) -> Self {
        let ids = [CopyId(1), CopyId(2)];
        let mut copies = [(0, "a"), (1, "b")].map(|(at, node)| Replica::new(ids[at], node.into(), format!("/{node}")));
        copies.iter_mut().for_each(|copy| copy.report.content = Content::Whole);
        copies[0].report.condition = Some(Condition::Serving);
        copies[0].report.is_mounted = true;

        let record = Record { stage, ..Record::new(String::new(), ids, 3) };
        let (owner_node, standby_node, key) = ("a".into(), "b".into(), "key".into());
        Self {
            spec: Spec { volume_name: "v".into(), claim: "default/db".into(), bytes: 64, ..Spec::default() },
            status: Status {
                record: Some(record),
                copies: copies.into(),
                owner_node,
                standby_node,
                key,
                bytes: 64,
                ..Status::default()
            },
            nodes: [("ready", Some(State::Held)); 3],
            lines: vec!["sts db".into(), "pvc db".into(), VOLUME.replace('\n', " ")],
        }
    }

    fn with_pod_on(mut self, node: &str) -> Self {
        self.lines.push(format!("{POD} node={node}"));
        self
    }

    fn with_node(mut self, at: usize, marks: &'static str, lease: Option<State>) -> Self {
        self.nodes[at] = (marks, lease);
        self
    }

    fn read(&self) -> (Snapshot, ReplicatedVolume) {
        let tree = json!({"metadata": {"name": "v"}, "spec": to_tree(&self.spec), "status": to_tree(&self.status)});
        let object: ObjectRef = Object::new(REPLICATED_VOLUME.key("", "v"), Revision(99), tree.to_string().into());

        let mut lines = self.lines.clone();
        for (name, (marks, state)) in ["a", "b", "c"].into_iter().zip(self.nodes) {
            let lease = state.map(|state| to_tree(&Lease { state, pods: Default::default(), serial: 1 }).to_string());
            let annotations = lease.map(|lease| format!("metadata.annotations={}", json!({lease::ANNOTATION: lease})));
            lines.push(format!("node {name} {marks} {}", annotations.unwrap_or_default()));
        }
        let objects = situation(&lines.join("\n")).into_iter().chain([object.clone()]).collect::<Vec<_>>();
        (Snapshot::of(objects, Timestamp::from_secs(NOW)), ReplicatedVolume::read(&object).unwrap())
    }

    /// Takes the leader's steps until it has none. Returns whether one of them has begun the erasure.
    fn settle(&mut self) -> bool {
        for _ in 0..10 {
            let (snap, volume) = self.read();
            match steering::steps(&snap, &volume).into_iter().next() {
                Some(Step::WriteSpec(spec)) => self.spec = spec,
                Some(Step::WriteStatus(status)) => self.status = status,
                Some(Step::Erase(_)) => return true,
                _ => return false,
            }
        }
        panic!("the leader's steps do not end");
    }

    fn advice(mut self, seat: Seat) -> Replica {
        self.settle();
        self.status.at(seat).unwrap().clone()
    }

    fn need_after(&self, secs: u64) -> Option<Need> {
        let (snap, volume) = self.read();
        siting::need(&snap, &volume, Duration::from_secs(secs))
    }

    fn replace_standby(&mut self, id: u64) {
        let (snap, volume) = self.read();
        let site = Site { node: "c".into(), base: "/srv".into() };
        self.status = siting::with_standby(&snap, &volume, &Need::Standby, site, CopyId(id));
    }

    fn fates(&self) -> Vec<Fate> {
        self.status.copies.iter().map(|copy| copy.fate).collect()
    }
}

#[test]
fn an_owner_with_a_pod_is_gone_only_when_it_is_fenced() {
    let paired = || Cluster::in_stage(Stage::Paired);
    assert!(!paired().advice(Seat::Owner).is_gone);
    assert!(paired().with_node(0, "", Some(State::Held)).advice(Seat::Owner).is_gone);
    assert!(!paired().with_pod_on("a").with_node(0, "", Some(State::Revoked)).advice(Seat::Owner).is_gone);
    assert!(paired().with_pod_on("a").with_node(0, "", Some(State::Fenced)).advice(Seat::Owner).is_gone);
}

#[test]
fn an_owner_that_shuts_down_is_not_gone_until_it_stops_reporting() {
    let is_gone =
        |marks| Cluster::in_stage(Stage::Paired).with_node(0, marks, Some(State::Idle)).advice(Seat::Owner).is_gone;
    assert!(!is_gone(
        r#"status.conditions=[{"type":"Ready","status":"False","message":"node\u0020is\u0020shutting\u0020down"}]"#
    ));
    assert!(is_gone(r#"status.conditions=[{"type":"Ready","status":"Unknown"}]"#));
}

#[test]
fn an_owner_keeps_the_volume_for_a_pod_that_cannot_follow_it() {
    let pinned = Cluster::in_stage(Stage::Paired).with_pod_on(r#"a spec.nodeSelector={"disk":"fast"}"#);
    assert!(!pinned.with_node(0, "labels=disk:fast", Some(State::Fenced)).advice(Seat::Owner).is_gone);
}

#[test]
fn a_dead_owner_loses_the_volume_when_such_a_pod_has_a_successor_that_can_follow() {
    let is_gone = |successor: &str, lease| {
        let mut cluster = Cluster::in_stage(Stage::Paired).with_pod_on(r#"a spec.nodeSelector={"disk":"fast"}"#);
        cluster.lines.push(format!("{} {successor}", POD.replace("db-0", "db-1")));
        cluster.with_node(0, "labels=disk:fast", Some(lease)).advice(Seat::Owner).is_gone
    };
    assert!(is_gone("", State::Fenced));
    assert!(!is_gone(r#"spec.nodeSelector={"disk":"fast"}"#, State::Fenced));
    assert!(!is_gone("", State::Revoked) && !is_gone("", State::Idle));
}

#[test]
fn only_a_current_standby_is_offered_the_volume_and_only_without_a_pod_on_the_owner() {
    let paired = || Cluster::in_stage(Stage::Paired);
    let drained = || paired().with_node(0, "ready spec.unschedulable=true", Some(State::Held));
    assert!(!paired().advice(Seat::Standby).is_wanted);
    assert!(paired().with_pod_on("b").advice(Seat::Standby).is_wanted);
    assert!(drained().advice(Seat::Standby).is_wanted);
    assert!(!drained().with_pod_on("a").advice(Seat::Standby).is_wanted);
    assert!(!Cluster::in_stage(Stage::Joining).with_pod_on("b").advice(Seat::Standby).is_wanted);
}

#[test]
fn a_pod_goes_to_a_current_copy_and_joins_the_other_pods() {
    let nodes = |stage, occupied: &[&str]| nodes_for_pod(&Cluster::in_stage(stage).read().1, None, occupied).join(" ");
    assert_eq!(nodes(Stage::Paired, &[]), "a b");
    assert_eq!(nodes(Stage::Paired, &["a"]), "a");
    assert_eq!(nodes(Stage::Paired, &["b"]), "b");
    assert_eq!(nodes(Stage::Joining, &["b"]), "a");
}

#[test]
fn a_standby_is_replaced_after_ten_minutes_and_only_while_the_owner_serves() {
    let mut cluster = Cluster::in_stage(Stage::Alone);
    assert_eq!((cluster.need_after(599), cluster.need_after(600)), (None, Some(Need::Standby)));
    assert_eq!(Cluster::in_stage(Stage::Paired).need_after(600), None);

    cluster.status.copies[0].is_gone = true;
    assert_eq!(cluster.need_after(600), None);
}

#[test]
fn a_standby_that_may_be_the_newest_copy_is_not_replaced() {
    for stage in [Stage::Joining, Stage::Paired, Stage::Meeting] {
        let mut cluster = Cluster::in_stage(stage);
        let before = cluster.status.clone();
        cluster.replace_standby(7);
        assert_eq!(cluster.status, before);
    }
}

#[test]
fn a_replaced_copy_is_erased_only_when_the_volume_has_two_current_copies() {
    let mut cluster = Cluster::in_stage(Stage::Alone);
    cluster.replace_standby(7);
    cluster.settle();
    assert_eq!(cluster.fates(), [Fate::Current, Fate::Replaced, Fate::Current]);

    // A restored snapshot proves nothing.
    let record = cluster.status.record.clone().unwrap();
    cluster.status.record = Some(Record { stage: Stage::Paired, incarnation: "earlier".into(), ..record.clone() });
    cluster.settle();
    assert_eq!(cluster.fates(), [Fate::Current, Fate::Replaced, Fate::Current]);

    cluster.status.record = Some(Record { stage: Stage::Paired, ..record });
    cluster.settle();
    assert_eq!(cluster.fates(), [Fate::Current, Fate::Erased, Fate::Current]);
}

#[test]
fn a_copy_that_a_person_has_not_chosen_is_never_erased() {
    let mut cluster = Cluster::in_stage(Stage::Alone);
    cluster.status = cluster.status.with_choice("", CopyId(2), CopyId(7));
    cluster.replace_standby(8);
    cluster.status.record.iter_mut().for_each(|record| record.stage = Stage::Paired);
    cluster.settle();
    assert_eq!(cluster.fates(), [Fate::Kept, Fate::Current, Fate::Current]);
}

#[test]
fn a_volume_is_erased_only_after_its_day_and_without_a_claim() {
    let erases = |has_claim: bool, seconds_left, incarnation: &str| {
        let mut cluster = Cluster::in_stage(Stage::Paired);
        cluster.lines.retain(|line| has_claim || line != "pvc db");
        cluster.spec.retirement = Some(Retirement { seconds_left, incarnation: incarnation.into(), volume: None });
        (cluster.settle(), cluster.spec.retirement.map(|it| it.seconds_left))
    };
    assert_eq!(erases(false, 0, ""), (true, Some(0)));
    assert_eq!(erases(false, 1, ""), (false, Some(1)));
    assert_eq!(erases(true, 0, ""), (false, None));
    assert_eq!(erases(false, 0, "earlier"), (false, Some(KEPT_SECONDS)));

    let mut without_objects = Cluster::in_stage(Stage::Paired);
    without_objects.lines.clear();
    assert!(!without_objects.settle());
}

#[test]
fn a_copy_goes_only_to_a_ready_node_that_takes_part_in_failover() {
    let refusal = |marks, lease| {
        let (snap, volume) = Cluster::in_stage(Stage::Alone).with_node(2, marks, lease).read();
        let [(node, verdict)] = siting::candidates(&snap, &volume, &Need::Standby).try_into().unwrap();
        assert_eq!(node, "c");
        verdict.err().unwrap_or_default()
    };
    assert_eq!(refusal("ready", Some(State::Held)), "");
    assert!(refusal("ready", None).contains("fail-over is off"));
    assert!(refusal("", Some(State::Held)).contains("not ready"));
    let autonomous = format!("ready labels={}:true", skiff_object::view::AUTONOMOUS_LABEL);
    assert!(refusal(autonomous.leak(), None).contains("autonomous"));
}

#[test]
fn a_volume_is_undecided_when_no_running_node_has_a_proof() {
    let health = |stage, up: &str| Cluster::in_stage(stage).status.health(|node| up.contains(node));
    assert_eq!(health(Stage::Paired, "ab"), Health::Paired);
    assert_eq!(health(Stage::Paired, "b"), Health::Recovering);
    assert_eq!(health(Stage::Alone, "a"), Health::OneCopy);
    assert_eq!(health(Stage::Alone, "b"), Health::Undecided);
    assert_eq!(health(Stage::Meeting, "a"), Health::Undecided);
    assert_eq!(health(Stage::Meeting, "ab"), Health::Recovering);
}

#[test]
fn a_person_can_choose_a_replaced_copy_while_its_successor_is_incomplete() {
    let mut cluster = Cluster::in_stage(Stage::Alone);
    cluster.replace_standby(7);
    cluster.status.copies[2].report.content = Content::Partial;
    assert_eq!(Vec::from_iter(cluster.status.whole_copies().map(|copy| &copy.node)), ["a", "b"]);

    cluster.status = cluster.status.with_choice("", CopyId(2), CopyId(8));
    assert_eq!(cluster.status.at(Seat::Owner).unwrap().node, "b");
    assert_eq!(cluster.fates(), [Fate::Kept, Fate::Current, Fate::Kept]);
}

#[test]
fn a_converted_volume_stays_while_the_node_of_its_successor_is_down() {
    let erases = |marks| {
        let mut cluster = Cluster::in_stage(Stage::Paired).with_node(2, marks, None);
        let local = cluster.lines[2].replace("/run/skiff-volumes/v/data", "/srv/v");
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["c"]}]});
        cluster.lines[2] = format!("{local} spec.nodeAffinity.required={}", json!({"nodeSelectorTerms": [term]}));
        cluster.spec.retirement = Some(Retirement { seconds_left: 0, incarnation: String::new(), volume: None });
        cluster.settle()
    };
    assert!(erases("ready"));
    assert!(!erases(""));
}

#[test]
fn a_pod_that_fits_neither_node_gets_a_copy_on_its_own() {
    let need = |node: &str| {
        let mut cluster = Cluster::in_stage(Stage::Paired).with_node(2, "ready labels=disk:fast", Some(State::Held));
        cluster.lines.push(format!(r#"{POD} spec.nodeSelector={{"disk":"fast"}} {node}"#));
        cluster.need_after(0)
    };
    assert_eq!(need(""), Some(Need::MovedStandby(Some("c".into()))));
    assert_eq!(need("node=a"), None);
}
