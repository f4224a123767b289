//! The pod network between nodes: what flannel does, in this process.
//!
//! Every node reads its peers' pod CIDRs and addresses from the Node objects ([`peer`]), computes the routes that it
//! needs ([`plan`]) and installs them ([`apply`]). It watches Node objects, this machine's addresses and the kernel's
//! routes. Everything stays in the kernel when skiff stops.

mod apply;
mod check;
pub mod exposure;
mod peer;
mod plan;
mod report;
mod underlay;
mod vxlan;
mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(crate) use self::apply::LinkNames;
pub use self::peer::pod_cidrs;
pub(crate) use self::peer::{VXLAN_ID, addresses};
pub(crate) use self::vxlan::PORT as VXLAN_PORT;

use self::apply::{Kernel, Tunnel};
use self::check::Target;
use self::peer::{Identity, Peer};
use self::plan::{LocalNode, Problem};
use self::report::Reporter;
use self::underlay::{ETHERNET_MTU, Underlay};
use super::PodNetwork;
use super::netlink::monitor;
use skiff_base::error::ErrorChain;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::cache::Cache;
use skiff_client::identity::{can_tell_absence, is_absent_since_restore};
use skiff_client::{Change, Client, EventRecorder, ObjectView};
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_object::{Key, Status};
use skiff_settings::Backend;

pub const PEERS_UNREACHABLE: &str = "PodNetworkIncomplete";
/// Debounce interval: many nodes may join at once.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// A sync reads the routes to all nodes, so larger clusters pause longer between syncs.
const PAUSE_PER_NODE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Retry interval after a failure.
const RETRY: Duration = Duration::from_secs(5);
/// How long a start waits to learn of a restore. A server without a quorum cannot list all that tells of one.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const ABSENCE_INTERVAL: Duration = Duration::from_millis(500);
/// Resync interval.
const RESYNC_INTERVAL: Duration = Duration::from_secs(3_600);

/// Configuration of the overlay.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: String,
    pub backend: Backend,
    /// Connect no node that has a public address.
    pub needs_private_addresses: bool,
    /// `--flannel-iface`
    pub iface: Option<String>,
    /// `--node-external-ip`
    pub external_ips: Vec<IpAddr>,
    pub cluster_cidrs: Vec<IpNet>,
    /// Suffix of link names, so that several instances can share a machine.
    pub suffix: String,
}

/// The overlay's access to the API.
#[derive(Clone)]
pub struct Api {
    pub cache: Arc<Cache>,
    /// Writes as this node.
    pub client: Client,
    pub recorder: EventRecorder,
}

/// Pods keep their MTU, so it must also fit an interface that comes up later. `previous` is that of the last start.
pub async fn pod_mtu_after(config: &Config, node_ips: &[IpAddr], previous: Option<u32>) -> u32 {
    match Underlay::find(config, node_ips, previous).await {
        Ok(underlay) => underlay.pod_mtu(config.backend),
        // The overlay hits the same error and reports it.
        Err(_) => previous.unwrap_or(ETHERNET_MTU),
    }
}

/// Whether traffic from this range must be masqueraded when it leaves the cluster. Global IPv6 addresses are routable.
pub fn is_private(cidr: &IpNet) -> bool {
    match cidr {
        IpNet::V4(_) => true,
        IpNet::V6(cidr) => cidr.network().is_unique_local(),
    }
}

/// Connects this node's pods with those of all others until the scope stops. Faults of the pod network go to `problems`.
pub fn start(
    scope: &Scope,
    api: Api,
    config: Config,
    pods: PodNetwork,
    node_ips: watch::Receiver<Vec<IpAddr>>,
    problems: Problems,
) {
    let kernel_changes = monitor::start(scope);
    let (targets, probe_targets) = watch::channel(Vec::new());
    let (unreachable, found) = watch::channel(Vec::new());
    let (mtu, probe_mtu) = watch::channel(pods.mtu());
    let backend = config.backend;
    let overlay = Overlay {
        kernel: Kernel::new(&config, backend),
        reporter: Reporter::new(config.node.clone(), api.client, api.recorder),
        problems,
        cache: api.cache,
        config,
        pods,
        peers: BTreeMap::new(),
        absent: BTreeSet::new(),
        own: None,
        targets,
        mtu,
    };
    scope.supervise_with("pod network between nodes", (overlay, kernel_changes, node_ips, found), |state| {
        let (overlay, kernel_changes, node_ips, found) = state;
        Box::pin(overlay.run(kernel_changes, node_ips, found))
    });
    scope.supervise_with("pod network check", (backend, probe_mtu, probe_targets, unreachable), |state| {
        let (backend, mtu, targets, unreachable) = state.clone();
        Box::pin(check::run(backend, mtu, targets, unreachable))
    });
}

/// Removes the links and routes of a previous backend when an external CNI plugin takes over.
pub async fn withdraw(api: &Api, config: &Config) {
    let kernel = Kernel::new(config, Backend::None);
    let nowhere = Tunnel { cidrs: &[], mtu: 0, machine: std::net::Ipv4Addr::UNSPECIFIED.into(), now_secs: 0 };
    if let Err(error) = kernel.apply(&plan::Plan::default(), nowhere).await {
        tracing::warn!(error = %ErrorChain(&error), "cannot remove the routes of the former pod network");
    }
    let own = api.cache.until(|snap| snap.find::<Node>("", &config.node)).await;
    let reporter = Reporter::new(config.node.clone(), api.client.clone(), api.recorder.clone());
    if let Err(error) = reporter.withdraw(&own, api.cache.now()).await {
        tracing::warn!(%error, "cannot clear the condition NetworkUnavailable");
    }
}

struct Overlay {
    config: Config,
    cache: Arc<Cache>,
    kernel: Kernel,
    reporter: Reporter,
    problems: Problems,
    pods: PodNetwork,
    /// All nodes of the cluster, this one too.
    peers: BTreeMap<String, Peer>,
    /// The peers that only a restored snapshot tells of. Their pods may be those of the original cluster.
    absent: BTreeSet<String>,
    own: Option<ObjectView<Node>>,
    /// The nodes to probe.
    targets: watch::Sender<Vec<Target>>,
    mtu: watch::Sender<u32>,
}

/// Why the pods of this node are cut off from others.
#[derive(Debug, thiserror::Error)]
enum OverlayError {
    #[error(transparent)]
    Underlay(#[from] underlay::UnderlayError),
    #[error(transparent)]
    Apply(#[from] apply::ApplyError),
    #[error(transparent)]
    Pods(#[from] super::SetUpError),
    #[error("cannot publish this node's network annotations: {0}")]
    Publish(Status),
}

impl Overlay {
    async fn run(
        &mut self,
        kernel_changes: &mut watch::Receiver<u64>,
        node_ips: &mut watch::Receiver<Vec<IpAddr>>,
        unreachable: &mut watch::Receiver<Vec<Problem>>,
    ) {
        // A new subscription does not tell of the nodes that were deleted after a panic.
        self.peers.clear();
        let mut nodes = self.cache.subscribe(&[&NODE]);
        self.update_peers(nodes.next().await);
        let _ = timeout(LIST_TIMEOUT, self.cache.until(|snap| can_tell_absence(snap).then_some(()))).await;
        loop {
            sleep(DEBOUNCE).await;
            self.update_peers(nodes.take());
            self.absent = self.absent_peers();
            kernel_changes.mark_unchanged();
            let (ips, blocked) = (node_ips.borrow_and_update().clone(), unreachable.borrow_and_update().clone());
            let is_done = self.reconcile(&ips, blocked).await;
            let again = Instant::now() + if is_done { RESYNC_INTERVAL } else { RETRY };
            sleep(PAUSE_MAX.min(PAUSE_PER_NODE * self.peers.len() as u32)).await;
            let mut has_changed = false;
            while !has_changed {
                has_changed = tokio::select! {
                    changes = nodes.next() => self.update_peers(changes),
                    () = until_one_returns(&self.cache, &self.absent), if !self.absent.is_empty() => true,
                    Ok(()) = kernel_changes.changed() => true,
                    Ok(()) = node_ips.changed() => true,
                    Ok(()) = unreachable.changed() => true,
                    () = sleep_until(again) => true,
                };
            }
        }
    }

    fn absent_peers(&self) -> BTreeSet<String> {
        let snap = self.cache.snapshot();
        let others = self.peers.keys().filter(|name| **name != self.config.node);
        others.filter(|name| is_absent_since_restore(&snap, name)).cloned().collect()
    }

    /// Updates the peers. Returns whether a relevant field changed; most changes are heartbeats.
    fn update_peers(&mut self, changes: Vec<(Key, Change)>) -> bool {
        let mut matters = false;
        for (key, change) in changes {
            let node = change.after.as_ref().and_then(ObjectView::<Node>::new);
            let peer = node.as_ref().map(Peer::of);
            if key.name() == self.config.node {
                self.own = node;
                matters = true;
            }
            matters |= self.peers.get(key.name()) != peer.as_ref();
            match peer {
                Some(peer) => _ = self.peers.insert(peer.name.clone(), peer),
                None => _ = self.peers.remove(key.name()),
            }
        }
        matters
    }

    /// Reconciles the overlay. Returns whether it succeeded.
    async fn reconcile(&mut self, node_ips: &[IpAddr], mut problems: Vec<Problem>) -> bool {
        let has_failed_probes = !problems.is_empty();
        let failure = match self.connect(node_ips, &mut problems).await {
            Ok(()) => None,
            // Existing routes keep working.
            Err(error @ OverlayError::Publish(_)) => {
                tracing::debug!("{error}");
                return false;
            }
            Err(error) => Some(ErrorChain(&error).to_string()),
        };
        // All nodes see a conflict between two of them, so the first one speaks for the others. A failure has its own condition.
        let is_first = self.peers.values().find(|peer| peer.is_ready).is_some_and(|peer| peer.name == self.config.node);
        let problem = problems.first().filter(|_| has_failed_probes || is_first);
        self.problems.set(PEERS_UNREACHABLE, problem.map(|problem| problem.message.clone()));
        if let Some(why) = &failure {
            problems.push(Problem::new("PodNetworkIsDown", why.clone()));
        }
        self.reporter.report_problems(problems);
        let written = match &self.own {
            Some(own) => {
                let now = self.cache.now();
                self.reporter.set_condition(own, self.config.backend, failure.as_deref(), now).await
            }
            None => Ok(()), // its registration triggers another sync
        };
        if let Err(error) = &written {
            tracing::debug!(%error, "cannot write the condition of the pod network");
        }
        failure.is_none() && written.is_ok()
    }

    async fn connect(&mut self, node_ips: &[IpAddr], problems: &mut Vec<Problem>) -> Result<(), OverlayError> {
        let underlay = Underlay::find(&self.config, node_ips, Some(self.pods.mtu())).await?;
        let mtu = underlay.pod_mtu(self.config.backend);
        if mtu != self.pods.mtu() {
            tracing::info!(mtu, "the MTU of the pod network has changed");
            self.pods.set_mtu(mtu).await?;
        }
        self.mtu.send_if_modified(|known| std::mem::replace(known, mtu) != mtu);
        let Some(main) = underlay.endpoints.first().copied() else { return Ok(()) };
        let own = LocalNode {
            name: self.config.node.clone(),
            pod_cidrs: self.pods.cidrs().to_vec(),
            endpoints: underlay.endpoints.clone(),
            backend: self.config.backend,
            needs_private_addresses: self.config.needs_private_addresses,
        };
        let tunnel = Tunnel { cidrs: &own.pod_cidrs, mtu, machine: main, now_secs: self.cache.now().as_secs() };
        let identity = match self.kernel.identity(tunnel).await {
            Ok(identity) => identity,
            // On a kernel without WireGuard, a former backend would go on sending without encryption.
            Err(error) => {
                self.kernel.remove_unencrypted(tunnel).await?;
                return Err(error.into());
            }
        };
        let peers: Vec<&Peer> = self.peers.values().filter(|peer| !self.absent.contains(&peer.name)).collect();
        let plan = plan::plan(&own, peers.iter().copied());
        problems.extend(plan.problems.iter().cloned());
        problems.extend(self.kernel.apply(&plan, tunnel).await?);
        let targets = check::targets(&own.name, peers.into_iter().filter(|peer| own.exposure(peer).is_none()));
        self.targets.send_if_modified(|known| std::mem::replace(known, targets) != *known);
        self.publish(&own.endpoints, identity).await?;

        // Last, so that small packets pass. A single node sends none through the tunnel.
        if !plan.routes.is_empty() {
            underlay.check_mtu(self.config.backend)?;
        }
        Ok(())
    }

    /// Publishes this node's annotations for its peers.
    async fn publish(&self, endpoints: &[IpAddr], identity: Identity) -> Result<(), OverlayError> {
        let Some(own) = &self.own else { return Ok(()) };
        let wanted = peer::annotations(self.config.backend, endpoints, identity);
        self.reporter.annotate(own, &wanted).await.map_err(OverlayError::Publish)
    }
}

/// Looks at intervals: the heartbeat that ends an absence changes no Node, and most changes of a cache are other ones.
async fn until_one_returns(cache: &Cache, absent: &BTreeSet<String>) {
    loop {
        let snap = cache.snapshot();
        if absent.iter().any(|name| !is_absent_since_restore(&snap, name)) {
            return;
        }
        drop(snap);
        sleep(ABSENCE_INTERVAL).await;
    }
}
