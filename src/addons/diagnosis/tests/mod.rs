//! Common mistakes, with the messages of skiff's kubelet, scheduler and controllers.

mod logs;
mod objects;
mod pods;
mod routes;
mod traffic;

use super::*;
use skiff_object::tree::json;
use skiff_object::{Object, Revision, Tree, TreePath};

const START: i64 = 1_800_000_000;

fn time(secs: i64) -> Timestamp {
    Timestamp::from_secs(START + secs)
}

fn object(kind: &Kind, name: &str, mut tree: Tree) -> ObjectRef {
    tree.set("metadata.uid", name.to_owned());
    tree.set_default("metadata.creationTimestamp", time(0));
    Object::new(kind.key("a", name), Revision(1), tree.to_string().into())
}

fn changed(original: &ObjectRef, path: &str, value: Tree) -> ObjectRef {
    let mut tree = original.tree();
    tree.set(path, value);
    Object::new(original.key().clone(), Revision(1), tree.to_string().into())
}

fn moved(original: &ObjectRef, kind: &Kind, namespace: &str) -> ObjectRef {
    Object::new(kind.key(namespace, original.key().name()), Revision(1), original.bytes())
}

fn owned(dependent: &ObjectRef, kind: &str, name: &str) -> ObjectRef {
    changed(
        dependent,
        "metadata.ownerReferences",
        json!([{"kind": kind, "name": name, "uid": name, "controller": true}]),
    )
}

/// A higher `number` is a later Event.
fn event(about: &str, number: u32, reason: &str, message: &str) -> ObjectRef {
    let kind = if reason.contains("Failed") { "Warning" } else { "Normal" };
    let tree = json!({"involvedObject": {"uid": about}, "type": kind, "reason": reason, "message": message});
    object(&EVENT, &format!("{about}.{number}"), tree)
}

fn ready_pod(name: &str) -> ObjectRef {
    let spec = json!({"nodeName": "n", "containers": [{"name": "c", "ports": [{"containerPort": 80}]}]});
    let status = json!({"conditions": [{"type": "Ready", "observedGeneration": 1, "status": "True"}]});
    object(&POD, name, json!({"metadata": {"labels": {"app": "x"}}, "spec": spec, "status": status}))
}

fn visible(all: &[ObjectRef], readable: &[&'static Kind]) -> Objects {
    let mut objects = Objects::default();
    for &kind in readable {
        let mut list: Vec<ObjectRef> = all.iter().filter(|it| kind.is(it.key().resource())).cloned().collect();
        list.sort_by(|a, b| a.key().as_str().cmp(b.key().as_str()));
        objects.lists.push((kind, list));
    }
    objects
}

fn everything(all: &[ObjectRef]) -> Objects {
    visible(all, &kinds().collect::<Vec<_>>())
}

/// The reason and the chain of each problem.
fn summary(found: Diagnosis) -> String {
    let mut lines = Vec::new();
    for problem in found.problems {
        assert!(!problem.remedy.is_empty() && problem.chain.iter().all(|link| !link.kind.is_empty()));
        let names: Vec<&str> = problem.chain.iter().map(|link| link.name.as_str()).collect();
        lines.push(format!("{} {}", problem.reason, names.join(">")));
    }
    lines.join(", ")
}

fn found(objects: &Objects, secs: i64) -> String {
    summary(diagnose(objects, time(secs)))
}

/// What is found after 200 seconds. At first nothing is.
#[track_caller]
fn check(all: &[ObjectRef], expected: &str) {
    assert_eq!(found(&everything(all), 10), "");
    assert_eq!(found(&everything(all), 200), expected);
}

#[test]
fn a_deletion_that_does_not_end_gets_its_cause() {
    for (kind, finalizer, expected) in [
        (&SERVICE, "x/y", "FinalizerStuck d"),
        (&DEPLOYMENT, "foregroundDeletion", "DeletionStuck d"),
        (&PERSISTENT_VOLUME_CLAIM, "kubernetes.io/pvc-protection", "ClaimInUse d"),
    ] {
        let metadata = json!({"finalizers": [finalizer], "deletionTimestamp": time(0)});
        check(&[object(kind, "d", json!({"metadata": metadata}))], expected);
    }
    check(&[object(&NAMESPACE, "d", json!({"metadata": {"deletionTimestamp": time(0)}}))], "NamespaceStuck d");
}

#[test]
fn a_stateful_set_on_a_dead_node_is_down_before_and_after_its_pod_is_evicted() {
    let node = object(&NODE, "n", json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}));
    let unready = changed(&ready_pod("db-0"), "status.conditions", json!([{"type": "Ready", "status": "False"}]));
    let pod = owned(&changed(&unready, "status.phase", "Running".into()), "StatefulSet", "db");
    let evicted = changed(&pod, "metadata.deletionTimestamp", time(380).into());

    for pod in [pod, evicted] {
        assert_eq!(found(&everything(&[node.clone(), pod]), 400), "NodeNotReady n, NodeNotReady db>db-0>n");
    }
}

#[test]
fn a_claim_may_wait_for_its_first_pod_or_for_its_data() {
    let class = |mode: &str| object(&STORAGE_CLASS, "s", json!({"volumeBindingMode": mode}));
    let claim = object(&PERSISTENT_VOLUME_CLAIM, "c", json!({"spec": {"storageClassName": "s"}}));
    let copy = changed(&claim, "spec.dataSource", json!({"name": "other"}));

    check(&[class("WaitForFirstConsumer"), claim.clone(), event("c", 1, "WaitForFirstConsumer", "")], "");
    check(&[class("Immediate"), claim], "ClaimUnbound c");
    check(&[class("Immediate"), copy.clone()], "");
    check(&[class("Immediate"), copy, event("c", 1, "ProvisioningFailed", "")], "ClaimUnbound c");
}

#[test]
fn a_condition_that_stays_false_is_a_problem_unless_somebody_has_decided_so() {
    let with = |kind: &Kind, condition: &str, reason: &str| {
        let condition = json!({"type": condition, "status": "False", "reason": reason, "lastTransitionTime": time(0)});
        [object(kind, "o", json!({"status": {"conditions": [condition]}}))]
    };
    check(&with(&HORIZONTAL_POD_AUTOSCALER, "ScalingActive", "FailedGetResourceMetric"), "AutoscalerInactive o");
    check(&with(&HORIZONTAL_POD_AUTOSCALER, "ScalingActive", "ScalingDisabled"), "");
    check(&with(&HORIZONTAL_POD_AUTOSCALER, "ScalingLimited", "DesiredWithinRange"), "");
    check(&with(&GATEWAY, "Programmed", "AddressNotAssigned"), "GatewayNotProgrammed o");
    check(&[object(&GATEWAY, "o", json!({}))], "GatewayNotProgrammed o");
    check(&with(&API_SERVICE, "Available", "MissingEndpoints"), "APIServiceUnavailable o");
    check(&[object(&PERSISTENT_VOLUME, "o", json!({"status": {"phase": "Released"}}))], "");
}

#[test]
fn problems_beyond_the_limit_are_only_counted() {
    let failed = |number: usize| object(&POD, &format!("p{number}"), json!({"status": {"phase": "Failed"}}));
    let all: Vec<ObjectRef> = (0..PROBLEMS_MAX + 7).map(failed).collect();
    let found = diagnose(&everything(&all), time(200));
    assert_eq!((found.problems.len(), found.more), (PROBLEMS_MAX, 7));
}

#[test]
fn work_that_multiplies_ends_at_the_limit_without_a_conclusion() {
    let class = object(&STORAGE_CLASS, "s", json!({"volumeBindingMode": "WaitForFirstConsumer"}));
    let claim = json!({"metadata": {"annotations": {"a": "x".repeat(200_000)}}, "spec": {"storageClassName": "s"}});
    let volumes = vec![json!({"persistentVolumeClaim": {"claimName": "c"}}); 10_000];
    let pod = object(&POD, "p", json!({"spec": {"volumes": volumes}}));

    let found = diagnose(&everything(&[class, object(&PERSISTENT_VOLUME_CLAIM, "c", claim), pod]), time(400));
    assert!(found.incomplete && found.problems.is_empty() && !found.is_conclusive());
}

#[test]
fn a_long_message_keeps_its_end() {
    let message = problem::shortened(&format!("a{}z", "é".repeat(5_000)));
    assert!(message.starts_with('a') && message.ends_with('z'));
    assert_eq!(message.chars().count(), 600);
}
