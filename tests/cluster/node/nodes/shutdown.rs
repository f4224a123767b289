//! A node whose machine shuts down, and what its pods do after the next start.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::json;

use super::csi::{field, wait_for_pod};
use super::site::{IMAGE, Site};

/// It logs its life in the file `events` of `dir`, and exits with 0 on SIGTERM.
fn run_pod(site: &Site, dir: &Path, name: &str, restart_policy: &str, class: &str) {
    let log = |what: &str| format!("echo {name} {what} >>/host/events");
    let script =
        format!("trap '{}; exit 0' TERM; echo run >>/scratch/runs; {}; sleep 9999 & wait", log("ends"), log("starts"));
    let container = json!({
        "name": "c", "image": IMAGE, "command": ["sh", "-c", if name == "done" { log("starts") } else { script }],
        "lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", log("prepares")]}}},
        "volumeMounts": [{"name": "host", "mountPath": "/host"}, {"name": "scratch", "mountPath": "/scratch"}],
    });
    let volumes = json!([{"name": "host", "hostPath": {"path": dir}}, {"name": "scratch", "emptyDir": {}}]);
    let spec = json!({"restartPolicy": restart_policy, "priorityClassName": class, "containers": [container], "volumes": volumes});
    site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string());
}

#[test]
fn pods_stop_in_order_and_run_again_unless_they_must_not() {
    let mut site = Site::start(0, &[]);
    let dir = tempfile::tempdir().unwrap();
    let events = || fs::read_to_string(dir.path().join("events")).unwrap_or_default();
    let count = |event: &str| events().lines().filter(|line| *line == event).count();
    for (name, restart_policy, class) in [
        ("web", "Always", ""),
        ("job", "OnFailure", ""),
        ("once", "Never", ""),
        ("done", "OnFailure", ""),
        ("driver", "Always", "system-node-critical"),
    ] {
        run_pod(&site, dir.path(), name, restart_policy, class);
    }
    site.wait("all pods", |site| {
        events().lines().count() == 5 && field(site, "pod/done", ".status.phase") == "Succeeded"
    });

    site.stop(1, Signal::SIGTERM);
    assert_eq!(events().lines().count(), 5, "pods outlive the service");
    site.launch(1);
    site.wait("the kubelet", |site| site.exec("driver", "echo up") == "up" && site.exec("web", "echo up") == "up");

    site.stop(1, Signal::SIGPWR);
    assert!(events().ends_with("driver prepares\ndriver ends\n"), "{}", events());
    for name in ["web", "job", "once"] {
        assert_eq!([count(&format!("{name} prepares")), count(&format!("{name} ends"))], [1, 1], "{}", events());
    }

    site.launch(1);
    for name in ["web", "job", "driver"] {
        site.wait(name, |_| count(&format!("{name} starts")) == 2);
        wait_for_pod(&site, name);
    }
    site.wait("the data of an emptyDir", |site| site.exec("web", "cat /scratch/runs") == "run\nrun");
    site.wait("the pod that must not run twice", |site| field(site, "pod/once", ".status.phase") == "Failed");
    assert_eq!([count("once starts"), count("done starts")], [1, 1]);
    assert_eq!(field(&site, "pod/done", ".status.phase"), "Succeeded");
}
