//! Pods with devices of a plugin, devices of the host, and CPUs of their own.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use serde_json::{Value, json};
use skiff_kubelet::devices::cpus::CpuList;
use skiff_kubelet::devices::proto::{PodList, PodName};

use super::csi::{field, wait_for_pod};
use super::device_plugin::{Plugin, RESOURCE};
use super::site::{IMAGE, Site};

const STICK: &str = "devices.skiff.io/stick";
const DIALOUT: u32 = 20;

/// It bypasses the scheduler, so only the kubelet keeps it from a device. Its init container asks for the same.
fn add_pod(site: &Site, name: &str, limits: &Value) {
    let container = |name: &str, command: &str| json!({"name": name, "image": IMAGE, "command": ["sh", "-c", command], "resources": {"limits": limits}});
    let spec = json!({
        "nodeName": "n1", "terminationGracePeriodSeconds": 0, "securityContext": {"runAsUser": 1000, "runAsGroup": 1000},
        "initContainers": [container("init", "true")], "containers": [container("c", "exec sleep 9999")],
    });
    site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string());
}

fn wait_for_status(site: &Site, pod: &str, path: &str, text: &str) {
    let path = format!(".status.containerStatuses[0].{path}");
    site.wait(&format!("{text:?} in pod {pod}"), |site| field(site, &format!("pod/{pod}"), &path).contains(text));
}

fn wait_for_amounts(site: &Site, resource: &str, capacity: &str, allocatable: &str) {
    let amount = |list: &str| field(site, "node/n1", &format!(".status.{list}.{}", resource.replace('.', "\\.")));
    site.wait(&format!("{allocatable} of {capacity}"), |_| {
        amount("capacity") == capacity && amount("allocatable") == allocatable
    });
}

#[test]
fn no_device_is_given_to_two_pods() {
    let dev = tempfile::Builder::new().prefix("skiff-test-").tempdir_in("/dev").unwrap();
    let host_device = format!("--host-device=stick={}/tty*,as=/dev/stick", dev.path().display());
    let mut site = Site::start(0, &[&host_device, "--cpu-manager-policy=static", "--reserved-cpus=0"]);

    a_plugin_may_fail_and_be_replaced(&mut site);
    a_host_device_is_followed(&site, dev.path());
    cpus_are_exclusive_until_their_pod_ends(&site);
}

fn a_plugin_may_fail_and_be_replaced(site: &mut Site) {
    let kubelet = site.data_dir(1).join("agent/kubelet");
    site.wait("the kubelet's socket", |_| kubelet.join("device-plugins/kubelet.sock").exists());
    let plugin = Plugin::start(&kubelet, "1.sock");
    for name in ["cpu", "kubernetes.io/widget", STICK] {
        assert!(plugin.register("1.sock", name).unwrap_err().to_string().contains("cannot offer"), "{name}");
    }
    plugin.register("1.sock", RESOURCE).unwrap();
    wait_for_amounts(site, RESOURCE, "2", "2");

    let one = json!({RESOURCE: 1});
    for (name, device) in [("first", "a"), ("second", "b")] {
        add_pod(site, name, &one);
        wait_for_pod(site, name);
        assert_eq!(site.exec(name, "test -c /dev/widget && echo $DEVICES"), device);
    }
    add_pod(site, "third", &one);
    wait_for_status(site, "third", "state.waiting.message", "1 requested, 0 free");
    let name = PodName { name: "second".into(), namespace: "default".into() };
    let listed: PodList = plugin.call("pod-resources", "/v1.PodResourcesLister/Get", name).unwrap();
    assert_eq!(listed.pods[0].containers[0].devices[0].device_ids, ["b"]);

    plugin.broken.send_replace("a".into());
    wait_for_amounts(site, RESOURCE, "2", "1");
    wait_for_status(site, "first", "allocatedResourcesStatus[0].resources[0].health", "Unhealthy");
    drop(plugin);
    wait_for_amounts(site, RESOURCE, "2", "0");

    // Without its records and its plugin, the kubelet still knows what is a device, and who has it.
    let record = kubelet.join("pods").join(field(site, "pod/first", ".metadata.uid")).join("devices.json");
    site.kill(1);
    fs::write(record, "{").unwrap();
    site.launch(1);
    wait_for_status(site, "third", "state.waiting.message", "no device plugin is registered");
    site.wait("the removal of old sockets", |_| !kubelet.join("device-plugins/1.sock").exists());
    let plugins = ["2.sock", "3.sock"].map(|socket| (Plugin::start(&kubelet, socket), socket));
    for (plugin, socket) in &plugins {
        site.wait("a registration", |_| plugin.register(socket, RESOURCE).is_ok());
    }
    let [replaced, _current] = plugins;
    drop(replaced);
    wait_for_amounts(site, RESOURCE, "2", "2");
    wait_for_status(site, "third", "state.waiting.message", "1 requested, 0 free");

    site.kubectl("delete pod second");
    wait_for_pod(site, "third");
    assert_eq!(site.exec("third", "echo $DEVICES"), "b");
    assert_eq!(field(site, "pod/first", ".status.containerStatuses[0].restartCount"), "0");
    site.kubectl("delete pod first third");
}

fn a_host_device_is_followed(site: &Site, dev: &Path) {
    // Copies of /dev/zero and /dev/full, which appear with their owner as after udev's rules.
    let plug = |name: &str, minor| {
        let new = dev.join("new");
        mknod(&new, SFlag::S_IFCHR, Mode::empty(), makedev(1, minor)).unwrap();
        chown(&new, None, Some(DIALOUT)).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(0o660)).unwrap();
        fs::rename(new, dev.join(name)).unwrap();
    };
    let read = "head -c 1 $SKIFF_DEVICE_STICK >/dev/null && stat -c %T /dev/stick";

    add_pod(site, "reader", &json!({STICK: 1}));
    wait_for_status(site, "reader", "state.waiting.reason", "DeviceUnavailable");
    plug("tty0", 5);
    site.wait("the device", |site| site.exec("reader", read) == "5");
    wait_for_amounts(site, STICK, "1", "1");

    fs::remove_file(dev.join("tty0")).unwrap();
    wait_for_amounts(site, STICK, "0", "0");
    wait_for_status(site, "reader", "state.waiting.reason", "DeviceUnavailable");
    plug("tty1", 7);
    site.wait("the device under another name", |site| site.exec("reader", read) == "7");
    assert_eq!(site.kubectl("get events --field-selector=involvedObject.name=reader,reason=BackOff -o name"), "");
    site.kubectl("delete pod reader");
}

fn cpus_are_exclusive_until_their_pod_ends(site: &Site) {
    let cpus = |pod: &str| {
        let list = site.exec(pod, "grep Cpus_allowed_list /proc/1/status | cut -f2");
        list.parse::<CpuList>().unwrap_or_default().0
    };
    add_pod(site, "shared", &json!({}));
    wait_for_pod(site, "shared");
    let all = cpus("shared");

    add_pod(site, "pinned", &json!({"cpu": 1, "memory": "64Mi"}));
    wait_for_pod(site, "pinned");
    let own = cpus("pinned");
    assert!(own.len() == 1 && !own.contains(&0), "{own:?}");
    site.wait("the others to leave that CPU", |_| cpus("shared") == &all - &own);

    site.kubectl("delete pod pinned");
    site.wait("the CPU to be shared again", |_| cpus("shared") == all);
}
