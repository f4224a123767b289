//! When the pod of a Deployment leaves the failed node `n1`.

use crate::node::eviction::CONTROLLER;
use crate::testing::{NOW, plan_of};
use skiff_object::Timestamp;
use skiff_object::kind::POD;

const TOLERATIONS: &str = r#"[{"operator":"Exists","effect":"NoExecute","tolerationSeconds":300}]"#;
const HEALTHY: &str = r#"node n2 status.conditions=[{"type":"Ready","status":"True"}]"#;
const SILENT: &str = r#"status.conditions=[{"type":"Ready","status":"Unknown"}]"#;

/// What differs from a stateless pod whose node has had its taint for 30 s, beside a healthy node.
#[derive(Default)]
struct Case<'a> {
    deployment: &'a str,
    set: &'a str,
    pod: &'a str,
    node: &'a str,
    other_nodes: Option<&'a str>,
}

fn is_evicted(Case { deployment, set, pod, node, other_nodes }: Case) -> bool {
    let added = Timestamp::from_secs(NOW - 30);
    let taints = format!(r#"[{{"key":"node.kubernetes.io/unreachable","effect":"NoExecute","timeAdded":"{added}"}}]"#);
    let objects = format!(
        "deployment web {deployment}
        rs web-1 owner=web {set}
        pod web-1-a owner=web-1 node=n1 spec.tolerations={TOLERATIONS} {pod}
        node n1 spec.taints={taints} {SILENT} {node}
        {}",
        other_nodes.unwrap_or(HEALTHY)
    );
    plan_of(&CONTROLLER, &POD.key("default", "web-1-a"), &objects).contains("delete pod/web-1-a")
}

#[test]
fn a_stateless_pod_leaves_early() {
    assert!(is_evicted(Case::default()));
    assert!(is_evicted(Case { pod: r#"spec.volumes=[{"name":"v","emptyDir":{}}]"#, ..Case::default() }));
}

#[test]
fn a_pod_whose_second_copy_could_do_harm_waits() {
    for source in ["nfs", "persistentVolumeClaim", "hostPath", "csi", "ephemeral"] {
        let pod = format!(r#"spec.volumes=[{{"name":"v","{source}":{{}}}}]"#);
        assert!(!is_evicted(Case { pod: &pod, ..Case::default() }), "{source}");
    }
    assert!(!is_evicted(Case { deployment: "spec.strategy.type=Recreate", ..Case::default() }));
}

#[test]
fn a_choice_of_the_user_holds() {
    assert!(!is_evicted(Case { set: &format!("spec.template.spec.tolerations={TOLERATIONS}"), ..Case::default() }));
    let label = format!(r#"metadata.labels={{"{}":"true"}}"#, skiff_object::view::AUTONOMOUS_LABEL);
    assert!(!is_evicted(Case { node: &label, ..Case::default() }));
}

#[test]
fn a_pod_stays_without_another_place_or_while_most_nodes_are_silent() {
    assert!(!is_evicted(Case { other_nodes: Some(""), ..Case::default() }));
    assert!(!is_evicted(Case { pod: r#"spec.nodeSelector={"disk":"ssd"}"#, ..Case::default() }));
    assert!(!is_evicted(Case { other_nodes: Some(&format!("{HEALTHY}\n node n3 {SILENT}")), ..Case::default() }));
}

#[test]
fn a_pod_stays_if_its_successor_could_not_start() {
    let pod = r#"status.containerStatuses=[{"image":"app:1"}]"#;
    let imported = r#"status.images=[{"names":["app:1"]}]"#;
    assert!(!is_evicted(Case { pod, node: imported, ..Case::default() }));
    assert!(is_evicted(Case { pod, node: r#"status.images=[{"names":["app@sha256:0","app:1"]}]"#, ..Case::default() }));
    assert!(is_evicted(Case {
        pod,
        node: imported,
        other_nodes: Some(&format!("{HEALTHY} {imported}")),
        ..Case::default()
    }));

    // The pod's spec may have the tag that only its own node knows.
    let other_nodes = format!("{HEALTHY} {imported}");
    for names in [r#""app:1","twin:1""#, r#""app@sha256:0","app:1","twin:1""#] {
        let node = format!(r#"status.images=[{{"names":[{names}]}}]"#);
        assert!(!is_evicted(Case { pod, node: &node, other_nodes: Some(&other_nodes), ..Case::default() }), "{names}");
    }

    let pod = r#"spec.containers=[{"ports":[{"hostPort":80}]}]"#;
    let with_sibling = format!("{HEALTHY}\npod web-1-b owner=web-1 node=n2");
    assert!(is_evicted(Case { pod, ..Case::default() }));
    assert!(!is_evicted(Case { pod, other_nodes: Some(&with_sibling), ..Case::default() }));
}

#[test]
fn a_pod_stays_if_its_requests_fit_nowhere() {
    let pod = r#"spec.containers=[{"resources":{"requests":{"memory":"600Mi"}}}]"#;
    let empty = format!(r#"{HEALTHY} status.allocatable={{"memory":"1Gi"}}"#);
    let moves = |other_nodes: &str| is_evicted(Case { pod, other_nodes: Some(other_nodes), ..Case::default() });

    assert!(moves(&empty));
    assert!(!moves(&format!("{empty}\npod other node=n2 {pod}")));
    assert!(moves(&format!("{empty}\npod other node=n2 spec.priority=-1 {pod}")));
}

#[test]
fn a_machine_that_has_just_booted_takes_no_pods_of_one_that_was_already_down() {
    let ready = |status: &str, secs_ago: i64| {
        let time = Timestamp::from_secs(NOW - secs_ago);
        format!(r#"status.conditions=[{{"type":"Ready","status":"{status}","lastTransitionTime":"{time}"}}]"#)
    };
    let moves = |down_secs: i64, up_secs: i64| {
        let other = format!("node n2 {}", ready("True", up_secs));
        is_evicted(Case { node: &ready("Unknown", down_secs), other_nodes: Some(&other), ..Case::default() })
    };
    assert_eq!([moves(30, 40), moves(1_000, 40), moves(1_000, 200)], [true, false, true]);
}
