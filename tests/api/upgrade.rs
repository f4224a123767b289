//! A Plan with a channel and a disruption budget. The test answers for the node.

use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::objects::Objects;
use crate::server::Server;

const PLAN: &str = "/apis/upgrade.cattle.io/v1/namespaces/kube-system/plans/all";
const BUDGET: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets/web";
const NODE: &str = "/api/v1/nodes/edge";
const POD: &str = "/api/v1/namespaces/default/pods/web";
const NEW: &str = "v1.36.2+skiff9.0.0";

async fn report(api: &Objects, version: &str) {
    let status = json!({"nodeInfo": {"kubeletVersion": version}, "conditions": [{"type": "Ready", "status": "True"}]});
    api.patch(&format!("{NODE}/status"), json!({"status": status})).await;
}

/// Spells out the annotations, which nodes and servers of different versions must agree on.
async fn answer(api: &Objects, phase: &str) {
    let node = api.until_has(NODE, phase).await;
    let request = node["metadata"]["annotations"]["upgrade.skiff.io/request"].as_str().unwrap();
    let request: Value = serde_json::from_str(request).unwrap();
    let since = request["since"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap().as_second();
    let response = json!({"id": format!("{}/1/{NEW}/{phase}/{since}", request["plan"].as_str().unwrap())});
    api.patch(NODE, json!({"metadata": {"annotations": {"upgrade.skiff.io/response": response.to_string()}}})).await;
}

#[tokio::test]
async fn a_plan_follows_its_channel_and_waits_for_a_disruption_budget() {
    let dir = tempfile::tempdir().unwrap();
    let command = dir.path().join("upgrade");
    std::fs::write(&command, format!("#!/bin/sh\n[ \"$*\" = 'resolve stable' ] && echo {NEW}\n")).unwrap();
    std::fs::set_permissions(&command, std::fs::Permissions::from_mode(0o700)).unwrap();
    let server = Server::start_with(&[&format!("--upgrade-command={}", command.display())]).await;
    let api = Objects(server.admin().await);
    api.apply(PLAN, "Plan", "spec: {channel: stable, nodeSelector: {}, drain: {force: true, gracePeriod: 0}}").await;
    api.until_has(PLAN, "matches no node").await;
    api.until_has("/api/v1/namespaces/default/serviceaccounts/default", "uid").await;
    api.apply(BUDGET, "PodDisruptionBudget", "spec: {minAvailable: 1, selector: {}}").await;
    api.apply(NODE, "Node", "spec: {}").await;
    report(&api, "v1.36.2+skiff0.1.0").await;
    api.apply(POD, "Pod", "spec: {nodeName: edge, containers: [{name: web, image: web}]}").await;
    let running = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    api.patch(&format!("{POD}/status"), json!({"status": running})).await;
    api.until(BUDGET, |budget| budget["status"]["expectedPods"] == 1).await;

    answer(&api, "Download").await;
    api.until_has(PLAN, "draining pod default/web: Cannot evict pod").await;
    assert_eq!(api.get(NODE).await["spec"]["unschedulable"], true);
    api.delete(BUDGET).await;
    answer(&api, "Install").await;
    assert_eq!(api.get(POD).await, Value::Null);
    report(&api, NEW).await;
    api.until_has(PLAN, "1 of 1 nodes are up to date").await;
    assert_ne!(api.get(NODE).await["spec"]["unschedulable"], true);
}
