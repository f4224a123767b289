//! One sandbox, while the API changes its mind about the pod.

use serde_json::{Value, json};

use super::*;
use crate::policy::model::{PeerPods, Pods};
use skiff_object::kind::POD;
use skiff_object::{Key, ObjectRef, Timestamp};

const IP: &str = "10.42.0.9";
const DELETED_AT: &str = "2030-01-01T00:00:00Z";
const JAILED: &str = "Egress 10.42.0.9 rules=1";

fn object(key: Key, body: &Value) -> ObjectRef {
    Object::new(key, Revision(1), body.to_string().into())
}

fn namespace() -> ObjectRef {
    object(NAMESPACE.key("", "shop"), &json!({"metadata": {}}))
}

fn policy() -> ObjectRef {
    let rule = json!({"ports": [{"port": 53}]});
    let spec = json!({"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Egress"], "egress": [rule]});
    object(NETWORK_POLICY.key("shop", "jail"), &json!({"spec": spec}))
}

fn pod(uid: &str, mut body: Value) -> ObjectRef {
    body["metadata"]["uid"] = uid.into();
    body["metadata"]["labels"] = json!({"app": "web"});
    body["spec"] = json!({"nodeName": "n"});
    object(POD.key("shop", "web"), &body)
}

fn web() -> ObjectRef {
    pod("u1", json!({}))
}

fn allocations() -> Allocations {
    [("s1".to_owned(), vec![IP.parse().unwrap()])].into()
}

fn at_the_gate() -> Sandboxes {
    let pod = StartingPod { uid: "u1".into(), namespace: "shop".into(), ips: vec![IP.parse().unwrap()] };
    let mut sandboxes = Sandboxes::default();
    sandboxes.set_allocations(allocations(), &[pod]);
    sandboxes
}

fn jailed() -> Sandboxes {
    let mut sandboxes = at_the_gate();
    assert_eq!(isolation(&mut sandboxes, &[namespace(), policy(), web()]), JAILED);
    sandboxes
}

/// What a restarted process enforces with these objects in its cache.
fn isolation(sandboxes: &mut Sandboxes, objects: &[ObjectRef]) -> String {
    *sandboxes = serde_json::from_slice(&serde_json::to_vec(sandboxes).unwrap()).unwrap();
    let snap = Snapshot::of(objects.to_vec(), Timestamp::UNIX_EPOCH);
    let declared = Declared { pods: snap.pods_on_node("n"), cluster: &snap };
    sandboxes.observe(&declared);

    let starting = &sandboxes.addresses(&declared);
    let peers = &PeerPods::new();
    let mut model = model::model(&snap, &snap, peers, None, "n", starting);
    Pods { cluster: &snap, peers, ingress: None, starting }.hold(&mut model, sandboxes.held(&declared), &declared.pods);

    let mut lines = Vec::new();
    for pod in &model.pods {
        let rules: usize = pod.policies.iter().map(|name| model.policies[&(pod.direction, name.clone())].len()).sum();
        lines.extend(pod.ips.iter().map(|ip| format!("{:?} {ip} rules={rules}", pod.direction)));
    }
    lines.join("\n")
}

fn confirm(sandboxes: &mut Sandboxes, objects: &[ObjectRef]) {
    let snap = Snapshot::of(objects.to_vec(), Timestamp::UNIX_EPOCH);
    sandboxes.release(&Declared { pods: snap.pods_on_node("n"), cluster: &snap });
}

#[test]
fn a_pod_that_leaves_keeps_its_policies_until_its_sandbox_is_gone() {
    let deleting = json!({"metadata": {"deletionTimestamp": DELETED_AT}});
    for objects in [
        vec![],
        vec![namespace(), policy()],
        vec![namespace(), policy(), pod("u1", json!({"status": {"phase": "Failed"}}))],
        vec![namespace(), pod("u1", deleting.clone())],
        vec![namespace(), pod("successor", json!({}))],
        vec![object(NAMESPACE.key("", "shop"), &deleting), web()],
    ] {
        let mut sandboxes = jailed();
        confirm(&mut sandboxes, &objects);
        assert_eq!(isolation(&mut sandboxes, &objects), JAILED, "{objects:?}");

        sandboxes.set_allocations(Allocations::new(), &[]);
        assert_eq!(isolation(&mut sandboxes, &objects), "");
        assert!(sandboxes.policies.is_empty());
    }
}

#[test]
fn only_a_server_ends_the_isolation() {
    let mut sandboxes = jailed();
    let cached = [namespace(), web()];
    assert_eq!(isolation(&mut sandboxes, &cached), JAILED);

    confirm(&mut sandboxes, &[namespace(), policy(), web()]);
    assert_eq!(isolation(&mut sandboxes, &cached), JAILED);
    confirm(&mut sandboxes, &cached);
    assert_eq!(isolation(&mut sandboxes, &cached), "");
}

#[test]
fn the_address_in_an_outdated_status_stays_with_its_sandbox() {
    let restored = pod("restored", json!({"status": {"podIP": IP}}));
    assert_eq!(isolation(&mut jailed(), &[namespace(), policy(), restored]), JAILED);
}

#[test]
fn an_unknown_pod_is_closed_where_a_policy_may_select_it() {
    let mut sandboxes = at_the_gate();
    assert_eq!(isolation(&mut sandboxes, &[namespace()]), "");
    assert_eq!(isolation(&mut sandboxes, &[namespace(), policy()]), "Egress 10.42.0.9 rules=0");

    let mirror = pod("mirror", json!({"metadata": {"annotations": {MIRROR_ANNOTATION: "u1"}}}));
    assert_eq!(isolation(&mut sandboxes, &[namespace(), policy(), mirror]), JAILED);
}

#[test]
fn a_sandbox_without_a_record_is_recognized_by_its_address() {
    let mut sandboxes = Sandboxes::default();
    sandboxes.set_allocations(allocations(), &[]);
    assert_eq!(isolation(&mut sandboxes, &[namespace(), policy(), web()]), "Egress 10.42.0.9 rules=0");

    let reported = pod("u1", json!({"status": {"podIP": IP}}));
    assert_eq!(isolation(&mut sandboxes, &[namespace(), policy(), reported]), JAILED);
    assert_eq!(isolation(&mut sandboxes, &[]), JAILED);
}
