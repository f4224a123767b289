//! The scheduler of a real server: a second profile, an HTTPS extender with all four verbs, and nominations.

use std::sync::{Arc, Mutex};

use k8s_openapi::api::core::v1::{Node, Pod, ServiceAccount};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use serde_json::{Value, from_value, json};
use skiff_harness::wait::Wait;

use crate::loopback::{Loopback, serve};
use crate::server::Server;

const WAIT: Wait = Wait::secs(60);

/// Rejects `n1`, prefers `n3`, and allows preemption only on `n2`. It records bindings without making them.
fn respond(path: &str, request: &Value, bindings: &Mutex<Vec<String>>) -> (u16, String) {
    let response = match path {
        "/x/filter" if request["Pod"]["metadata"]["name"] == "unlucky" => return (500, String::new()),
        "/x/filter" => {
            let offered = request["Nodes"]["items"].as_array().unwrap().iter();
            let kept: Vec<&Value> = offered.filter(|node| node["metadata"]["name"] != "n1").collect();
            json!({"nodes": {"items": kept}, "failedAndUnresolvableNodes": {"n1": "no licence"}})
        }
        "/x/prioritize" => json!([{"Host": "n3", "Score": 10}]),
        "/x/preempt" => {
            let uid = &request["NodeNameToVictims"]["n2"]["Pods"][0]["metadata"]["uid"];
            json!({"NodeNameToMetaVictims": {"n2": {"Pods": [{"UID": uid}]}}})
        }
        _ => {
            bindings.lock().unwrap().push(format!("{path} {} {}", request["PodName"], request["Node"]));
            json!({})
        }
    };
    (200, response.to_string())
}

#[tokio::test]
async fn an_extender_filters_scores_binds_and_chooses_victims() {
    let bindings = Arc::new(Mutex::new(Vec::new()));
    let recorded = bindings.clone();
    let (Loopback { url, authority }, working) =
        serve(move |path, body| respond(path, &serde_json::from_slice(body).unwrap(), &recorded)).await;
    tokio::spawn(working);

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("scheduler.yaml");
    let config = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
        "profiles": [{"schedulerName": "default-scheduler"}, {"schedulerName": "second"}],
        "extenders": [{
            "urlPrefix": format!("{url}/x/"), "tlsConfig": {"caFile": "ca.pem"}, "weight": 5, "httpTimeout": "30s",
            "filterVerb": "filter", "prioritizeVerb": "prioritize", "preemptVerb": "preempt", "bindVerb": "bind",
            "managedResources": [{"name": "example.com/licence", "ignoredByScheduler": true}],
        }],
    });
    std::fs::write(folder.path().join("ca.pem"), authority).unwrap();
    std::fs::write(&path, config.to_string()).unwrap();
    let argument = format!("--kube-scheduler-arg=config={}", path.display());
    let mut server = Server::start_with(&["--disable-controller-manager", &argument]).await;

    let client = server.admin().await;
    let post = PostParams::default();
    let nodes: Api<Node> = Api::all(client.clone());
    for name in ["n1", "n2", "n3", "n4"] {
        let node = json!({"metadata": {"name": name}, "status": {"allocatable": {"pods": "1"}}});
        nodes.create(&post, &from_value(node).unwrap()).await.unwrap();
        nodes.patch(name, &PatchParams::default(), &Patch::Merge(json!({"spec": {"taints": null}}))).await.unwrap();
    }
    let accounts: Api<ServiceAccount> = Api::default_namespaced(client.clone());
    accounts.create(&post, &from_value(json!({"metadata": {"name": "default"}})).unwrap()).await.unwrap();
    let pods: Api<Pod> = Api::default_namespaced(client);
    let create = async |name: &str, licences: u32, mut spec: Value| {
        let limits = if licences > 0 { json!({"example.com/licence": licences.to_string()}) } else { json!({}) };
        spec["containers"] = json!([{"name": "c", "image": "i", "resources": {"limits": limits}}]);
        pods.create(&post, &from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()).await.unwrap();
    };
    let read = async |name: &str| serde_json::to_value(pods.get(name).await.unwrap()).unwrap();
    let condition = async |name: &str, field: &str| read(name).await["status"]["conditions"][0][field].to_string();

    create("unlucky", 1, json!({})).await;
    WAIT.until("the error", async || condition("unlucky", "reason").await.contains("SchedulerError")).await;
    assert!(condition("unlucky", "message").await.contains("filter: status 500"));

    create("licensed", 1, json!({"schedulerName": "second"})).await;
    WAIT.until("the binding", async || !bindings.lock().unwrap().is_empty()).await;
    assert_eq!(*bindings.lock().unwrap(), [r#"/x/bind "licensed" "n3""#]);

    for node in ["n2", "n4"] {
        create(&format!("on-{node}"), 0, json!({"nodeName": node})).await;
    }
    create("urgent", 1, json!({"priorityClassName": "system-cluster-critical"})).await;
    WAIT.until("the eviction", async || read("on-n2").await["metadata"]["deletionTimestamp"].is_string()).await;
    assert_eq!(read("urgent").await["status"]["nominatedNodeName"], "n2");
    assert!(condition("urgent", "message").await.contains("1 no licence, 3 Too many pods"));

    // The extender is not asked about a pod without its resource.
    create("plain", 0, json!({})).await;
    WAIT.until("the plain pod's node", async || read("plain").await["spec"]["nodeName"] == "n1").await;

    server.kill();
    std::fs::write(&path, "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\nprofile: []")
        .unwrap();
    let error = server.fails();
    assert!(error.contains("scheduler.yaml") && error.contains("line 3: profile: unknown field"), "{error}");
}

#[tokio::test]
async fn pods_whose_nominated_room_was_taken_do_not_block_each_other() {
    let server = Server::start_with(&["--disable-controller-manager"]).await;
    let client = server.admin().await;
    let post = PostParams::default();
    let nodes: Api<Node> = Api::all(client.clone());
    let node = json!({"metadata": {"name": "n1"}, "status": {"allocatable": {"pods": "2"}}});
    nodes.create(&post, &from_value(node).unwrap()).await.unwrap();
    nodes.patch("n1", &PatchParams::default(), &Patch::Merge(json!({"spec": {"taints": null}}))).await.unwrap();
    let accounts: Api<ServiceAccount> = Api::default_namespaced(client.clone());
    accounts.create(&post, &from_value(json!({"metadata": {"name": "default"}})).unwrap()).await.unwrap();

    let pods: Api<Pod> = Api::default_namespaced(client);
    let create = async |name: &str, mut spec: Value| {
        spec["containers"] = json!([{"name": "c", "image": "i"}]);
        pods.create(&post, &from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()).await.unwrap();
    };
    let read = async |name: &str| serde_json::to_value(pods.get(name).await.unwrap()).unwrap();
    for name in ["victim-1", "victim-2"] {
        create(name, json!({"nodeName": "n1"})).await;
    }
    for name in ["first", "second"] {
        create(name, json!({"priorityClassName": "system-cluster-critical"})).await;
        WAIT.until("the nomination", async || read(name).await["status"]["nominatedNodeName"] == "n1").await;
    }

    create("intruder", json!({"nodeName": "n1", "priorityClassName": "system-node-critical"})).await;
    for name in ["victim-1", "victim-2"] {
        pods.delete(name, &DeleteParams::default().grace_period(0)).await.unwrap();
    }
    WAIT.until("one pod to be bound, and the other to lose its nomination", async || {
        let both = [read("first").await, read("second").await];
        both.iter().filter(|pod| pod["spec"]["nodeName"] == "n1").count() == 1
            && both.iter().all(|pod| pod["status"]["nominatedNodeName"].is_null())
    })
    .await;
}
