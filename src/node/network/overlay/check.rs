//! Detects firewalls and MTU black holes between nodes.
//!
//! Each node probes the service proxy's `healthz` of a few peers through the pod network, once per address. Only failed
//! probes are repeated, ever more rarely. A peer starts afresh when its addresses change or it becomes ready again.
//! A firewall may be added later, so peers on the LAN also get a small probe now and then.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::peer::Peer;
use super::plan::Problem;
use crate::cni::config::gateway;
use crate::netlink::survey::Survey;
use skiff_base::backoff::Backoff;
use skiff_settings::Backend;
use skiff_transport::pulse;

const HEALTH_PORT: u16 = 10256;
/// Peers that each node probes. This covers all pairs of a small cluster.
const TARGETS_MAX: usize = 3;
/// How long a node gets to set up its side.
const SETTLE: Duration = Duration::from_secs(5);
/// Its maximum is also how long a problem may be reported after the firewall was opened.
const RETRY: Backoff = Backoff::new(Duration::from_secs(20), Duration::from_secs(300));
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
const PING_LIMIT: Duration = Duration::from_secs(1);
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Failure threshold, which tolerates a restart of the peer.
const FAILURES_MAX: u32 = 2;
/// Large enough to fill several packets of the full MTU.
const PADDING_BYTES: usize = 4_000;

/// A node to probe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    node: String,
    machine: IpAddr,
    /// Its address in the pod network.
    gateway: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Answers,
    Silent,
    /// Small packets arrive, large ones do not.
    Truncated,
}

/// The last of a target's consecutive failed probes.
#[derive(Clone, Copy)]
struct Failure {
    count: u32,
    outcome: Outcome,
    at: Instant,
    /// The pod MTU at that time.
    mtu: u32,
}

impl Failure {
    /// The delay grows only once the problem is reported, so that the report is not late.
    fn retry_at(&self) -> Instant {
        self.at + RETRY.delay(self.count.saturating_sub(FAILURES_MAX).max(1))
    }

    /// Another MTU may be the remedy, so it is tried at once.
    fn is_due(&self, now: Instant, mtu: u32) -> bool {
        now >= self.retry_at() || mtu != self.mtu
    }
}

/// The ready nodes that follow `own` by name, wrapping around.
pub fn targets<'a>(own: &str, peers: impl Iterator<Item = &'a Peer> + Clone) -> Vec<Target> {
    let is_after = |peer: &&Peer| peer.name.as_str() > own;
    let ring = peers.clone().filter(is_after).chain(peers.filter(|peer| peer.name.as_str() < own));
    let target = |peer: &Peer| {
        let (machine, cidr) = (*peer.endpoints.first()?, peer.pod_cidrs.first()?);
        Some(Target { node: peer.name.clone(), machine, gateway: gateway(cidr) })
    };
    ring.filter(|peer| peer.is_ready).filter_map(target).take(TARGETS_MAX).collect()
}

/// Probes the targets, and publishes the current problems when they change.
pub async fn run(
    backend: Backend,
    mut mtu: watch::Receiver<u32>,
    mut targets: watch::Receiver<Vec<Target>>,
    sender: watch::Sender<Vec<Problem>>,
) {
    let mut answered: BTreeSet<Target> = BTreeSet::new();
    let mut failed: BTreeMap<Target, Failure> = BTreeMap::new();
    loop {
        let wanted = targets.borrow_and_update().clone();
        let pod_mtu = *mtu.borrow_and_update();
        answered.retain(|target| wanted.contains(target));
        failed.retain(|target, _| wanted.contains(target));

        for target in &wanted {
            let last = failed.get(target).copied();
            if answered.contains(target) || last.is_some_and(|last| !last.is_due(Instant::now(), pod_mtu)) {
                continue;
            }
            match probe_peer(target.gateway).await {
                Outcome::Answers => {
                    failed.remove(target);
                    answered.insert(target.clone());
                }
                outcome => {
                    let count = last.map_or(1, |last| last.count.saturating_add(1));
                    failed.insert(target.clone(), Failure { count, outcome, at: Instant::now(), mtu: pod_mtu });
                }
            }
        }

        let lasting = failed.iter().filter(|(_, failure)| failure.count > FAILURES_MAX);
        let problems = lasting.map(|(target, failure)| explain(backend, pod_mtu, target, failure.outcome)).collect();
        sender.send_if_modified(|known| std::mem::replace(known, problems) != *known);

        let retry_at = failed.values().map(Failure::retry_at).min();
        let changed = tokio::select! {
            changed = targets.changed() => changed,
            changed = mtu.changed(), if retry_at.is_some() => changed,
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => Ok(()),
            silent = until_one_is_silent(&answered), if !answered.is_empty() => {
                answered.remove(&silent);
                Ok(())
            }
        };
        if changed.is_err() {
            return;
        }
        tokio::time::sleep(SETTLE).await;
    }
}

async fn until_one_is_silent(targets: &BTreeSet<Target>) -> Target {
    loop {
        tokio::time::sleep(RECHECK_INTERVAL).await;
        let Ok(survey) = Survey::take().await else { continue };
        for target in targets.iter().filter(|target| survey.is_neighbour(target.machine)) {
            if !pulse::answers(SocketAddr::new(target.gateway, HEALTH_PORT), ANSWER_LIMIT).await {
                return target.clone();
            }
        }
    }
}

async fn probe_peer(gateway: IpAddr) -> Outcome {
    let mut stream = match timeout(ANSWER_LIMIT, TcpStream::connect(SocketAddr::new(gateway, HEALTH_PORT))).await {
        Ok(Ok(stream)) => stream,
        // A refused connection proves that the node is reachable.
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => return Outcome::Answers,
        // The peer's firewall may close only this port.
        _ if pulse::answers(SocketAddr::new(gateway, HEALTH_PORT), PING_LIMIT).await => return Outcome::Answers,
        Ok(Err(_)) | Err(_) => return Outcome::Silent,
    };
    let padding = "x".repeat(PADDING_BYTES);
    let request = format!("GET /livez HTTP/1.1\r\nHost: node\r\nConnection: close\r\nX-Padding: {padding}\r\n\r\n");
    let answering = async {
        stream.write_all(request.as_bytes()).await?;
        stream.read(&mut [0; 64]).await
    };
    match timeout(ANSWER_LIMIT, answering).await {
        Ok(_) => Outcome::Answers,
        Err(_) => Outcome::Truncated,
    }
}

fn explain(backend: Backend, mtu: u32, target: &Target, outcome: Outcome) -> Problem {
    let Target { node, machine, .. } = target;
    if outcome == Outcome::Truncated {
        let message = format!(
            "large packets to node {node} ({machine}) are lost, small ones arrive: the path MTU is lower than the \
             MTU of the nodes' interfaces. Set the interfaces to the path MTU (find it with \
             `ping -M do -s SIZE {machine}`); the pod MTU, now {mtu}, adjusts automatically"
        );
        return Problem::new("PodNetworkPacketsTooLarge", message);
    }
    let message = format!(
        "node {node} ({machine}) does not answer through the pod network ({backend}): let {} through between the nodes, in \
         the firewalls of both machines and in the cloud's security groups",
        backend.firewall_rule()
    );
    Problem::new("PodNetworkBlocked", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_probes_its_successors() {
        let peer = |name: &str| Peer {
            name: name.into(),
            pod_cidrs: vec!["10.42.1.0/24".parse().unwrap()],
            endpoints: vec!["192.0.2.1".parse().unwrap()],
            backend: String::new(),
            mac: None,
            key: None,
            is_ready: name != "c",
        };
        let peers: Vec<Peer> = ["a", "b", "c", "d", "e", "f"].map(peer).into();
        let names = |own: &str| targets(own, peers.iter()).into_iter().map(|target| target.node).collect::<Vec<_>>();
        assert_eq!(names("b"), ["d", "e", "f"]);
        assert_eq!(names("e"), ["f", "a", "b"]);
        assert_eq!(targets("b", peers.iter())[0].gateway, "10.42.1.1".parse::<IpAddr>().unwrap());
    }

    #[test]
    fn a_peer_that_never_answers_is_probed_ever_more_rarely() {
        let at = Instant::now();
        let failure = |count| Failure { count, outcome: Outcome::Silent, at, mtu: 1450 };
        let delays_secs = [1, 2, 3, 4, 5, 6, 7, u32::MAX].map(|count| (failure(count).retry_at() - at).as_secs());
        assert_eq!(delays_secs, [20, 20, 20, 40, 80, 160, 300, 300]);

        assert!(!failure(7).is_due(at + RETRY.min, 1450));
        assert!(failure(7).is_due(at + RETRY.max, 1450));
        assert!(failure(7).is_due(at, 1400));
    }

    #[test]
    fn a_blocked_port_is_named() {
        let target =
            Target { node: "n2".into(), machine: "192.0.2.2".parse().unwrap(), gateway: "10.42.1.1".parse().unwrap() };
        let blocked = explain(Backend::Vxlan, 1450, &target, Outcome::Silent);
        assert!(blocked.message.contains("let UDP port 8472 through"), "{}", blocked.message);
        assert_eq!(explain(Backend::Vxlan, 1450, &target, Outcome::Truncated).reason, "PodNetworkPacketsTooLarge");
    }
}
