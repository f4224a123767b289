//! The CNI plugin, called as containerd calls it, on real network namespaces.

use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use serde_json::{Value, json};
use skiff_harness::binary;
use skiff_harness::network::{self, ip};
use skiff_harness::require_root;
use skiff_network::netlink;
use skiff_network::netlink::Links;

/// Two pods, a bridge of their own, and the plugin under its name.
struct Fixture {
    dir: tempfile::TempDir,
    bridge: String,
    subnet: &'static str,
    pods: Vec<String>,
}

impl Fixture {
    /// The bridges are in the machine's namespace, so tests that share a subnet would take each other's packets.
    fn new(pods: usize, subnet: &'static str) -> Self {
        require_root();
        static MADE: AtomicU32 = AtomicU32::new(0);
        let id = format!("{}{}", std::process::id() % 100_000, char::from(b'a' + MADE.fetch_add(1, Relaxed) as u8));
        let dir = tempfile::tempdir().unwrap();
        symlink(binary(), dir.path().join("skiff-cni")).unwrap();
        let pods: Vec<String> = (0..pods).map(|n| format!("skt{id}-{n}")).collect();
        for pod in &pods {
            network::add_namespace(pod);
        }
        Self { dir, bridge: format!("skt{id}"), subnet, pods }
    }

    fn call(&self, command: &str, pod: &str) -> (bool, Value) {
        let config = json!({
            "cniVersion": "1.0.0", "name": "test", "type": "skiff-cni", "bridge": self.bridge,
            "subnet": self.subnet, "stateDir": self.dir.path().join("ips"), "mtu": 1400,
        });
        let mut child = Command::new(self.dir.path().join("skiff-cni"))
            .env("CNI_COMMAND", command)
            .env("CNI_CONTAINERID", pod)
            .env("CNI_NETNS", format!("/var/run/netns/{pod}"))
            .env("CNI_IFNAME", "eth0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(config.to_string().as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.success(), serde_json::from_slice(&output.stdout).unwrap_or(Value::Null))
    }

    /// The bridge's.
    fn hardware_address(&self) -> String {
        std::fs::read_to_string(format!("/sys/class/net/{}/address", self.bridge)).unwrap()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        for pod in &self.pods {
            network::remove_namespace(pod);
        }
        let _ = Command::new("ip").args(["link", "del", &self.bridge]).stderr(Stdio::null()).status();
    }
}

#[test]
fn pods_reach_each_other_and_leave_nothing() {
    let fixture = Fixture::new(2, "10.99.7.0/24");
    let [a, b] = &fixture.pods[..] else { unreachable!() };
    let (ok, first) = fixture.call("ADD", a);
    assert!(ok, "{first}");
    assert_eq!(first["ips"][0]["address"], "10.99.7.2/24");
    assert_eq!(first["routes"][0]["gw"], "10.99.7.1");
    assert_eq!(fixture.call("ADD", b).1["ips"][0]["address"], "10.99.7.3/24");

    ip(&["netns", "exec", a, "ping", "-q", "-c1", "-W2", "10.99.7.3"]);
    ip(&["netns", "exec", a, "ping", "-q", "-c1", "-W2", "10.99.7.1"]);
    assert!(fixture.call("CHECK", a).0);

    // Called again for the same pod, as after a crash of the runtime, nothing changes.
    assert_eq!(fixture.call("DEL", a), (true, Value::Null));
    assert_eq!(fixture.call("DEL", a), (true, Value::Null));
    assert!(!fixture.call("CHECK", a).0);
    assert_eq!(fixture.call("DEL", b), (true, Value::Null));
    let kept = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().contains('.');
    let left: Vec<_> = std::fs::read_dir(ips(&fixture)).unwrap().flatten().filter(kept).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn the_bridge_keeps_its_hardware_address_when_pods_come_and_go() {
    let fixture = Fixture::new(3, "10.99.8.0/24");
    let call = |command: &str, pod: &str| assert!(fixture.call(command, pod).0, "{command} {pod}");
    call("ADD", &fixture.pods[0]);
    let first = fixture.hardware_address();
    call("ADD", &fixture.pods[1]);
    call("DEL", &fixture.pods[0]);
    assert_eq!(fixture.hardware_address(), first);
    call("DEL", &fixture.pods[1]);
    assert_eq!(fixture.hardware_address(), first);
}

/// A bridge whose address was never set has the lowest one of its ports.
#[test]
fn an_existing_bridge_keeps_the_address_that_its_pods_know() {
    let fixture = Fixture::new(3, "10.99.9.0/24");
    ip(&["link", "add", &fixture.bridge, "type", "bridge"]);
    for pod in &fixture.pods {
        assert!(fixture.call("ADD", pod).0);
    }
    let known = fixture.hardware_address();
    let bridge = fixture.bridge.clone();
    let configure = |links: Links| async move {
        let index = links.index(&bridge).await?.expect("the bridge");
        links.configure_bridge(index, &bridge).await
    };
    netlink::in_namespace(Path::new("/proc/self/ns/net"), configure).unwrap();
    let accepts_routers = std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{}/accept_ra", fixture.bridge));
    assert!(accepts_routers.ok().is_none_or(|value| value.trim() == "0"));
    assert_eq!(fixture.hardware_address(), known);
    for pod in &fixture.pods {
        assert!(fixture.call("DEL", pod).0);
        assert_eq!(fixture.hardware_address(), known);
    }
}

#[test]
fn a_config_without_a_subnet_is_refused_in_cni_terms() {
    let fixture = Fixture::new(0, "10.99.10.0/24");
    let mut child = Command::new(fixture.dir.path().join("skiff-cni"))
        .env("CNI_COMMAND", "ADD")
        .env("CNI_CONTAINERID", "x")
        .env("CNI_NETNS", "/nowhere")
        .env("CNI_IFNAME", "eth0")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(br#"{"cniVersion":"1.0.0","type":"skiff-cni"}"#).unwrap();
    let output = child.wait_with_output().unwrap();
    let failure: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.success(), &failure["code"]), (false, &json!(7)));
}

fn ips(fixture: &Fixture) -> std::path::PathBuf {
    Path::new(fixture.dir.path()).join("ips")
}
