//! Whether the ready pods of a Service accept requests at the ports to which it sends.
//!
//! Their sockets decide. Where those are not known, the ports that the pods declare give a suspicion.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::observed::Sockets;
use crate::policies;
use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Reader, SLOW_GRACE_SECS, condition, kubectl};
use skiff_object::{ObjectRef, Tree, TreePath};

pub const WRONG_TARGET_PORT: &str = "WrongTargetPort";
const LISTED_MAX: usize = 8;
/// What it counts for to compare two ports, as often as an examination does.
const COMPARISON_WORK: usize = 64;

/// A Service, and the ports of it that are in question.
pub struct Front<'a> {
    pub service: &'a ObjectRef,
    pub tree: &'a Tree,
    pub ports: &'a [Tree],
    /// An Ingress, a route or a webhook sends to it.
    pub is_used: bool,
}

/// A port of a pod.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Target<'a> {
    pub protocol: &'a str,
    pub number: i64,
}

struct Sample<'a> {
    pod: &'a ObjectRef,
    tree: Tree,
    sockets: Option<&'a Sockets>,
}

/// `pods` are one ready pod of each workload that the Service selects.
pub fn problem<'a>(reader: &Reader<'a>, front: &Front<'_>, pods: &[&'a ObjectRef]) -> Option<Problem> {
    let samples: Vec<Sample<'_>> = pods.iter().map(|pod| Sample::of(reader, pod)).collect();
    let port_count = front.tree.items("spec.ports").len();
    if !samples.iter().all(|it| may_compare(reader, port_count, &it.tree)) {
        return None;
    }

    let is_lacking = |port: &&Tree| samples.iter().all(|it| number(port, &it.tree).is_none());
    if let Some(name) = front.ports.iter().filter_map(|port| port.at("targetPort")).find(is_lacking) {
        let message = format!("it sends to a port with the name {}, which its pods do not declare", name.as_str()?);
        let remedy = "Correct `targetPort`, or give that name to a port of the container.";
        return Some(Problem::new(WRONG_TARGET_PORT, front.service, &message, remedy));
    }

    // A pod that lacks a named port is no endpoint.
    let endpoints: Vec<&Sample<'_>> = samples.iter().filter(|it| !targets(front.ports, &it.tree).is_empty()).collect();
    let first = endpoints.first()?;

    let mut faults: Vec<Problem> = endpoints.iter().filter_map(|it| it.fault(reader, front)).collect();
    let Some(mut fault) = faults.pop() else {
        let is_shown = first.sockets.is_some_and(|sockets| !sockets.tcp.is_empty() || !sockets.udp.is_empty());
        let suspicion = if is_shown { None } else { of_declared(front, &endpoints) };
        return suspicion.or_else(|| policies::of_service(reader, front, first.pod, &first.tree));
    };

    let is_served = |it: &&Sample<'_>| it.sockets.is_some() && it.fault(reader, front).is_none();
    if let Some(served) = endpoints.iter().copied().find(is_served) {
        fault.reason = "SelectorTooWide".into();
        fault.remedy = format!(
            "It selects pods of several workloads, and {} does listen. Narrow its selector, or correct the other pods.",
            served.pod.key().name()
        );
    }
    Some(fault)
}

/// Accounts for looking up so many ports in `pod`, if the limit allows that.
pub fn may_compare(reader: &Reader<'_>, times: usize, pod: &Tree) -> bool {
    reader.spend(times * (containers(pod).count() + declared(pod).count()) * COMPARISON_WORK);
    !reader.is_spent()
}

/// The ports of `pod` to which these ports of a Service lead.
pub fn targets<'t>(ports: &'t [Tree], pod: &Tree) -> Vec<Target<'t>> {
    let target =
        |port: &'t Tree| Some(Target { protocol: protocol(port), number: number(port.at("targetPort")?, pod)? });
    ports.iter().filter_map(target).collect()
}

/// What a port's number or name means in `pod`.
pub fn number(port: &Tree, pod: &Tree) -> Option<i64> {
    port.as_i64().or_else(|| declared(pod).find(|it| it.at("name") == Some(port))?.int("containerPort"))
}

/// The remedy for a policy that has the port of a Service.
pub fn instead_of_service(target: Target<'_>, own: Target<'_>) -> String {
    format!("A policy names the ports of pods: allow {} instead of the Service's port {}.", target.number, own.number)
}

pub fn protocol(port: &Tree) -> &str {
    port.at("protocol").and_then(Tree::as_str).unwrap_or("TCP")
}

pub fn listed<T: Ord + ToString>(all: impl Iterator<Item = T>) -> String {
    let all: Vec<String> = all.collect::<BTreeSet<T>>().iter().take(LISTED_MAX).map(T::to_string).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

impl<'a> Sample<'a> {
    fn of(reader: &Reader<'a>, pod: &'a ObjectRef) -> Self {
        let tree = reader.tree(pod);
        let sockets = if may_hide_its_sockets(&tree) { None } else { reader.sockets(pod) };
        Self { pod, tree, sockets }
    }

    fn fault(&self, reader: &Reader<'_>, front: &Front<'_>) -> Option<Problem> {
        let sockets = self.sockets?;
        let open: Vec<&SocketAddr> = sockets.tcp.iter().chain(&sockets.udp).filter(|it| !is_loopback(it)).collect();

        // Without a readiness probe, a pod is ready while its program starts.
        let ready_secs = reader.secs_since(condition(&self.tree, "Ready")?.text("lastTransitionTime"))?;
        let has_begun = !sockets.tcp.is_empty();
        if ready_secs < if has_begun { FAILURE_GRACE_SECS } else { SLOW_GRACE_SECS } {
            return None;
        }

        let targets = targets(front.ports, &self.tree);
        reader.spend(targets.len() * (targets.len() + sockets.tcp.len() + sockets.udp.len()));
        let dead: Vec<&Target<'_>> = targets
            .iter()
            .filter(|it| bound(sockets, it).is_some_and(|all| all.into_iter().all(is_loopback)))
            .collect();
        let name = self.pod.key().name();
        if let Some(address) = dead.iter().find_map(|target| bound(sockets, target)?.pop()) {
            let message = format!("its pod {name} listens only at {address}, which other pods cannot reach");
            let remedy = "Let the program listen at 0.0.0.0 or `::`.";
            return Some(Problem::new("ListensOnLoopback", front.service, &message, remedy));
        }

        // Charts give their Services ports for features that are turned off, but they declare those ports.
        let has_spare = open.iter().any(|it| targets.iter().all(|target| target.number != i64::from(it.port())));
        let has_other_protocol = |target: &Target<'_>| {
            let is_only = targets.iter().filter(|other| other.number == target.number).count() == 1;
            is_only && open.iter().any(|it| i64::from(it.port()) == target.number)
        };
        let is_mistaken =
            |target: &&&Target<'_>| (has_spare && !declares(&self.tree, target.number)) || has_other_protocol(target);
        let target = if dead.len() == targets.len() { dead.first() } else { dead.iter().find(is_mistaken) }?;

        let sends = format!("it sends to the {} port {}", target.protocol, target.number);
        if open.is_empty() {
            // Charts also run whole components that are turned off, as Argo CD does with Dex.
            let is_exposed = front.is_used || matches!(front.tree.text("spec.type"), "NodePort" | "LoadBalancer");
            if !is_exposed && declares(&self.tree, target.number) {
                return None;
            }
            let message = format!("{sends}, but its pod {name} listens at no port");
            let remedy = format!(
                "See {}. If that pod is not meant, correct the selector.",
                kubectl(self.pod, &format!("logs {name}"))
            );
            return Some(Problem::new("NothingListens", front.service, &message, &remedy));
        }
        let tcp = sockets.tcp.iter().filter(|it| !is_loopback(it)).map(|it| format!("TCP {}", it.port()));
        let udp = sockets.udp.iter().filter(|it| !is_loopback(it)).map(|it| format!("UDP {}", it.port()));
        let message = format!("{sends}, but its pod {name} listens at {}", listed(tcp.chain(udp)));
        let remedy = "Correct its `targetPort` or `protocol`, or the port of the program.";
        Some(Problem::new(WRONG_TARGET_PORT, front.service, &message, remedy))
    }
}

/// `None` for a protocol whose sockets are not known.
fn bound<'s>(sockets: &'s Sockets, target: &Target<'_>) -> Option<Vec<&'s SocketAddr>> {
    let all = match target.protocol {
        "TCP" => &sockets.tcp,
        "UDP" => &sockets.udp,
        _ => return None,
    };
    Some(all.iter().filter(|address| i64::from(address.port()) == target.number).collect())
}

fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Such a pod can forward packets without a socket, or has a network stack of its own.
fn may_hide_its_sockets(pod: &Tree) -> bool {
    let may_forward = |container: &Tree| {
        let mut added = container.items("securityContext.capabilities.add").iter().filter_map(Tree::as_str);
        container.flag("securityContext.privileged") == Some(true) || added.any(|it| it.ends_with("NET_ADMIN"))
    };
    pod.has("spec.runtimeClassName") || pod.flag("spec.hostNetwork") == Some(true) || containers(pod).any(may_forward)
}

/// A container may listen on a port that it does not declare, so one port of the Service that may fit is enough.
fn of_declared(front: &Front<'_>, endpoints: &[&Sample<'_>]) -> Option<Problem> {
    let may_fit = |pod: &Tree| {
        let targets = targets(front.tree.items("spec.ports"), pod);
        declared(pod).next().is_none() || targets.iter().any(|target| declares(pod, target.number))
    };
    if endpoints.iter().any(|it| may_fit(&it.tree)) {
        return None;
    }

    let pod = &endpoints.first()?.tree;
    let offered = listed(declared(pod).filter_map(|port| port.int("containerPort")));
    let target = targets(front.ports, pod).first()?.number;
    let message = format!("it sends to the port {target}, but its pods declare {offered}");
    let remedy = "Correct `targetPort`. If the container does listen there, add the port to its `ports`.";
    Some(Problem::new(WRONG_TARGET_PORT, front.service, &message, remedy))
}

fn declares(pod: &Tree, number: i64) -> bool {
    declared(pod).any(|port| port.int("containerPort") == Some(number))
}

fn declared(pod: &Tree) -> impl Iterator<Item = &Tree> {
    containers(pod).flat_map(|container| container.items("ports"))
}

fn containers(pod: &Tree) -> impl Iterator<Item = &Tree> {
    pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"))
}
