//! What else runs on this machine and shares something with a node: other instances of skiff, and other kubelets.

use std::fs;
use std::path::Path;

use super::layout::file_name;
use super::processes;
use skiff_config::DATA_DIR;

/// The directory of most kubelets. A node with the default data directory makes it a link, if it does not exist.
pub const KUBELET_DIR: &str = "/var/lib/kubelet";
/// `/sys/class/net` may show another namespace.
const LINKS: &str = "/proc/net/dev";

pub fn is_kubelet_dir_linked() -> bool {
    let own_targets = [Path::new("skiff/agent/kubelet"), &Path::new(DATA_DIR).join("agent/kubelet")];
    fs::read_link(KUBELET_DIR).is_ok_and(|target| own_targets.contains(&target.as_path()))
}

/// The name of another kubelet that runs here. One in a container has files of its own, and does not count.
pub fn other_kubelet() -> Option<&'static str> {
    let own_mounts = fs::read_link("/proc/self/ns/mnt").ok();
    let mut pids = processes::all();
    pids.retain(|pid| fs::read_link(format!("/proc/{pid}/ns/mnt")).ok() == own_mounts);
    pids.into_iter().find_map(|pid| kubelet_of(&processes::arguments(pid).join(" ")))
}

/// Whether an instance other than that of `own_bridge` has a pod network in this network namespace.
pub fn has_other_instance(own_bridge: &str) -> bool {
    fs::read_to_string(LINKS).is_ok_and(|links| has_other_bridge(&links, own_bridge))
}

/// The bridges of all instances in this network namespace.
pub fn bridges() -> std::io::Result<Vec<String>> {
    Ok(bridges_in(&fs::read_to_string(LINKS)?).map(str::to_owned).collect())
}

/// k3s rewrites its arguments as one. Its shims outlive it, with their pods.
fn kubelet_of(command: &str) -> Option<&'static str> {
    let mut words = command.split(' ');
    let program = file_name(Path::new(words.next()?));
    match (&*program, words.next()) {
        ("kubelet", _) => Some("kubelet"),
        ("k3s", Some("server" | "agent")) | ("k3s-server" | "k3s-agent", _) => Some("k3s"),
        ("containerd-shim-runc-v2", _) if command.contains(" /run/k3s/") => Some("k3s"),
        _ => None,
    }
}

fn has_other_bridge(links: &str, own_bridge: &str) -> bool {
    bridges_in(links).any(|name| name != own_bridge)
}

fn bridges_in(links: &str) -> impl Iterator<Item = &str> {
    let is_instance = |id: &str| id == "0" || (id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let names = links.lines().filter_map(|line| Some(line.split_once(':')?.0.trim()));
    names.filter(move |name| name.strip_prefix("skiff").is_some_and(is_instance))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k3s_is_known_by_its_process_or_by_the_pods_that_it_has_left() {
        let shim = |socket: &str| kubelet_of(&format!("/a/containerd-shim-runc-v2 -id 1 -address {socket}"));
        assert_eq!(kubelet_of("/usr/local/bin/k3s server"), Some("k3s"));
        assert_eq!(kubelet_of("/usr/bin/kubelet --config /a"), Some("kubelet"));
        assert_eq!(shim("/run/k3s/containerd/containerd.sock"), Some("k3s"));

        assert_eq!(shim("/run/containerd/containerd.sock"), None);
        assert_eq!(kubelet_of("k3s kubectl get pods"), None);
        assert_eq!(kubelet_of(""), None);
    }

    #[test]
    fn only_the_bridge_of_another_instance_counts() {
        let links = "Inter-| Receive\n    lo: 1 2\nskiff0: 1 2\nskiffvm1: 1 2\n";
        assert!(!has_other_bridge(links, "skiff0"));
        assert!(has_other_bridge(links, "skiff0123abcd"));
        assert!(has_other_bridge("skiff0123abcd: 1 2\n", "skiff0"));
    }
}
