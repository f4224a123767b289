//! Nodes that start without a server, or without a quorum.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::csi::{field, wait_for_pod};
use super::servers::wait_for_endpoints;
use super::site::{IMAGE, Site};

/// The pod notes each start in a file of `dir` that has its name, and serves the Secret `page`.
fn run_counted(site: &Site, dir: &Path, name: &str, node: &str, restart_policy: &str) {
    let script = format!("echo -n + >>/host/{name}; exec httpd -f -h /page");
    let container = json!({
        "name": "c", "image": IMAGE, "command": ["sh", "-c", script], "readinessProbe": {"tcpSocket": {"port": 80}},
        "volumeMounts": [{"name": "host", "mountPath": "/host"}, {"name": "page", "mountPath": "/page"}],
    });
    let volumes =
        json!([{"name": "host", "hostPath": {"path": dir}}, {"name": "page", "secret": {"secretName": "page"}}]);
    let spec = json!({"nodeName": node, "restartPolicy": restart_policy, "containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 0});
    let metadata = json!({"name": name, "labels": {"role": name}});
    site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string());
    wait_for_pod(site, name);
}

fn publish_web(site: &Site) {
    site.kubectl("expose pod web --port=80");
    site.kubectl("create ingress web --rule=web.test/*=web:80");
}

fn wait_for_page(site: &Site, machine: usize) {
    site.wait("the page", |site| site.curl(&format!("-H Host:web.test http://192.0.2.{machine}/")) == "hello");
}

#[test]
fn an_agent_boots_without_its_server_and_restarts_nothing_at_its_return() {
    let mut site = Site::start(1, &[]);
    let dir = tempfile::tempdir().unwrap();
    let starts = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap().len();
    let log = |site: &Site| fs::read_to_string(site.log(2)).unwrap();
    site.kubectl("create secret generic page --from-literal=index.html=hello");
    for (name, policy) in [("web", "Always"), ("once", "Never"), ("deleted", "Always")] {
        run_counted(&site, dir.path(), name, "n2", policy);
    }
    publish_web(&site);
    wait_for_page(&site, 2);
    let address = field(&site, "pod/web", ".status.podIP");

    // A deletion is saved before it takes effect, and everything earlier with it.
    site.kubectl("delete pod deleted");
    site.kill(1);
    site.cut_power(2);
    site.launch(2);
    wait_for_page(&site, 2);
    site.wait("the report of the outage", |site| log(site).contains("no server answers:"));
    assert_eq!(["web", "once", "deleted"].map(starts), [2, 1, 1]);

    site.launch(1);
    site.wait("the status", |site| field(site, "pod/web", ".status.containerStatuses[0].restartCount") == "1");
    site.wait("the end of the other pod", |site| field(site, "pod/once", ".status.phase") == "Failed");
    assert_eq!(field(&site, "pod/web", ".status.podIP"), address);
    assert_eq!(["web", "once", "deleted"].map(starts), [2, 1, 1]);
    assert_eq!(log(&site).matches("no server answers").count(), 1, "{}", log(&site));

    site.kubectl(r#"patch secret page -p {"stringData":{"index.html":"changed"}}"#);
    site.wait("the new Secret", |site| site.exec("web", "cat /page/index.html") == "changed");
}

#[test]
fn a_server_without_a_quorum_is_read_only_and_runs_its_pods() {
    let mut site = Site::start(0, &[]);
    let dir = tempfile::tempdir().unwrap();
    site.join("server", &["--disable-agent"]);
    wait_for_endpoints(&site, &["192.0.2.1", "192.0.2.2"]);
    site.join("server", &["--disable-agent"]);
    wait_for_endpoints(&site, &["192.0.2.1", "192.0.2.2", "192.0.2.3"]);
    site.kubectl("create secret generic page --from-literal=index.html=hello");
    run_counted(&site, dir.path(), "web", "n1", "Always");
    publish_web(&site);
    wait_for_page(&site, 1);
    let token = site.kubectl("create token default");

    site.kill(2);
    site.kill(3);
    site.wait("the loss of the quorum", |site| !site.is_api_at("192.0.2.1"));
    site.cut_power(1);
    site.launch(1);
    wait_for_page(&site, 1);
    assert!(!site.is_api_at("192.0.2.1"), "/readyz fails");
    assert_eq!(site.kubectl("get pods -o name"), "pod/web");
    assert_eq!(site.exec("web", "cat /page/index.html"), "hello");
    let refusal = site.try_kubectl("label pod web a=b").unwrap_err();
    assert!(refusal.contains("may be stale") && refusal.contains("no answer from n"), "{refusal}");
    assert!(refusal.contains("n2 (192.0.2.2:6443)") && refusal.contains("n3 (192.0.2.3:6443)"), "{refusal}");
    let as_account = site.curl(&format!("-k --oauth2-bearer {token} https://192.0.2.1:6443/api/v1/pods"));
    assert!(as_account.contains(r#""code": 503"#), "{as_account}");

    site.launch(2);
    site.wait("a write", |site| site.try_kubectl("label pod web a=b").is_ok());
    assert_eq!(fs::read_to_string(dir.path().join("web")).unwrap(), "++");
}
