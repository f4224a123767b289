//! DaemonSet: runs one pod on every eligible node.
//!
//! Pods are pinned with node affinity and bound by the scheduler. A new template replaces them a few at a time. A hash
//! label identifies each pod's template.

mod rollout;

use std::collections::{BTreeMap, HashSet};

use crate::runtime::{Controller, Plan, StepEvents, Wake};
use crate::shared::burst;
use crate::shared::hash::template_hash;
use crate::shared::history::History;
use crate::shared::ownership::{claim, would_adopt};
use crate::shared::pods::{availability, from_template};
use crate::shared::replacement;
use crate::shared::status::sparse;
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{CONTROLLER_REVISION, DAEMON_SET, NODE, POD};
use skiff_object::tree::{from_tree, json};
use skiff_object::view::{
    ControllerRevision, DaemonSet, FENCED_VALUE, Node, OUT_OF_SERVICE_TAINT, Pod, PodSpec, node_matches, untolerated,
};
use skiff_object::{Key, Tree, TreePath};

use rollout::Rollout;

pub static CONTROLLER: Controller = Controller {
    name: "daemon-set-controller",
    component: "daemonset-controller",
    kind: Some(&DAEMON_SET),
    woken_by: &[
        Wake::OwnerOf(&POD),
        Wake::OwnerOf(&CONTROLLER_REVISION),
        Wake::By(&POD, adopters),
        Wake::By(&CONTROLLER_REVISION, adopters),
        Wake::By(&NODE, all_if_placement_changed),
    ],
    reconcile,
};

const HASH_LABEL: &str = "controller-revision-hash";
const GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";
const GENERATION_LABEL: &str = "pod-template-generation";
const BURST_MAX: usize = 250;

/// Node condition taints that daemon pods tolerate.
const TOLERATED: &[(&str, &str)] = &[
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];

fn all_if_placement_changed(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let read = |node: &Option<_>| node.as_ref().and_then(ObjectView::<Node>::new);
    let same = match (read(&change.before), read(&change.after)) {
        (Some(before), Some(after)) => {
            before.meta().labels == after.meta().labels
                && before.spec.taints == after.spec.taints
                && before.spec.unschedulable == after.spec.unschedulable
        }
        _ => false,
    };
    if same { Vec::new() } else { snap.list::<DaemonSet>("").iter().map(|set| set.key().clone()).collect() }
}

fn adopters(snap: &Snapshot, change: &Change) -> Vec<Key> {
    would_adopt::<DaemonSet>(snap, change, |set| set.spec.selector.clone())
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    // A deleted set loses its revisions and pods in any order, so not even its status can be computed.
    let Some(set) = snap.get::<DaemonSet>(key).filter(|set| !set.is_deleting()) else { return };
    let revisions = claim::<_, ControllerRevision>(snap, &set, &set.spec.selector, |_| true, plan);
    let pods = claim::<_, Pod>(snap, &set, &set.spec.selector, |_| true, plan);

    let written = set.spec.template.tree();
    let history = History::new(revisions, &written);
    let collisions_of = |taken: i64| Some(taken).filter(|taken| *taken > 0).or(set.status.collision_count);
    let hash_of = |taken| template_hash(&written, collisions_of(taken));
    let (hash, taken) = history.free_hash(snap, &set, set.status.collision_count.unwrap_or(0), hash_of);
    history.record(snap, &set, &written, HASH_LABEL, &hash, plan);

    let live: HashSet<&str> = pods.iter().filter_map(|pod| pod.meta().label(HASH_LABEL)).collect();
    let in_use = |revision: &ObjectView<ControllerRevision>| {
        revision.meta().label(HASH_LABEL).is_some_and(|hash| live.contains(hash))
    };
    let duplicates = history.duplicates(in_use);
    let equal_hashes = duplicates.iter().filter_map(|revision| revision.meta().label(HASH_LABEL)).collect();

    let template = with_tolerations(written.clone());
    let hash = history.present().and_then(|revision| revision.meta().label(HASH_LABEL)).unwrap_or(&hash);
    let rollout = Rollout { snap, set: &set, template: &template, hash, equal_hashes };
    let nodes = Nodes::of(snap, &template, &pods);

    // An update counts the pods that stay, so it waits until each node has the right ones.
    let mut changes = nodes.place(&rollout, plan);
    if changes.delete.is_empty() && changes.create_on.is_empty() {
        changes = rollout::update(&nodes.nodes, &rollout);
    }
    changes.write(&rollout, plan);

    let idle_max = set.spec.revision_history_limit.unwrap_or(10) - history.count_old(in_use);
    plan.resume();
    history.truncate(idle_max.max(0), in_use, plan);

    nodes.report(&rollout, collisions_of(taken), plan);
}

/// The pods that a plan deletes, and the nodes that get one.
#[derive(Default)]
struct Changes<'a> {
    delete: Vec<&'a ObjectView<Pod>>,
    create_on: Vec<&'a str>,
}

impl Changes<'_> {
    fn write(&self, rollout: &Rollout, plan: &mut Plan) {
        let set = rollout.set;
        for node in self.create_on.iter().take(BURST_MAX.min(burst::per_plan(set))) {
            let mut pod = daemon(set, rollout.template, rollout.hash, node);
            if rollout.snap.find::<Node>("", node).is_some_and(|node| is_fenced(&node)) {
                tolerate_fence(&mut pod);
            }
            plan.create_with_events(&POD, pod, StepEvents::pod_created(set));
        }

        if !self.create_on.is_empty() {
            plan.resume();
        }
        for &pod in self.delete.iter().take(BURST_MAX) {
            plan.delete(pod, Some(StepEvents::pod_deleted(set)));
        }
    }
}

fn with_tolerations(mut template: Tree) -> Tree {
    template.set_default("spec.tolerations", json!([]));
    let on_host = template.flag("spec.hostNetwork") == Some(true);
    let network = on_host.then_some(("node.kubernetes.io/network-unavailable", "NoSchedule"));
    if let Some(Tree::Array(list)) = template.at_mut("spec.tolerations") {
        for (key, effect) in TOLERATED.iter().copied().chain(network) {
            let wanted = json!({"key": key, "operator": "Exists", "effect": effect});

            // The template's own `tolerationSeconds` would have the daemon evicted, and replaced at once.
            let mut found = false;
            for own in list.iter_mut() {
                if ["key", "operator", "effect"].iter().all(|field| own.text(field) == wanted.text(field)) {
                    own.unset("tolerationSeconds");
                    found = true;
                }
            }
            if !found {
                list.push(wanted);
            }
        }
    }
    template
}

fn is_fenced(node: &Node) -> bool {
    node.spec.taints.iter().any(|taint| taint.key == OUT_OF_SERVICE_TAINT && taint.value == FENCED_VALUE)
}

/// A node stays fenced until it has unmounted the volumes of its former pods, for which it needs the daemon of their CSI driver.
fn tolerate_fence(pod: &mut Tree) {
    if let Some(Tree::Array(list)) = pod.at_mut("spec.tolerations") {
        list.push(
            json!({"key": OUT_OF_SERVICE_TAINT, "operator": "Equal", "value": FENCED_VALUE, "effect": "NoSchedule"}),
        );
    }
}

/// All nodes with their daemon pods.
struct Nodes {
    nodes: Vec<NodeState>,
    /// Pods that wait for a node that does not exist. The pod garbage collector takes only those that are bound.
    stranded: Vec<ObjectView<Pod>>,
}

struct NodeState {
    name: String,
    /// Whether a daemon pod should be scheduled here.
    wanted: bool,
    /// Whether an existing pod may continue running.
    may_stay: bool,
    pods: Vec<ObjectView<Pod>>,
}

impl Nodes {
    fn of(snap: &Snapshot, template: &Tree, pods: &[ObjectView<Pod>]) -> Self {
        let mut template = template.clone();
        tolerate_fence(&mut template);
        let spec: PodSpec = template.get("spec").and_then(|spec| from_tree(spec).ok()).unwrap_or_default();
        let mut by_node: BTreeMap<String, Vec<ObjectView<Pod>>> = BTreeMap::new();

        // A deleted pod that has terminated waits only for a finalizer, which must not keep its node without a daemon.
        for pod in pods.iter().filter(|pod| !(pod.is_deleting() && pod.is_terminal())) {
            if let Some(node) = node_of(pod) {
                by_node.entry(node).or_default().push(pod.clone());
            }
        }

        let nodes = snap.list::<Node>("").into_iter().map(|node| {
            let selected = (spec.node_name.is_empty() || spec.node_name == node.name())
                && node_matches(&spec.node_selector, spec.affinity.as_deref(), &node.meta().labels, node.name());
            let tolerates = |effects: &[&str]| untolerated(&node.spec.taints, &spec.tolerations, effects).is_none();
            NodeState {
                name: node.name().into(),
                wanted: selected && tolerates(&["NoSchedule", "NoExecute"]),
                may_stay: selected && tolerates(&["NoExecute"]),
                pods: by_node.remove(node.name()).unwrap_or_default(),
            }
        });
        let nodes = nodes.collect();
        let stranded = by_node.into_values().flatten().filter(|pod| !pod.is_scheduled() && !pod.is_deleting());
        Self { nodes, stranded: stranded.collect() }
    }

    /// The missing pods, and the excess and terminated ones.
    fn place(&self, rollout: &Rollout, plan: &mut Plan) -> Changes<'_> {
        let mut changes = Changes { delete: self.stranded.iter().collect(), create_on: Vec::new() };
        for node in &self.nodes {
            let present = node.pods.iter().filter(|pod| !pod.is_deleting());
            if !node.may_stay {
                changes.delete.extend(present);
                continue;
            }

            // No pod is created while the terminated one exists, so delaying its deletion delays the next.
            let (terminated, alive): (Vec<_>, Vec<_>) = present.partition(|pod| pod.is_terminal());
            for &pod in &terminated {
                if !node.wanted || replacement::is_due(rollout.snap, rollout.set, &node.name, pod, plan) {
                    report_terminated(rollout.set, pod, &node.name, plan);
                    changes.delete.push(pod);
                }
            }
            changes.delete.extend(rollout.excess(&alive));

            // Only a set that may surge tolerates two pods on a node, of which one is terminating.
            let is_free = node.pods.is_empty() || (rollout.may_surge() && alive.is_empty() && terminated.is_empty());
            if node.wanted && is_free {
                changes.create_on.push(&node.name);
            }
        }
        changes
    }

    fn report(&self, rollout: &Rollout, collisions: Option<i64>, plan: &mut Plan) {
        let set = rollout.set;
        let (mut desired, mut current, mut misplaced, mut ready, mut updated, mut available) = (0, 0, 0, 0, 0, 0);
        for node in &self.nodes {
            let pods: Vec<_> = node.pods.iter().collect();
            desired += i64::from(node.wanted);
            match oldest_first(&pods).first() {
                Some(_) if !node.wanted => misplaced += 1,
                Some(pod) => {
                    current += 1;
                    ready += i64::from(pod.is_ready());
                    available += i64::from(rollout.is_available(pod));
                    updated += i64::from(rollout.is_new(pod));
                }
                None => (),
            }

            // Not only for the oldest: a surge goes on when the newer pod becomes available.
            let left = pods.iter().filter_map(|pod| availability(pod, set.spec.min_ready_seconds, rollout.snap.now()));
            left.filter(|left| !left.is_zero()).for_each(|left| plan.again_after(left));
        }

        let status = json!({
            "currentNumberScheduled": current, "numberMisscheduled": misplaced, "desiredNumberScheduled": desired,
            "numberReady": ready, "observedGeneration": set.meta().generation, "updatedNumberScheduled": updated,
            "numberAvailable": available, "numberUnavailable": (desired - available).max(0),
        });
        let mut status =
            sparse(status, &["currentNumberScheduled", "numberMisscheduled", "desiredNumberScheduled", "numberReady"]);
        if let Some(count) = collisions {
            status.set("collisionCount", count);
        }
        plan.update_status(set, |object| {
            // Conditions are those of other controllers.
            if let Some(conditions) = object.at("status.conditions") {
                status.set("conditions", conditions.clone());
            }
            object.set("status", status);
        });
    }
}

fn report_terminated(set: &ObjectView<DaemonSet>, pod: &ObjectView<Pod>, node: &str, plan: &mut Plan) {
    let place = format!("{}/{} on node {node}", pod.namespace(), pod.name());
    if pod.status.phase == "Failed" {
        let message = format!("Found failed daemon pod {place}, will try to kill it");
        plan.event(set, EventType::Warning, "FailedDaemonPod", message);
    } else {
        let message = format!("Found succeeded daemon pod {place}, will try to delete it");
        plan.event(set, EventType::Normal, "SucceededDaemonPod", message);
    }
}

/// The node that a daemon pod is bound or pinned to. An adopted pod may have none.
fn node_of(pod: &ObjectView<Pod>) -> Option<String> {
    if pod.is_scheduled() {
        return Some(pod.spec.node_name.clone());
    }
    let required = pod.spec.affinity.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let mut fields = required.node_selector_terms.iter().flat_map(|term| &term.match_fields);
    fields.find(|field| field.key == "metadata.name" && field.operator == "In")?.values.first().cloned()
}

fn oldest_first<'p>(pods: &[&'p ObjectView<Pod>]) -> Vec<&'p ObjectView<Pod>> {
    let mut pods = pods.to_vec();
    pods.sort_by_key(|pod| (!pod.is_scheduled(), pod.meta().creation_timestamp, pod.name().to_owned()));
    pods
}

fn daemon(set: &ObjectView<DaemonSet>, template: &Tree, hash: &str, node: &str) -> Tree {
    let mut pod = from_template(set, template);
    pod.set("metadata.generateName", format!("{}-", set.name()));
    pod["metadata"]["labels"][HASH_LABEL] = hash.into();
    if let Some(generation) = set.meta().annotation(GENERATION_ANNOTATION) {
        pod["metadata"]["labels"][GENERATION_LABEL] = generation.into();
    }
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    pod.set(
        "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
        json!([term]),
    );
    pod
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, check};
    use expect_test::expect;

    const NODES: &str = r#"
        node n1
        node n2 spec.taints=[{"key":"k","effect":"NoSchedule"}]
        node n3 spec.taints=[{"key":"node.kubernetes.io/not-ready","effect":"NoExecute"}]
    "#;

    #[test]
    fn daemons_go_where_they_are_tolerated() {
        check(
            &CONTROLLER,
            &format!("ds d\n {NODES}"),
            expect![[r#"
            create controllerrevision/d-7cdf7fdbdb app=d controller-revision-hash=7cdf7fdbdb spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"d"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
            create pod/d-* app=d controller-revision-hash=7cdf7fdbdb
            create pod/d-* app=d controller-revision-hash=7cdf7fdbdb
            status daemonset/d currentNumberScheduled=0 desiredNumberScheduled=2 numberMisscheduled=0 numberReady=0 numberUnavailable=2 observedGeneration=1
        "#]],
        );
    }

    #[test]
    fn daemons_on_non_matching_nodes_are_deleted() {
        check(
            &CONTROLLER,
            r#"
            ds d spec.template={"metadata":{"labels":{"app":"d"}},"spec":{"nodeSelector":{"a":"b"}}}
            node n1
            pod a owner=d node=n1 ready
            "#,
            expect![[r#"
                create controllerrevision/d-58998cb486 app=d controller-revision-hash=58998cb486 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"d"}},"spec":{"nodeSelector":{"a":"b"}}}}
                delete pod/a
                status daemonset/d currentNumberScheduled=0 desiredNumberScheduled=0 numberMisscheduled=1 numberReady=0 observedGeneration=1
            "#]],
        );
    }

    #[test]
    fn a_new_template_replaces_one_daemon_at_a_time() {
        check(
            &CONTROLLER,
            r#"
            ds d spec.updateStrategy={"type":"RollingUpdate","rollingUpdate":{"maxUnavailable":1}}
            node n1
            node n2
            pod a owner=d node=n1 ready
            pod b owner=d node=n2 ready
            "#,
            expect![[r#"
                create controllerrevision/d-7cdf7fdbdb app=d controller-revision-hash=7cdf7fdbdb spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"d"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
                delete pod/a
                status daemonset/d currentNumberScheduled=2 desiredNumberScheduled=2 numberAvailable=2 numberMisscheduled=0 numberReady=2 observedGeneration=1
            "#]],
        );
    }

    fn plan(situation: &str) -> String {
        testing::first_plan_text(&CONTROLLER, situation)
    }

    #[test]
    fn a_pod_that_waits_for_a_missing_node_is_deleted() {
        let pinned = r#"spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms=[{"matchFields":[{"key":"metadata.name","operator":"In","values":["gone"]}]}]"#;
        assert!(plan(&format!("ds d\n pod a owner=d {pinned}")).contains("delete pod/a"));
        assert!(!plan("ds d\n pod bound owner=d node=gone\n pod free owner=d").contains("delete pod/"));
    }

    #[test]
    fn a_terminating_pod_holds_its_node_until_it_has_stopped() {
        let stopping = plan("ds d\n node n1\n pod a owner=d node=n1 ready deleting");
        assert!(!stopping.contains("create pod/") && stopping.contains("currentNumberScheduled=1"), "{stopping}");
        assert!(plan("ds d\n node n1\n pod a owner=d node=n1 phase=Failed deleting").contains("create pod/"));
    }

    #[test]
    fn pods_are_deleted_even_if_others_are_refused() {
        let steps = testing::outline(&CONTROLLER, "ds d\n node n1\n node n2\n pod a owner=d node=n2 phase=Failed");
        assert!(steps.join(", ").contains("create pod/d-*, resume, delete pod/a"), "{steps:?}");
    }

    #[test]
    fn a_fenced_node_gets_its_daemon_but_a_node_that_is_declared_off_does_not() {
        let created = |value: &str| {
            let taint = format!(r#"{{"key":"{OUT_OF_SERVICE_TAINT}","value":"{value}","effect":"NoSchedule"}}"#);
            testing::created(testing::first_plan(&CONTROLLER, &format!("ds d\n node n1 spec.taints=[{taint}]")), &POD)
        };
        assert!(created("nodeshutdown").is_empty());

        let pods = created(FENCED_VALUE);
        assert!(pods[0].items("spec.tolerations").iter().any(|toleration| toleration.text("value") == FENCED_VALUE));
    }

    #[test]
    fn daemons_tolerate_an_unready_node_without_a_time_limit() {
        let own = json!({"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5});
        let template = with_tolerations(json!({"spec": {"tolerations": [own]}}));
        assert_eq!(template.items("spec.tolerations").len(), TOLERATED.len());
        assert!(!template.to_string().contains("tolerationSeconds"));
    }

    #[test]
    fn a_succeeded_pod_is_no_warning_and_foreign_conditions_stay() {
        let plan = plan(
            r#"ds d status.conditions=[{"type":"Audited","status":"True"}]
               node n1
               pod a owner=d node=n1 phase=Succeeded"#,
        );
        assert!(plan.contains("Normal SucceededDaemonPod") && plan.contains("Audited=True"), "{plan}");
    }

    #[test]
    fn revisions_in_use_count_against_the_history_limit() {
        let plan = plan(
            "ds d spec.revisionHistoryLimit=1
             controllerrevision idle owner=d data={}
             controllerrevision used owner=d data={} labels=app:d,controller-revision-hash:h
             pod a owner=d labels=app:d,controller-revision-hash:h",
        );
        assert!(plan.contains("delete controllerrevision/idle") && !plan.contains("/used"), "{plan}");
    }

    #[test]
    fn a_deleted_set_is_left_alone() {
        assert_eq!(plan("ds d deleting\n node n1"), "");
    }

    #[test]
    fn a_pod_of_a_duplicate_revision_is_up_to_date() {
        let data = r#"data={"spec":{"template":{"$patch":"replace","metadata":{"labels":{"app":"d"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}}"#;
        let plan = plan(&format!(
            "ds d
             node n1
             controllerrevision first owner=d .revision=1 {data} labels=app:d,controller-revision-hash:one
             controllerrevision second owner=d .revision=2 {data} labels=app:d,controller-revision-hash:two
             pod a owner=d node=n1 ready labels=app:d,controller-revision-hash:one"
        ));
        assert!(!plan.contains("delete") && plan.contains("updatedNumberScheduled=1"), "{plan}");
    }
}
