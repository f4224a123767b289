//! Rollouts on a cluster in memory. `tests/api/upgrade.rs` has one with the API server.

use std::collections::BTreeMap;

use super::*;
use crate::request::{Phase, Response};
use skiff_controllers::runtime::Servers;
use skiff_object::kind::{DEPLOYMENT, POD};
use skiff_object::tree::json;
use skiff_object::{Object, Timestamp, Tree};

const NEW: &str = "v1.36.2+skiff0.2.0";

#[derive(Default)]
struct Cluster {
    objects: BTreeMap<Key, Tree>,
    now_secs: i64,
    evicted: Vec<String>,
    servers: Servers,
}

impl Cluster {
    /// Nodes whose names begin with `s` are servers.
    fn new(nodes: &str, spec: &str) -> Self {
        let mut c = Self::default();
        for name in nodes.split(' ') {
            let role = if name.starts_with('s') { "node-role.kubernetes.io/control-plane" } else { "agent" };
            c.node(name, &format!("metadata: {{labels: {{{role}: 'true'}}}}"));
            c.node(
                name,
                "status: {nodeInfo: {kubeletVersion: v1.36.2+skiff0.1.0}, conditions: [{type: Ready, status: 'True'}]}",
            );
        }
        c.plan("kube-system", spec);
        c
    }

    fn patch(&mut self, key: Key, fields: &str) {
        merge(self.objects.entry(key).or_default(), &serde_yaml::from_str(&format!("{{{fields}}}")).unwrap());
    }

    fn node(&mut self, name: &str, fields: &str) {
        self.patch(NODE.key("", name), fields);
    }

    fn plan(&mut self, namespace: &str, spec: &str) {
        let key = PLAN.key(namespace, "p");
        let generation = self.objects.get(&key).and_then(|plan| plan.int("metadata.generation")).unwrap_or(0) + 1;
        self.patch(
            key.clone(),
            &format!("metadata: {{uid: {namespace}, namespace: {namespace}, generation: {generation}}}"),
        );
        self.patch(key.clone(), &format!("spec: {{version: {NEW}, nodeSelector: {{}}}}"));
        self.patch(key, &format!("spec: {{{spec}}}"));
    }

    fn snapshot(&self) -> Snapshot {
        let objects =
            self.objects.iter().map(|(key, tree)| Object::new(key.clone(), Revision(1), tree.to_string().into()));
        Snapshot::of(objects, Timestamp::from_secs(self.now_secs))
    }

    /// Reconciles until nothing is written. Returns the phases of the nodes, with `!` for a cordon.
    fn settle(&mut self) -> String {
        assert!((0..10).any(|_| !self.reconcile()), "the controller keeps writing");
        let describe = |member: &Member| {
            let phase = member.request.as_ref().map(|it| format!(":{:?}", it.phase)).unwrap_or_default();
            let state = phase + if member.node.spec.unschedulable { "!" } else { "" };
            (!state.is_empty()).then(|| format!("{}{state}", member.name()))
        };
        Member::all(&self.snapshot()).iter().filter_map(describe).collect::<Vec<_>>().join(" ")
    }

    fn reconcile(&mut self) -> bool {
        let mut plan = Plan::default().with_servers(self.servers.clone());
        reconcile(&self.snapshot(), &all_plans(), &mut plan);
        self.evicted.clear();
        let has_writes = plan.steps.iter().any(|step| matches!(step, Step::Patch { .. } | Step::Status { .. }));
        for step in plan.steps {
            match step {
                Step::Patch { key, body, .. } => merge(self.objects.get_mut(&key).unwrap(), &body),
                Step::Status { object, .. } => {
                    _ = self.objects.insert(PLAN.key(object.text("metadata.namespace"), "p"), object)
                }
                Step::Post { key, .. } => self.evicted.push(key.name().into()),
                _ => (),
            }
        }
        has_writes
    }

    fn answer(&mut self, name: &str, error: Option<&str>) -> String {
        self.settle();
        let key = NODE.key("", name);
        let request = Request::of(self.snapshot().object(&key).unwrap().meta()).unwrap();
        let node = self.objects.get_mut(&key).unwrap();
        merge(node, &Response { id: request.id(), error: error.map(str::to_owned) }.patch());
        if request.phase == Phase::Install && error.is_none() {
            node.set("status.nodeInfo.kubeletVersion", NEW);
        }
        self.settle()
    }

    fn upgrade(&mut self, name: &str) -> String {
        self.answer(name, None);
        self.answer(name, None)
    }

    fn status(&mut self) -> String {
        self.settle();
        let complete = self.objects[&PLAN.key("kube-system", "p")].items("status.conditions").last();
        complete.map(|it| format!("{}: {}", it.text("reason"), it.text("message"))).unwrap_or_default()
    }
}

fn merge(tree: &mut Tree, patch: &Tree) {
    let Some(fields) = patch.as_object() else { return tree.clone_from(patch) };
    if !tree.is_object() {
        *tree = json!({});
    }
    for (name, value) in fields {
        match value {
            Tree::Null => _ = tree.as_object_mut().unwrap().remove(&**name),
            _ => merge(&mut tree[&**name], value),
        }
    }
}

#[test]
fn servers_go_first_and_one_at_a_time() {
    let mut c = Cluster::new("a b c s1 s2", "concurrency: 2");
    assert_eq!(c.settle(), "s1:Download");
    assert_eq!(c.upgrade("s1"), "s2:Download");
    assert_eq!(c.upgrade("s2"), "a:Download b:Download");
    assert_eq!(c.upgrade("b"), "a:Download c:Download");
    assert_eq!([c.upgrade("a"), c.upgrade("c")], ["c:Download", ""]);
    assert_eq!(c.status(), "Complete: 5 of 5 nodes are up to date");
}

#[test]
fn neither_a_second_plan_nor_a_failed_server_costs_the_quorum() {
    let mut c = Cluster::new("s1 s2 s3", "");
    c.plan("system-upgrade", "");
    assert_eq!(c.settle(), "s1:Download");
    assert_eq!(c.answer("s1", None), "s1:Install");
    c.node("s3", "status: {conditions: []}");
    assert_eq!(c.answer("s1", None), "");
    assert_eq!(c.status(), "Waiting: 1 of 3 nodes are up to date; s3 is not Ready");
}

#[test]
fn a_server_does_not_restart_if_another_has_failed_during_its_download() {
    let mut c = Cluster::new("s1 s2 s3", "");
    assert_eq!(c.settle(), "s1:Download");
    c.node("s3", "status: {conditions: []}");
    assert_eq!([c.settle(), c.status()], ["", "Waiting: 0 of 3 nodes are up to date; s3 is not Ready"]);
}

#[test]
fn a_failed_drain_stays_failed_when_its_cause_is_gone() {
    let mut c = Cluster::new("a", "drain: {}");
    c.patch(POD.key("default", "bare"), "spec: {nodeName: a}");
    c.answer("a", None);
    c.objects.remove(&POD.key("default", "bare"));
    assert_eq!(c.settle(), "a:Drain!");
    assert!(c.status().starts_with("Failed: a: pod default/bare has no controller"));
}

#[test]
fn a_pod_from_the_future_is_drained_but_not_one_that_came_after_the_cordon() {
    let mut c = Cluster::new("a", "drain: {force: true}");
    let pod =
        |second: u8| format!("metadata: {{creationTimestamp: '1970-01-01T00:00:0{second}Z'}}, spec: {{nodeName: a}}");
    c.patch(POD.key("default", "late"), &pod(9));
    assert_eq!(c.answer("a", None), "a:Drain!");

    c.now_secs = 5;
    c.patch(POD.key("default", "late"), &pod(3));
    assert_eq!(c.settle(), "a:Install!");
}

#[test]
fn offline_excluded_newer_and_foreign_nodes_are_passed_over() {
    let mut c = Cluster::new("a b c d e", "");
    c.node("a", "status: {conditions: []}");
    c.node("b", "metadata: {labels: {plan.upgrade.cattle.io/p: disabled}}");
    c.node("c", "status: {nodeInfo: {kubeletVersion: v1.37.0+skiff0.3.0}}");
    c.node("d", "status: {nodeInfo: {kubeletVersion: v1.36.2+k3s1}}");
    assert_eq!(c.upgrade("e"), "");
    assert_eq!(c.status(), "Waiting: 2 of 3 nodes are up to date; a is not Ready");
}

#[test]
fn a_failure_stops_the_plan_until_it_changes() {
    let mut c = Cluster::new("a b c", "concurrency: 2, cordon: true");
    assert_eq!(c.answer("a", None), "a:Install! b:Download");
    assert_eq!(c.answer("a", Some("rolled back")), "a:Install!");
    assert_eq!(c.status(), "Failed: a: rolled back");
    c.plan("kube-system", "concurrency: 1");
    assert_eq!(c.settle(), "a:Download");
    c.now_secs = 900;
    assert!(c.status().starts_with("Failed: a: timed out downloading"));
}

#[test]
fn a_deleted_plan_lets_installations_end_and_removes_only_its_own_cordons() {
    let mut c = Cluster::new("a b c", "concurrency: 3, cordon: true");
    c.node("b", "spec: {unschedulable: true}");
    c.answer("a", None);
    c.answer("b", None);
    c.objects.remove(&PLAN.key("kube-system", "p"));
    assert_eq!(c.settle(), "a:Install! b:Install!");
    assert_eq!([c.answer("a", None), c.answer("b", None)], ["b:Install!", "b!"]);
}

#[test]
fn the_window_and_the_delay_hold_back_the_next_node() {
    let mut c = Cluster::new("a b", "cordon: true, postCompleteDelay: 1m, window: {startTime: 1am, endTime: 2am}");
    assert_eq!(c.status(), "Waiting: 0 of 2 nodes are up to date; waiting for spec.window");
    c.now_secs = 3600;
    assert_eq!(c.upgrade("a"), "a:Delay");
    c.now_secs += 60;
    assert_eq!(c.settle(), "b:Download");
}

#[test]
fn a_drain_evicts_nothing_unless_all_pods_may_go() {
    let mut c = Cluster::new("a", "drain: {timeout: 1m}");
    for (name, kind, controller) in [("bare", "None", false), ("log", "DaemonSet", true), ("web", "ReplicaSet", true)] {
        let owner = format!("{{apiVersion: apps/v1, kind: {kind}, name: o, uid: o, controller: {controller}}}");
        c.patch(POD.key("default", name), &format!("metadata: {{ownerReferences: [{owner}]}}, spec: {{nodeName: a}}"));
    }
    c.answer("a", None);
    assert!(c.status().starts_with("Failed: a: pod default/bare has no controller") && c.evicted.is_empty());
    c.plan("kube-system", "drain: {force: true}");
    assert_eq!(c.answer("a", None), "a:Drain!");
    assert_eq!(c.evicted, ["bare", "web"]);
    c.now_secs = 60;
    assert!(c.status().starts_with("Failed: a: timed out draining pod default/bare") && c.evicted.is_empty());
}

#[test]
fn a_plan_that_does_nothing_says_why() {
    for (spec, cause) in [
        ("version: v1.36.2+k3s1", "Invalid: spec.version: expected a version"),
        ("version: null, channel: ..", "Invalid: set spec.version"),
        ("nodeSelector: null", "Invalid: set spec.nodeSelector"),
        ("prepare: {image: x}", "Invalid: spec.prepare"),
        ("window: {timeZone: Mars}", "Invalid: spec.window.timeZone"),
        ("postCompleteDelay: -1s", "Invalid: spec.postCompleteDelay"),
        ("drain: {timeout: 300}", "write 300s"),
        ("nodeSelector: {matchLabels: {typo: 'true'}}", "matches no node"),
        ("concurrency: 0", "spec.concurrency is 0"),
        ("nodeSelector: {matchLabels: {agent: 'true'}}", "server s must be upgraded first"),
    ] {
        let mut c = Cluster::new("a s", spec);
        assert!(c.status().contains(cause) && c.settle().is_empty(), "{spec}: {}", c.status());
    }
}

#[test]
fn plans_of_tenants_and_of_system_upgrade_controller_upgrade_nothing() {
    let mut c = Cluster::new("a", "upgrade: {image: os-update}");
    c.plan("tenant", "");
    c.plan("system-upgrade", "");
    c.patch(
        DEPLOYMENT.key("system-upgrade", "c"),
        "spec: {template: {metadata: {labels: {upgrade.cattle.io/controller: c}}}}",
    );
    assert_eq!([c.settle(), c.status()], ["", ""]);
    c.plan("kube-system", "upgrade: {image: skiff}");
    assert_eq!(c.settle(), "a:Download");
}

#[test]
fn a_server_restarts_only_while_the_servers_without_a_node_are_up() {
    let mut c = Cluster::new("s1 s2", "");
    c.servers = Servers::Unknown;
    assert_eq!(c.settle(), "");
    c.servers = Servers::Up;
    assert_eq!(c.settle(), "s1:Download");

    c.servers = Servers::Down(vec!["witness".into()]);
    assert_eq!(c.settle(), "");
    assert!(c.status().ends_with("server witness is down"), "{}", c.status());
}
