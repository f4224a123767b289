//! Tests of scheduling with volumes.

use std::time::Duration;

use super::cluster::Cluster;
use super::info::PodInfo;
use super::prebind::{Placed, Progress};
use super::tests::placements;
use skiff_controllers::testing::snapshot;
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;

const NODES: &str = r#"
    node n1 status.allocatable={"pods":"10"} labels=kubernetes.io/hostname:n1,topology.kubernetes.io/zone:a
    node n2 status.allocatable={"pods":"10"} labels=kubernetes.io/hostname:n2,topology.kubernetes.io/zone:b
"#;
const BOUND: &str = "annotations=pv.kubernetes.io/bind-completed:yes";

fn class(provisioner: &str) -> String {
    format!(r#"storageclass c .provisioner={provisioner} .volumeBindingMode=WaitForFirstConsumer"#)
}

fn claim(name: &str, size: &str) -> String {
    format!("pvc {name} spec.storageClassName=c spec.resources.requests.storage={size}")
}

fn on(node: &str) -> String {
    let host = format!(r#"{{"key":"kubernetes.io/hostname","operator":"In","values":["{node}"]}}"#);
    format!(r#"spec.nodeAffinity.required.nodeSelectorTerms=[{{"matchExpressions":[{host}]}}]"#)
}

fn free(name: &str, size: &str, node: &str) -> String {
    format!("pv {name} phase=Available spec.storageClassName=c spec.capacity.storage={size} {}", on(node))
}

fn pod(name: &str, claims: &[&str]) -> String {
    let volumes = claims.iter().map(|claim| format!(r#"{{"persistentVolumeClaim":{{"claimName":"{claim}"}}}}"#));
    format!("pod {name} spec.volumes=[{}]", volumes.collect::<Vec<_>>().join(","))
}

fn placed(objects: &[String]) -> String {
    placements(&format!("{NODES}{}", objects.join("\n")))
}

#[test]
fn a_pod_goes_to_the_node_that_has_a_volume_for_each_claim() {
    let volumes = [free("a", "9Gi", "n1"), free("b", "1Gi", "n2"), free("c", "9Gi", "n2"), free("d", "5Gi", "n2")];
    let rest =
        [class("kubernetes.io/no-provisioner"), claim("x", "6Gi"), claim("y", "2Gi"), pod("p", &["x", "y", "x"])];
    assert_eq!(placed(&[volumes, rest].concat()), "p → n2\n  y takes d\n  x takes c\n");
}

#[test]
fn a_pod_waits_while_its_volume_is_held() {
    let volume = format!("pv a annotations=volume.skiff.io/held-by:move {}", on("n1"));
    let output = placed(&[volume, format!("pvc x spec.volumeName=a {BOUND}"), pod("p", &["x"])]);
    assert!(output.contains(r#"persistentvolumeclaim "x" is held by move"#), "{output}");
}

#[test]
fn pods_do_not_take_the_same_volume_unless_they_share_the_claim() {
    let objects = [
        class("kubernetes.io/no-provisioner"),
        free("a", "1Gi", "n2"),
        claim("x", "1Gi"),
        claim("y", "1Gi"),
        pod("p", &["x"]),
        pod("q", &["x"]),
        pod("r", &["y"]),
    ];
    let output = placed(&objects);
    assert!(
        output.starts_with("p → n2\n  x takes a\nq → n2\nr: 0/2 nodes are available: 2 node(s) didn't find"),
        "{output}"
    );
}

#[test]
fn a_selected_node_counts_only_if_there_is_a_provisioner() {
    let selected = format!("{} annotations=volume.kubernetes.io/selected-node:n2", claim("x", "1Gi"));
    let with = |provisioner| placed(&[class(provisioner), free("a", "1Gi", "n1"), selected.clone(), pod("p", &["x"])]);
    assert_eq!(with("d"), "p → n2\n");
    assert_eq!(with("kubernetes.io/no-provisioner"), "p → n1\n  x takes a\n");
}

#[test]
fn a_volume_is_provisioned_where_the_class_and_the_capacity_allow_it() {
    let zone_b =
        r#".allowedTopologies=[{"matchLabelExpressions":[{"key":"topology.kubernetes.io/zone","values":["b"]}]}]"#;
    assert_eq!(placed(&[format!("{} {zone_b}", class("d")), claim("x", "1Gi"), pod("p", &["x"])]), "p → n2\n");

    let capacity = r#"csistoragecapacity k .storageClassName=c .capacity=9Gi .maximumVolumeSize=5Gi .nodeTopology={"matchLabels":{"kubernetes.io/hostname":"n2"}}"#;
    let with = |size| {
        let driver = "csidriver d spec.storageCapacity=true".to_owned();
        placed(&[class("d"), driver, capacity.into(), claim("x", size), pod("p", &["x"])])
    };
    assert_eq!(with("5Gi"), "p → n2\n");
    assert!(with("6Gi").contains("2 node(s) did not have enough free storage"));
}

#[test]
fn the_other_claims_of_a_pod_wait_until_its_replicated_volume_has_nodes() {
    let replicated = class("volume.skiff.io/replicated").replace("storageclass c", "storageclass r");
    let of_replicated = claim("y", "1Gi").replace("Name=c", "Name=r");
    let objects = [class("d"), replicated, claim("x", "1Gi"), of_replicated, pod("p", &["x", "y"])];
    assert!(placed(&objects).ends_with("\n  x comes later\n"));
}

#[test]
fn a_local_clone_is_made_on_the_node_of_its_source() {
    let provisioned = "annotations=pv.kubernetes.io/provisioned-by:rancher.io/local-path";
    let objects = [
        class("rancher.io/local-path"),
        format!("pv a spec.claimRef.uid=pvc-x {provisioned} {}", on("n2")),
        "pvc x spec.volumeName=a".into(),
        format!(r#"{} spec.dataSource={{"kind":"PersistentVolumeClaim","name":"x"}}"#, claim("y", "1Gi")),
        pod("p", &["y"]),
    ];
    assert_eq!(placed(&objects), "p → n2\n");
}

#[test]
fn a_pod_goes_to_a_zone_of_its_volume() {
    let with = |labels: &str| {
        placed(&[format!("pv a labels={labels}"), format!("pvc x spec.volumeName=a {BOUND}"), pod("p", &["x"])])
    };
    assert_eq!(with("failure-domain.beta.kubernetes.io/zone:b__c"), "p → n2\n");
    assert!(with("topology.kubernetes.io/zone:c").contains("2 node(s) had no available volume zone"));
}

#[test]
fn attached_and_future_volumes_count_against_the_limit_of_a_node() {
    let limit = |node: &str| format!(r#"csinode {node} spec.drivers=[{{"name":"d","allocatable":{{"count":1}}}}]"#);
    let objects = [
        class("d"),
        limit("n1"),
        limit("n2"),
        r#"pv old spec.csi={"driver":"d","volumeHandle":"h"}"#.into(),
        "volumeattachment a spec.nodeName=n1 spec.source.persistentVolumeName=old".into(),
        claim("x", "1Gi"),
        claim("y", "1Gi"),
        pod("p", &["x"]),
        pod("q", &["x"]),
        pod("r", &["y"]),
    ];
    let output = placed(&objects);
    assert!(
        output.starts_with("p → n2\nq → n2\nr: 0/2 nodes are available: 2 node(s) exceed max volume count"),
        "{output}"
    );
}

#[test]
fn pods_share_an_iscsi_target_on_a_node_only_for_reading() {
    let lun = |name: &str, read_only: bool| {
        format!(r#"pod {name} spec.volumes=[{{"iscsi":{{"iqn":"t","readOnly":{read_only}}}}}]"#)
    };
    let with = |read_only| placed(&[lun("a node=n1", true), lun("b node=n2", true), lun("c", read_only)]);
    assert!(with(true).starts_with("c → "));
    assert!(with(false).contains("2 node(s) had no available disk"));
}

#[test]
fn a_placed_pod_waits_only_while_its_claim_may_still_be_bound_on_its_node() {
    let progress = |objects: &str, seconds| {
        let snap = snapshot(&format!("{NODES} pod p\n {objects}"));
        let placed = Placed {
            has_later_claims: false,
            pod: PodInfo::new(snap.find("default", "p").unwrap()),
            node: "n1".into(),
            started: Duration::ZERO,
            deadline: crate::config::Args::default().bind_timeout,
            claims: vec![PERSISTENT_VOLUME_CLAIM.key("default", "x")],
        };
        placed.progress(&Cluster::of(&snap), Duration::from_secs(seconds))
    };
    let selected = "pvc x annotations=volume.kubernetes.io/selected-node:n1";
    let bound = |node| format!("pvc x spec.volumeName=a {BOUND}\n pv a {}", on(node));

    assert_eq!(progress(selected, 599), Progress::Waiting);
    assert_eq!(progress(&bound("n1"), 600), Progress::Bound);
    for (objects, seconds) in [(selected, 600), ("pvc x", 0), ("", 0), (&bound("n2"), 0)] {
        assert!(matches!(progress(objects, seconds), Progress::Failed(_)), "{objects}");
    }
}
