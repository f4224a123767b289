//! Changes of a running pod's memory, with the real kernel.

use serde_json::{Value, json};

use super::csi::field;
use super::site::{IMAGE, Site};

/// Keeps 40 MB in the shell, and needs about twice that to read them.
const HOLDS_MEMORY: &str = "held=$(seq 5000000); echo >/tmp/held; while sleep 1; do :; done";

fn container(memory: &str) -> Value {
    let amounts = json!({"memory": memory});
    json!({"name": "c", "resources": {"requests": amounts, "limits": amounts}})
}

fn resize(site: &Site, memory: &str) {
    let mut pod: Value = serde_json::from_str(&site.kubectl("get pod p -o json")).unwrap();
    pod["metadata"]["resourceVersion"] = "".into();
    pod["spec"]["containers"][0]["resources"] = container(memory)["resources"].clone();
    let replace = ["replace", "--raw", "/api/v1/namespaces/default/pods/p/resize", "-f", "-"];
    site.kubectl_with(&replace, Some(&pod.to_string())).unwrap();
}

#[test]
fn more_memory_ends_a_crash_loop_and_less_than_is_used_kills_nothing() {
    let site = Site::start(0, &[]);
    let status = |site: &Site, path: &str| field(site, "pod/p", &format!(".status.containerStatuses[0].{path}"));
    let in_progress = |site: &Site| field(site, "pod/p", r#".status.conditions[?(@.type=="PodResizeInProgress")]"#);

    let mut small = container("24Mi");
    small["image"] = IMAGE.into();
    small["command"] = json!(["sh", "-c", HOLDS_MEMORY]);
    small["volumeMounts"] = json!([{"name": "tmp", "mountPath": "/tmp"}]);
    let volumes = json!([{"name": "tmp", "emptyDir": {}}]);
    let spec = json!({"nodeName": "n1", "terminationGracePeriodSeconds": 0, "containers": [small], "volumes": volumes});
    site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec}).to_string());
    site.wait("the crash loop", |site| status(site, "state.waiting.reason") == "CrashLoopBackOff");

    resize(&site, "400Mi");
    site.wait("the memory to be held", |site| site.try_kubectl("exec p -- cat /tmp/held").is_ok());
    let id = status(&site, "containerID");

    resize(&site, "16Mi");
    site.wait("the refusal", |site| in_progress(site).contains("memory limit (16777216) below current usage"));
    assert_eq!(status(&site, "resources.limits.memory"), "400Mi");

    resize(&site, "300Mi");
    site.wait("the resize", |site| status(site, "resources.limits.memory") == "300Mi" && in_progress(site).is_empty());
    assert_eq!(status(&site, "containerID"), id);
}
