//! Tests of the cache: its events, its incremental counts, and how much of it a cycle reads.

use std::sync::Arc;

use super::cluster::Cluster;
use super::config::Profile;
use super::cycle;
use super::framework::ClusterEvent::{self, NodeGone, NodeTaints, PodGone, PodLabels, PodShrunk};
use super::info::PodInfo;
use super::selector::PodSelector;
use super::topology::{Pods, Topology, ZONE};
use skiff_controllers::testing::{situation, snapshot};
use skiff_object::view::LabelSelector;
use skiff_object::{ObjectRef, StringMap};

fn object(line: &str) -> ObjectRef {
    situation(line).remove(0)
}

fn nodes(count: usize) -> String {
    let node = |n| format!("node n{n:04} status.allocatable={{\"pods\":\"110\"}} labels={ZONE}:z{}\n", n * 4 / count);
    (0..count).map(node).collect()
}

fn web() -> PodSelector {
    PodSelector::within("default", Some(LabelSelector::of(StringMap::from([("app", "web"), ("tier", "any")]))))
}

#[test]
fn only_changes_that_can_help_are_events() {
    let cpu = |cpu: u32| format!(r#"spec.containers=[{{"name":"c","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}]"#);
    let running =
        |cpu: u32| format!(r#"status.containerStatuses=[{{"name":"c","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}]"#);
    let mut cluster = Cluster::of(&snapshot(&format!("node n\n pod p node=n {}", cpu(2))));
    let mut change = |fields: &str| cluster.update_pod(None, Some(&object(&format!("pod p node=n {fields}"))));
    let none: [ClusterEvent; 0] = [];

    assert_eq!(change(&format!("{} {} ready", cpu(2), running(2))), none);
    assert_eq!(change(&format!("{} {}", cpu(1), running(2))), none, "the kubelet has not resized it yet");
    assert_eq!(change(&format!("{} {}", cpu(1), running(1))), [PodShrunk]);
    assert_eq!(change(&format!("{} labels=a:b", cpu(1))), [PodLabels]);
    assert_eq!(change(&format!("{} labels=a:b deleting", cpu(1))), [PodLabels]);
    assert_eq!(change("phase=Succeeded"), [PodGone]);

    let heartbeat = r#"node n status.conditions=[{"type":"Ready","status":"True"}]"#;
    assert_eq!(cluster.update_node("n", Some(&object(heartbeat))), none);
    assert_eq!(cluster.update_node("n", Some(&object("node n spec.unschedulable=true"))), [NodeTaints]);
    assert_eq!(cluster.update_node("n", None), [NodeGone]);
}

#[test]
fn a_resized_pod_takes_the_most_of_spec_and_status_unless_that_is_infeasible() {
    let millis = |wanted: u32, allocated: u32, in_force: u32, reason: &str| {
        let pod = object(&format!(
            r#"pod p node=n spec.containers=[{{"name":"c","resources":{{"requests":{{"cpu":"{wanted}m"}}}}}}] status.containerStatuses=[{{"name":"c","allocatedResources":{{"cpu":"{allocated}m"}},"resources":{{"requests":{{"cpu":"{in_force}m"}}}}}}] status.conditions=[{{"type":"PodResizePending","reason":"{reason}"}}]"#
        ));
        PodInfo::new(skiff_client::ObjectView::new(&pod).unwrap()).requests.cpu_millis
    };
    assert_eq!([millis(1, 2, 3, ""), millis(1, 3, 2, ""), millis(3, 2, 1, "Deferred")], [3, 3, 3]);
    assert_eq!(millis(9, 2, 1, "Infeasible"), 2);
}

#[test]
fn cached_counts_follow_pods_and_nodes() {
    let pods: String = (0..40).map(|n| format!("pod p{n} node=n000{} labels=app:web,tier:any\n", n % 4)).collect();
    let mut cluster = Cluster::of(&snapshot(&(nodes(4) + &pods)));
    let tally = |cluster: &Cluster| cluster.tally(Pods::Live(web()), Topology::by(ZONE));
    let counts = |cluster: &Cluster| -> Vec<i64> {
        cluster.nodes().filter_map(|info| tally(cluster).around(info, &cluster.snap)).collect()
    };
    assert!(Arc::ptr_eq(&tally(&cluster), &tally(&cluster)));

    cluster.update_pod(None, Some(&object("pod p0 node=n0000 labels=app:other")));
    cluster.update_pod(None, Some(&object("pod p4 node=n0000 labels=app:web,tier:any deleting")));
    cluster.update_pod(Some(&object("pod p1")), None);
    cluster.update_pod(None, Some(&object("pod new node=n0003 labels=app:web,tier:any")));
    assert_eq!(counts(&cluster), [8, 9, 10, 11]);
    assert_eq!(tally(&cluster).lowest(), [8, 9]);

    cluster.update_node("n0000", Some(&object(&format!("node n0000 labels={ZONE}:z1"))));
    assert_eq!(counts(&cluster), [17, 17, 10, 11]);
    assert_eq!(tally(&cluster).lowest(), [10, 11]);
}

#[test]
fn a_selector_reads_only_the_pods_with_its_rarest_label() {
    let others: String = (0..200).map(|n| format!("pod p{n} node=n labels=app:web\n")).collect();
    let cluster = Cluster::of(&snapshot(&format!("{others} pod rare node=n labels=app:web,tier:any")));
    assert_eq!(cluster.pods.maybe_matching(&web()).len(), 1);
    assert!(cluster.at(0).pods.windows(2).all(|pair| Arc::ptr_eq(&pair[0].shape, &pair[1].shape)));
}

#[test]
fn a_search_samples_all_zones_and_moves_on() {
    let snap = snapshot(&(nodes(1000) + "pod p"));
    let cluster = Cluster::of(&snap);
    let pod = PodInfo::new(snap.find("default", "p").unwrap());
    let profile = Profile { percentage_of_nodes_to_score: 20, ..Profile::default() };
    assert_eq!(cycle::filter(&cluster, &Profile::default(), &pod, &mut 0).nodes.len(), 420);

    let mut cursor = 0;
    let first = cycle::filter(&cluster, &profile, &pod, &mut cursor).nodes;
    let second = cycle::filter(&cluster, &profile, &pod, &mut cursor).nodes;
    assert_eq!(first.len(), 200);
    assert_eq!(first.iter().filter(|(id, _)| cluster.at(*id).label(ZONE) == Some("z3")).count(), 50);
    assert!(second.iter().all(|node| !first.contains(node)));
}
