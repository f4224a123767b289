//! Pods with ResourceClaims, from the scheduler to the driver and back.

use serde_json::{Value, json};

use super::csi::{field, wait_for_pod};
use super::dra_driver::{Driver, NAME};
use super::site::{IMAGE, Site};

fn add(site: &Site, kind: &str, name: &str, spec: &Value) {
    let api_version = if kind == "Pod" { "v1" } else { "resource.k8s.io/v1" };
    site.apply(&json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}).to_string());
}

fn add_pod(site: &Site, name: &str, command: &str, claims: &Value, resources: &Value) {
    let container = json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", command], "resources": resources});
    let spec = json!({"terminationGracePeriodSeconds": 1, "restartPolicy": "Never", "resourceClaims": claims, "containers": [container]});
    add(site, "Pod", name, &spec);
}

/// `source` is the field of the pod's claim that names `gpu`.
fn add_user(site: &Site, name: &str, source: &str, command: &str) {
    add_pod(site, name, command, &json!([{"name": "d", source: "gpu"}]), &json!({"claims": [{"name": "d"}]}));
}

fn wait_for_field(site: &Site, object: &str, path: &str, text: &str) {
    site.wait(&format!("{text:?} in {object}"), |site| field(site, object, path).contains(text));
}

#[test]
fn a_claimed_device_goes_to_the_next_pod_only_after_it_is_unprepared() {
    let mut site = Site::start(0, &[]);
    let kubelet = site.data_dir(1).join("agent/kubelet");
    site.wait("the plugin registry", |_| kubelet.join("plugins_registry").exists());
    let driver = Driver::start(&kubelet);

    let claim = json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}});
    add(&site, "DeviceClass", "gpu", &json!({"extendedResourceName": "skiff.test/gpu"}));
    add(&site, "ResourceClaim", "gpu", &claim);
    add(&site, "ResourceClaimTemplate", "gpu", &json!({"spec": claim}));
    let pool = json!({"name": "n1", "generation": 1, "resourceSliceCount": 1});
    add(
        &site,
        "ResourceSlice",
        "s",
        &json!({"driver": NAME, "nodeName": "n1", "pool": pool, "devices": [{"name": "a"}]}),
    );

    // Two pods share a claim, which is prepared once. A third has to wait for the device.
    for name in ["first", "second"] {
        add_user(&site, name, "resourceClaimName", "exec sleep 9999");
        wait_for_pod(&site, name);
    }
    add_user(&site, "third", "resourceClaimTemplateName", "true");
    wait_for_field(&site, "pod/third", ".status.conditions[0].message", "cannot allocate all claims");
    driver.is_healthy.send_replace(false);
    wait_for_field(&site, "pod/first", ".status.containerStatuses[0].allocatedResourcesStatus", "Unhealthy");
    site.kubectl("delete pod first");
    assert_eq!(driver.calls(), ["prepare gpu"]);

    // The last user ends after skiff and the driver have crashed, and the driver fails at first.
    drop(driver);
    site.kill(1);
    let driver = Driver::start(&kubelet);
    driver.fail_with("stuck");
    site.launch(1);
    site.wait("the server", |site| field(site, "pod/second", ".metadata.name") == "second");
    site.kubectl("delete pod second --wait=false");
    site.wait("the driver's error", |site| site.kubectl("get events").contains("ResourceClaim gpu: stuck"));
    assert_eq!(field(&site, "pod/second", ".status.phase"), "Running");
    assert_eq!(field(&site, "pod/third", ".spec.nodeName"), "");

    // Force frees the claim, but not the device.
    site.kubectl("delete pod second --force");
    wait_for_field(&site, "pod/third", ".status.containerStatuses[0].state.waiting.message", "is still prepared");

    driver.fail_with("");
    wait_for_field(&site, "pod/third", ".status.phase", "Succeeded");
    let generated = field(&site, "pod/third", ".status.resourceClaimStatuses[0].resourceClaimName");
    assert_eq!(
        driver.calls(),
        ["unprepare gpu".to_owned(), format!("prepare {generated}"), format!("unprepare {generated}")]
    );

    // An extended resource needs no claim of the user's. Generated claims go when their pods have ended.
    add_pod(&site, "plain", "true", &json!([]), &json!({"limits": {"skiff.test/gpu": 1}}));
    wait_for_field(&site, "pod/plain", ".status.phase", "Succeeded");
    assert!(driver.calls()[3].starts_with("prepare plain-extended-resources-"), "{:?}", driver.calls());
    site.wait("the end of generated claims", |site| site.kubectl("get resourceclaims -o name").lines().count() == 1);

    drop(driver);
    site.wait("the removal of the dead driver's slice", |site| site.kubectl("get resourceslices -o name").is_empty());
}
