//! Deltas and reduced objects.

use super::*;
use crate::tree::{Tree, TreePath, json};
use crate::{Key, Revision};

fn object(key: &str, revision: u64, mut tree: Tree) -> ObjectRef {
    tree.set("metadata.resourceVersion", revision.to_string());
    Object::new(Key::parse(key).unwrap(), Revision(revision), tree.to_string().into())
}

fn slice(revision: u64, unready: usize) -> ObjectRef {
    let endpoint = |number: usize| {
        let conditions = json!({"ready": number != unready, "serving": number != unready});
        json!({"addresses": [format!("10.42.0.{number}")], "conditions": conditions, "hostname": "é,ü"})
    };
    object(
        "endpointslices.discovery.k8s.io/a/b",
        revision,
        json!({"endpoints": (0..100).map(endpoint).collect::<Vec<_>>()}),
    )
}

#[test]
fn a_small_change_has_a_small_delta() {
    let new = slice(1_000, 50);
    let delta = Delta::between(&slice(99, 7), &new);
    assert!(serde_json::to_vec(&delta).unwrap().len() < new.bytes_len() / 20);

    // The node may have missed writes that changed only other fields.
    assert_eq!(delta.apply(&slice(5, 7)).unwrap().bytes(), new.bytes());
    assert!(delta.apply(&slice(99, 8)).is_none(), "another state");
    assert!(delta.apply(&object("endpointslices.discovery.k8s.io/a/b", 1, json!({}))).is_none());
}

#[test]
fn other_nodes_see_readiness_but_no_heartbeats() {
    let node = |revision: u64, status: &str| {
        let ready = json!({"type": "Ready", "status": status, "lastHeartbeatTime": revision.to_string()});
        object("nodes//n1", revision, json!({"status": {"conditions": [ready]}}))
    };
    assert!(!differs_for_others(&node(9, "True"), &node(10, "True")));
    assert!(differs_for_others(&node(9, "True"), &node(10, "Unknown")));
}

#[test]
fn other_nodes_do_not_get_the_variables_of_a_pod() {
    let container =
        json!({"env": [{"name": "PASSWORD", "value": "x"}], "ports": [{"name": "http", "containerPort": 80}]});
    let pod = object("pods/a/b", 3, json!({"spec": {"containers": [container]}}));
    let reduced = Synced::reduced(&pod).object.tree();
    assert_eq!(reduced["spec"], json!({"containers": [{"ports": [{"name": "http", "containerPort": 80}]}]}));
}
