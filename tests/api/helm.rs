//! The life cycle of a HelmChart. The test reports the status of pods, as a kubelet would.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::objects::Objects;
use crate::server::Server;

const CHART: &str = "/apis/helm.cattle.io/v1/namespaces/default/helmcharts/web";
const CONFIG: &str = "/apis/helm.cattle.io/v1/namespaces/default/helmchartconfigs/web";
const BINDING: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:skiff:helm:default:web";
const CORE: &str = "/api/v1/namespaces/default";

/// Waits for a pod whose JSON contains `text`, and sets its status.
async fn report(api: &Objects, text: &str, status: Value) {
    let pods = api.until_has(&format!("{CORE}/pods"), text).await;
    let mut pods = pods["items"].as_array().into_iter().flatten();
    let name = pods.find(|pod| pod.to_string().contains(text)).and_then(|pod| pod["metadata"]["name"].as_str());
    api.until_has(BINDING, "cluster-admin").await;
    api.patch(&format!("{CORE}/pods/{}/status", name.expect("a pod")), json!({"status": status})).await;
}

#[tokio::test]
async fn a_chart_fails_is_corrected_and_is_uninstalled() {
    let server = Server::start_with(&["--helm-job-image=helm.test/job:1"]).await;
    let api = Objects(server.admin().await);
    api.apply(CHART, "HelmChart", "spec: {chart: web, repo: 'https://charts.test'}").await;
    let ended = json!({"exitCode": 1, "message": "+ helm install\nError: web/templates/a.yaml:3: no value\n+ exit"});
    let container = json!({"name": "helm", "restartCount": 1, "lastState": {"terminated": ended}});
    report(&api, "helm.test/job:1", json!({"containerStatuses": [container]})).await;
    for path in [CHART, &format!("{CORE}/events")] {
        api.until_has(path, r#""exit code 1: Error: web/templates/a.yaml:3: no value""#).await;
    }

    api.apply(CONFIG, "HelmChartConfig", "spec: {valuesContent: 'a: 1', failurePolicy: abort}").await;
    report(&api, r#""abort""#, json!({"phase": "Succeeded"})).await;
    let values = format!("{CORE}/secrets/chart-values-web");
    assert_eq!(api.get(&values).await["data"], json!({"values-0000.yaml": "YTogMQ=="}));
    api.until(BINDING, Value::is_null).await;
    api.until(CHART, |chart| chart["status"]["conditions"][1] == json!({"type": "Failed", "status": "False"})).await;

    api.delete(CHART).await;
    api.until_has(CHART, "helm-delete-web").await;
    report(&api, "helm-delete-web", json!({"phase": "Succeeded"})).await;
    for path in [CHART, BINDING, &values] {
        api.until(path, Value::is_null).await;
    }
}

#[tokio::test]
async fn a_chart_in_an_oci_registry_waits_for_its_credentials() {
    let server = Server::start().await;
    let api = Objects(server.admin().await);
    api.apply(CHART, "HelmChart", "spec: {chart: web, repo: 'oci://registry.test/a/', authSecret: {name: s}}").await;
    api.until_has(CHART, "Secret s does not exist").await;

    api.apply(&format!("{CORE}/secrets/s"), "Secret", "stringData: {username: u, password: p}").await;
    let job = api.until_has("/apis/batch/v1/namespaces/default/jobs/helm-install-web", "/.docker").await.to_string();
    assert!(job.contains(r#""oci://registry.test/a/web""#) && !job.contains("REPO"), "{job}");
    let config = BASE64_STANDARD.encode(r#"{"auths":{"registry.test":{"auth":"dTpw"}}}"#);
    api.until_has(&format!("{CORE}/secrets/chart-values-web"), &config).await;
}
