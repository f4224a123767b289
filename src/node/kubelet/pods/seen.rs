//! The state of a pod in the container runtime: its sandboxes and containers.

use std::net::IpAddr;

use crate::devices::records::Granted;
use skiff_object::{Timestamp, TreePath};
use skiff_pod::spec::NodePod;

/// Both lists are sorted, newest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Seen {
    pub sandboxes: Vec<Sandbox>,
    pub instances: Vec<Instance>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sandbox {
    pub id: String,
    pub attempt: u32,
    pub is_ready: bool,
    pub on_host_network: bool,
    pub ips: Vec<String>,
}

/// A container in the runtime: one run of a container of the specification.
#[derive(Clone, Debug, PartialEq)]
pub struct Instance {
    pub id: String,
    pub name: String,
    /// Number of earlier starts.
    pub attempt: u32,
    pub sandbox_id: String,
    pub state: State,
    pub created_at: Timestamp,
    pub image: String,
    pub image_id: String,
    /// Hash of the fields that require a new container when they change.
    pub spec_hash: String,
    pub log_path: String,
    /// User of the first process, if the runtime reports it.
    pub user: Option<User>,
    /// Container paths of recursively read-only mounts.
    pub recursive_read_only: Vec<String>,
    pub devices: Granted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub uid: i64,
    pub gid: i64,
    pub supplemental_groups: Vec<i64>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum State {
    /// Created, but not started or failed to start.
    Created,
    Running {
        started_at: Timestamp,
    },
    Exited(Exit),
    /// The runtime does not know its state.
    Unknown,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Exit {
    pub code: i32,
    pub reason: String,
    pub message: String,
    pub started_at: Option<Timestamp>,
    pub finished_at: Timestamp,
}

impl Exit {
    /// The code that decides about an init container. Its work is incomplete if the kernel has killed one of its processes,
    /// whatever the first one says.
    pub(crate) fn code_of_init(&self) -> i32 {
        if self.code == 0 && self.reason == "OOMKilled" { 137 } else { self.code }
    }
}

impl Seen {
    /// The newest run of a container.
    pub fn newest(&self, name: &str) -> Option<&Instance> {
        self.instances.iter().find(|instance| instance.name == name)
    }

    /// The newest run of a container in `sandbox`.
    pub(crate) fn newest_in(&self, name: &str, sandbox: &Sandbox) -> Option<&Instance> {
        self.instances.iter().find(|instance| instance.name == name && instance.sandbox_id == sandbox.id)
    }

    /// The run before the newest one.
    pub fn previous(&self, name: &str) -> Option<&Instance> {
        self.instances.iter().filter(|instance| instance.name == name).nth(1)
    }

    /// Where probes and hooks reach the pod; empty if it has no address.
    pub(crate) fn pod_ip(&self, pod: &NodePod, node_ips: &[IpAddr]) -> String {
        // Of an orphan, only the sandbox tells that.
        let on_host_network = self.sandboxes.first().is_some_and(|sandbox| sandbox.on_host_network);
        let address = match pod.spec.host_network || on_host_network {
            true => node_ips.first().map(IpAddr::to_string),
            false => self.sandboxes.first().and_then(|sandbox| sandbox.ips.first().cloned()),
        };
        address.unwrap_or_default()
    }

    /// Leaves each sandbox one address of each family, first that of the node's primary family.
    ///
    /// A pod that has a `podIP` keeps its family: its programs may listen only there, and would fail their probes.
    pub(crate) fn order_ips(&mut self, pod: &NodePod, node_ips: &[IpAddr]) {
        let is_ipv6_first = match pod.status.text("podIP") {
            "" => node_ips.first().is_some_and(IpAddr::is_ipv6),
            reported => reported.contains(':'),
        };
        for sandbox in &mut self.sandboxes {
            sandbox.ips.sort_by_key(|ip| ip.contains(':') != is_ipv6_first);
            sandbox.ips.dedup_by_key(|ip| ip.contains(':'));
        }
    }

    pub fn instance(&self, id: &str) -> Option<&Instance> {
        self.instances.iter().find(|instance| instance.id == id)
    }

    pub fn running(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(|instance| instance.is_running())
    }

    /// IDs of sandboxes and containers that are running.
    pub(crate) fn live_ids(&self) -> impl Iterator<Item = &String> {
        let sandboxes = self.sandboxes.iter().filter(|sandbox| sandbox.is_ready).map(|sandbox| &sandbox.id);
        sandboxes.chain(self.running().map(|instance| &instance.id))
    }

    /// Whether all sandboxes and containers have stopped.
    pub(crate) fn is_quiet(&self) -> bool {
        !self.sandboxes.iter().any(|sandbox| sandbox.is_ready) && !self.instances.iter().any(Instance::may_run)
    }

    /// A container that is "created" in a dead sandbox may have run: containerd records a start only when the process
    /// runs, and the power can fail in between. It ends like those whose start was recorded.
    pub(crate) fn end_stranded(&mut self) {
        for instance in self.instances.iter_mut().filter(|instance| instance.state == State::Created) {
            if self.sandboxes.iter().any(|sandbox| sandbox.id == instance.sandbox_id && !sandbox.is_ready) {
                instance.state = State::Exited(Exit {
                    code: 255,
                    reason: "Unknown".into(),
                    message: "The sandbox ended while the container was starting.".into(),
                    started_at: None,
                    finished_at: instance.created_at,
                });
            }
        }
    }

    pub fn sort(&mut self) {
        self.sandboxes.sort_by_key(|sandbox| std::cmp::Reverse(sandbox.attempt));
        self.instances.sort_by_key(|instance| std::cmp::Reverse((instance.attempt, instance.created_at)));
    }
}

impl Instance {
    pub fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    /// Whether it may have processes.
    pub(crate) fn may_run(&self) -> bool {
        matches!(self.state, State::Running { .. } | State::Unknown)
    }

    pub fn exit(&self) -> Option<&Exit> {
        match &self.state {
            State::Exited(exit) => Some(exit),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_reached_in_the_primary_family_of_its_node() {
        let ips = ["10.0.0.2", "10.0.0.3", "fd00::2"].map(str::to_owned).into();
        let mut seen = Seen { sandboxes: vec![Sandbox { ips, ..Sandbox::default() }], instances: Vec::new() };
        let node_ips = ["fd00::1".parse().unwrap()];
        seen.order_ips(&NodePod::default(), &node_ips);
        assert_eq!(seen.sandboxes[0].ips, ["fd00::2", "10.0.0.2"]);

        let mut pod = NodePod::default();
        assert_eq!(seen.pod_ip(&pod, &node_ips), "fd00::2");
        pod.spec.host_network = true;
        assert_eq!(seen.pod_ip(&pod, &node_ips), "fd00::1");
    }

    #[test]
    fn a_pod_keeps_the_family_of_the_address_that_it_has() {
        let ips = ["fd00::2", "10.0.0.2"].map(str::to_owned).into();
        let mut seen = Seen { sandboxes: vec![Sandbox { ips, ..Sandbox::default() }], instances: Vec::new() };
        let pod = NodePod { status: skiff_object::tree::json!({"podIP": "10.0.0.2"}), ..NodePod::default() };
        seen.order_ips(&pod, &["fd00::1".parse().unwrap()]);
        assert_eq!(seen.sandboxes[0].ips, ["10.0.0.2", "fd00::2"]);
    }
}
