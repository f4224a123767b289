//! The leader's side of fail-over, for a silent node whose lease lists the pod `db`.

use super::*;
use crate::testing::{NOW, situation};
use skiff_object::tree::json;
use skiff_object::{Object, Revision};

const DISKS: [&str; 2] = ["kubernetes.io/csi/d^listed", "kubernetes.io/csi/d^other"];

fn cluster(state: State, version: &str, in_use: &[&str]) -> Snapshot {
    let mut objects = situation(
        r#"pod db node=n1 spec.volumes=[{"name":"v","persistentVolumeClaim":{"claimName":"c"}}]
        pod unlisted node=n1
        sts set
        pod set-0 owner=set node=n1 status.startTime=2020-01-01T00:00:00Z
        pod set-1 owner=set node=n1
        node n2 status.conditions=[{"type":"Ready","status":"True"}]
        pvc c spec.volumeName=v
        pv v spec.claimRef.uid=pvc-c spec.csi={"driver":"d","volumeHandle":"listed"}"#,
    );
    let lease = Lease { state, pods: [(objects[0].meta().uid().to_owned(), String::new())].into(), serial: 1 };
    let (key, value) = if state == State::Fenced { (OUT_OF_SERVICE_TAINT, FENCED_VALUE) } else { (SUSPECT_TAINT, "") };
    let node = json!({
        "metadata": {
            "name": "n1",
            "annotations": {lease::ANNOTATION: lease.to_annotation(), spread::RETURNED_AT: spread::STILL_AWAY},
        },
        "spec": {"taints": [{"key": key, "value": value, "effect": "NoSchedule"}]},
        "status": {
            "conditions": [{"type": "MachineSilent", "status": "True"}],
            "nodeInfo": {"kubeletVersion": format!("v1.36.2+skiff{version}")},
            "volumesInUse": to_tree(&in_use),
        },
    });
    objects.push(Object::new(NODE.key("", "n1"), Revision(2), node.to_string().into()));
    Snapshot::of(objects, Timestamp::from_secs(NOW))
}

/// Returns what a leader writes when it has seen this state for so many seconds.
fn writes_after(secs: u64, snap: &Snapshot) -> Vec<String> {
    let mut plan = Plan::default();
    plan.failover = Setting::On;
    for secs in [0, secs] {
        plan.steps.clear();
        plan.elapsed = Duration::from_secs(1_000 + secs);
        reconcile(snap, &NODE.key("", "n1"), &mut plan);
    }

    let describe = |step: &Step| match step {
        Step::Update { object, .. } => {
            let lease: Lease =
                serde_json::from_str(object["metadata"]["annotations"][lease::ANNOTATION].as_str()?).ok()?;
            Some(format!("{:?}", lease.state))
        }
        Step::Status { object, .. } => Some(format!("in use: {}", object["status"]["volumesInUse"])),
        Step::Delete { key, .. } => Some(format!("delete {}", key.name())),
        _ => None,
    };
    plan.steps.iter().filter_map(describe).collect()
}

#[test]
fn each_leader_waits_the_whole_time_before_it_fences() {
    let revoked = cluster(State::Revoked, "0.5.0", &[]);
    assert!(writes_after(35, &revoked).is_empty());
    assert_eq!(writes_after(36, &revoked), ["Fenced"]);
}

#[test]
fn a_node_that_was_rolled_back_is_never_fenced() {
    for state in [State::Held, State::Revoked] {
        assert_eq!(writes_after(100, &cluster(state, "0.4.0", &[])), ["Idle"]);
    }
}

#[test]
fn only_the_listed_pods_and_their_disks_are_released() {
    assert_eq!(writes_after(0, &cluster(State::Fenced, "0.5.0", &DISKS)), [format!("in use: {:?}", &DISKS[1..])]);
    assert_eq!(writes_after(0, &cluster(State::Fenced, "0.5.0", &DISKS[1..])), ["delete db"]);
}

#[test]
fn an_unlisted_pod_is_released_only_if_its_node_would_have_announced_its_start() {
    assert_eq!(writes_after(0, &cluster(State::Fenced, "0.6.0", &[])), ["delete db", "delete set-1"]);
    assert_eq!(writes_after(0, &cluster(State::Fenced, "0.5.0", &[])), ["delete db"]);
    assert!(writes_after(0, &cluster(State::Revoked, "0.6.0", &[])).is_empty());
}

/// Returns whether spreading begins for a node whose machine was silent for so many seconds.
fn spreads_after_silence(secs: u64) -> bool {
    let mut node = json!({"metadata": {"name": "n1"}, "spec": {}});
    let mut plan = Plan::default();
    plan.failover = Setting::On;

    for (secs, status) in [(0, "True"), (0, "True"), (secs, "True"), (secs, "False")] {
        node["status"] = json!({"conditions": [{"type": "MachineSilent", "status": status}]});
        let objects = vec![Object::new(NODE.key("", "n1"), Revision(2), node.to_string().into())];
        plan.elapsed = Duration::from_secs(1_000 + secs);
        reconcile(&Snapshot::of(objects, Timestamp::from_secs(NOW)), &NODE.key("", "n1"), &mut plan);
        for step in std::mem::take(&mut plan.steps) {
            if let Step::Update { object, .. } = step {
                node = object;
            }
        }
    }
    node["metadata"]["annotations"][spread::RETURNED_AT].as_str().and_then(Timestamp::parse).is_some()
}

#[test]
fn a_short_silence_leads_to_no_eviction() {
    assert!(!spreads_after_silence(15));
    assert!(spreads_after_silence(18));
}
