//! Enforces NetworkPolicies for this node's pods.
//!
//! [`model`] computes the allowed traffic, [`ruleset`] turns it into chains and sets, applied in one transaction. A
//! cluster without policies has no table. Established connections survive policy changes; the rules stay when skiff
//! stops. They hold for as long as a sandbox exists: see `sandboxes`. [`services`] judges the traffic to the
//! node's own DNS server, ingress and relay. `spoofing` keeps pods from forging their source addresses.

mod blocks;
pub(crate) mod gate;
pub mod ingress;
pub mod model;
mod peers;
mod reuse;
pub mod ruleset;
mod sandboxes;
pub mod services;
mod source_filter;
mod spoofing;
mod system_pod;
mod tracker;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::gate::Waiting;
use self::ingress::Ingress;
use self::model::{Held, Model, PeerNamespaces, PeerPods, Pods};
use self::peers::PeerWatches;
use self::reuse::{Forget, RemotePeers, WaitingPods};
use self::ruleset::Ruleset;
use self::sandboxes::Declared;
use self::services::{API_SERVICE, Dns, Listener, Services, TRAEFIK_PORTS};
use self::source_filter::SourceFilter;
use self::spoofing::Protected;
use self::tracker::Tracker;
use crate::nft::{ApplyError, Reporter, Table, monitor};
use crate::proxy::{ApiRelay, conntrack};
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::cache::Cache;
use skiff_client::{Change, Snapshot, Subscription};
use skiff_object::kind::{ENDPOINT_SLICE, NAMESPACE, NETWORK_POLICY, NODE, POD, SERVICE};
use skiff_object::view::{Node, Pod, servicelb};
use skiff_object::{Key, ObjectRef};

/// Changes that come within this time go into one transaction.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// New pods wait during the pause after a sync, and a sync with a hung nft takes minutes.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(2);
/// How long pods wait for the initial sync of policies.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the rules stay as they are while the pods of a new peer namespace are listed.
const PEER_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of the check that the table still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

static UNKNOWN: Fault = Fault::error(
    "PoliciesUnknown",
    "the NetworkPolicies cannot be read, so the previous rules stay and new pods wait",
    "Restart the servers, which restores the ClusterRoleBinding skiff:network-policy.",
)
.after_secs(60);
static PODS_WAIT: Fault = Fault::error(
    "PodsWaitForConntrack",
    "new pods wait until conntrack can forget their addresses",
    "Load the kernel module `nf_conntrack_netlink`.",
)
.after_secs(10);

/// Configuration of the enforcer.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: String,
    /// Name of the nftables table.
    pub table: String,
    /// Socket of the policy gate.
    pub socket: PathBuf,
    /// Directory of the address allocations.
    pub state_dir: PathBuf,
    /// `None` if the built-in ingress is disabled.
    pub ingress: Option<Ingress>,
    pub problems: Problems,
}

/// The caches that the enforcer reads.
#[derive(Clone)]
pub struct Sources {
    /// Contains the pods of this node, and all Nodes, Services and EndpointSlices.
    pub own: Arc<Cache>,
    /// Contains policies and namespaces.
    pub cluster: Arc<Cache>,
    /// Whether `cluster` lacks the pods of all nodes, so that the enforcer watches those that it needs.
    pub follows_pods_on_demand: bool,
}

/// What the node itself offers to its pods.
pub struct NodeServices {
    pub bridge: Option<String>,
    pub dns: Dns,
    /// The ports are `None` until the ingress has read its routes.
    pub ingress_ports: watch::Receiver<Option<BTreeSet<u16>>>,
    /// The `service-proxy-name` of the Services whose addresses the ingress serves.
    pub ingress_proxy_name: &'static str,
    pub api_relay: ApiRelay,
}

/// Removes the rules of an earlier process, on a node that enforces no policies.
pub fn withdraw(scope: &Scope, table: String) {
    let tables = (ruleset::table(&table), spoofing::table(&table));
    scope.supervise_with("removal of network policies", tables, |(policies, sources)| {
        Box::pin(async move {
            while let Err(error) = policies.remove().await.and(sources.remove_if_listed().await) {
                tracing::warn!(error = %ErrorChain(&error), "cannot remove the rules of network policies; retrying");
                sleep(CHECK_INTERVAL).await;
            }
        })
    });
}

/// Enforces policies until the scope stops.
pub fn start(scope: &Scope, sources: Sources, config: Config, kernel: monitor::Changes, services: NodeServices) {
    let waiting = gate::start(scope, config.socket.clone());
    let enforcer = Enforcer {
        tracker: Tracker::open(&config),
        table: ruleset::table(&config.table),
        source_filter: SourceFilter::new(&config),
        name: config.table.as_str().into(),
        node: config.node,
        ingress: config.ingress,
        reporter: Reporter::of_policies(config.problems),
        services,
        addresses: None,
        peers: PeerWatches::new(scope.clone(), sources.cluster.clone()),
        needed: PeerNamespaces::Only(BTreeSet::new()),
        sources,
        to_confirm: BTreeSet::new(),
        waiting: WaitingPods::default(),
        remote_peers: RemotePeers::default(),
        is_open: false,
        removals: kernel.own,
    };
    scope
        .supervise_with("network policies", (enforcer, waiting), |(enforcer, waiting)| Box::pin(enforcer.run(waiting)));
}

struct Enforcer {
    node: String,
    ingress: Option<Ingress>,
    reporter: Reporter,
    services: NodeServices,
    /// The subscription exists only while the rules may depend on the addresses of the ingress or of the servers.
    addresses: Option<Subscription>,
    sources: Sources,
    name: Arc<str>,
    table: Table<Ruleset>,
    source_filter: SourceFilter,
    tracker: Tracker,
    /// The namespaces in which a pod stays isolated until a server confirms that no policy selects it.
    to_confirm: BTreeSet<String>,
    /// Notified after the next successful sync.
    waiting: WaitingPods,
    remote_peers: RemotePeers,
    /// Whether the kernel is known to have no table.
    is_open: bool,
    peers: PeerWatches,
    /// As of the last sync.
    needed: PeerNamespaces,
    removals: watch::Receiver<()>,
}

impl Enforcer {
    async fn run(&mut self, requests: &mut mpsc::Receiver<Waiting>) {
        let Sources { own, cluster, .. } = self.sources.clone();
        let mut own_pods = own.subscribe(&[&POD]);
        let mut changes = cluster.subscribe(&[&NETWORK_POLICY, &NAMESPACE, &POD]);
        self.wait_for_policies(requests).await;
        // After a restart, the rules in the kernel are better than rules without peers.
        self.peer_pods(&own.snapshot(), &cluster.snapshot(), &[], INITIAL_SYNC_TIMEOUT).await;
        let mut next_check = Instant::now() + CHECK_INTERVAL;
        let mut asked = BTreeSet::new();
        let mut answers = stream::empty().boxed();
        loop {
            let started = Instant::now();
            let is_applied = self.enforce().await;
            // Batch more changes when a sync is expensive.
            let pause = started.elapsed().clamp(DEBOUNCE, PAUSE_MAX);
            // The question outlasts a pass, so that neither new rules nor new pods wait for a server.
            if asked != self.to_confirm {
                asked.clone_from(&self.to_confirm);
                answers = tracker::answers(&self.sources, &self.node, &asked);
            }

            let again = if is_applied { next_check } else { Instant::now() + RETRY };
            let again = self.source_filter.retry_at().map_or(again, |retry| retry.min(again));
            tokio::select! {
                // A waiting pod triggers a sync immediately.
                Some(waiting) = requests.recv() => self.admit(waiting),
                Some(snap) = answers.next() => {
                    self.tracker.sandboxes.release(&Declared { pods: snap.pods_on_node(&self.node), cluster: &snap });
                }
                () = relevant_change(&mut own_pods, &mut changes, &self.node, &self.needed) => sleep(pause).await,
                () = self.peers.changed() => sleep(pause).await,
                () = address_change(&mut self.addresses, self.services.ingress_proxy_name) => sleep(pause).await,
                Ok(()) = self.services.ingress_ports.changed() => (),
                Ok(()) = self.services.api_relay.changed() => (),
                Ok(()) = self.removals.changed() => next_check = Instant::now(),
                () = sleep_until(again) => (),
            }
            while let Ok(waiting) = requests.try_recv() {
                self.admit(waiting);
            }
            own_pods.take();
            changes.take();
            if Instant::now() >= next_check {
                self.table.check().await;
                self.source_filter.check().await;
                next_check = Instant::now() + CHECK_INTERVAL;
            }
        }
    }

    /// Waits for the initial sync of policies and pods. Until then the existing rules stay.
    async fn wait_for_policies(&mut self, requests: &mut mpsc::Receiver<Waiting>) {
        let Sources { own, cluster, .. } = self.sources.clone();
        let known = async {
            cluster.synced().await;
            own.synced().await;
        };
        tokio::pin!(known);
        if timeout(INITIAL_SYNC_TIMEOUT, &mut known).await.is_ok() {
            return;
        }
        tracing::warn!(
            "network policies are not known: no server answers, or it lacks the ClusterRoleBinding \
             skiff:network-policy, which a restart of the servers restores; the existing rules stay until then"
        );
        let _fault = UNKNOWN.clear_on_drop();
        UNKNOWN.raise("", "");
        loop {
            tokio::select! {
                () = &mut known => return,
                Some((pod, done)) = requests.recv() => {
                    // A static pod must not need a server.
                    let is_static = own.snapshot().pods_on_node(&self.node).iter().all(|it| it.uid() != pod.uid);
                    self.tracker.starting.push(pod);
                    if self.tracker.read_allocations().is_ok() && is_static {
                        self.tracker.save();
                        let _ = done.send(());
                    }
                }
            }
        }
    }

    fn admit(&mut self, (pod, done): Waiting) {
        self.waiting.add(pod.ips.clone(), done);
        self.tracker.starting.push(pod);
    }

    /// Applies the current policies. Returns whether it succeeded.
    async fn enforce(&mut self) -> bool {
        if let Err(error) = self.tracker.read_allocations() {
            tracing::error!(%error, "cannot read the addresses of pods, so network policies do not change; check the disk");
            let error = std::io::Error::other(format!("cannot read the addresses of pods: {error}; check the disk"));
            self.reporter.report(Some(&error), Instant::now().into_std());
            return false;
        }
        let own = self.sources.own.snapshot();
        let cluster = self.sources.cluster.snapshot();
        let declared = Declared { pods: own.pods_on_node(&self.node), cluster: &cluster };
        self.tracker.sandboxes.observe(&declared);
        self.tracker.save();

        self.to_confirm = self.tracker.sandboxes.to_confirm(&declared);
        let held = self.tracker.sandboxes.held(&declared);
        let addresses = self.tracker.sandboxes.addresses(&declared);
        let peers = self.peer_pods(&own, &cluster, &held, PEER_SYNC_TIMEOUT).await;

        let ingress = self.ingress.as_ref().and_then(|ingress| ingress.as_peer(&own, &cluster, &self.node));
        let mut model = model::model(&own, &cluster, &peers, ingress.as_ref(), &self.node, &addresses);
        let pods = Pods { cluster: &cluster, peers: &peers, ingress: ingress.as_ref(), starting: &addresses };
        let egress = services::policies(&cluster, &model, &held);
        pods.hold(&mut model, held, &declared.pods);
        let listeners = self.judge_services(&own, &cluster, &mut model, &egress);
        let protected = Protected::of(&cluster, &model, &self.services.dns.cluster_cidrs);

        let subscribed = self.addresses.take();
        self.addresses = (ingress.is_some() || !egress.is_empty())
            .then(|| subscribed.unwrap_or_else(|| self.sources.own.subscribe(&[&NODE, &SERVICE, &ENDPOINT_SLICE])));

        let given_up = self.remote_peers.update(&peers, &self.needed, &self.node, &addresses);
        drop(declared);
        drop((own, cluster, peers, ingress, egress));
        let applied = if model == Model::default() { self.open().await } else { self.apply(model, &listeners).await };
        // After the rules: the old ones would admit the same connections again.
        self.forget_peers(given_up).await;
        self.reporter.report(applied.as_ref().err(), Instant::now().into_std());
        if let Err(error) = applied {
            tracing::error!(error = %ErrorChain(&error), "cannot apply network policies; trying again");
            return false;
        }

        self.source_filter.update(protected).await;

        // Without a table, there is no policy to get around.
        let forget: Forget = if self.is_open { |_| Ok(()) } else { conntrack::forget_addresses };
        let released = self.waiting.release(forget).await;
        if let Err(error) = &released {
            tracing::error!(%error, "new pods wait until conntrack can forget their addresses; load nf_conntrack_netlink");
        }
        PODS_WAIT.set("", released.as_ref().err().map(ToString::to_string).as_deref());
        released.is_ok()
    }

    fn judge_services(
        &self,
        own: &Snapshot,
        cluster: &Snapshot,
        model: &mut Model,
        policies: &services::Policies,
    ) -> Vec<Listener> {
        // The ingress of the previous process keeps serving while this one reads the routes.
        let usual_ports = || self.ingress.iter().flat_map(|_| TRAEFIK_PORTS).map(|(port, ..)| port).collect();
        let ingress_ports = self.services.ingress_ports.borrow().clone().unwrap_or_else(usual_ports);
        let services = Services {
            own,
            cluster,
            dns: &self.services.dns,
            ingress_ports: &ingress_ports,
            ingress_proxy_name: self.services.ingress_proxy_name,
            relay_port: *self.services.api_relay.borrow(),
        };
        services.allow_remote_ingress(model, policies);
        services.listeners(model, policies)
    }

    /// It is not repeated after a failure: by then the entries may be those of the next pod.
    async fn forget_peers(&mut self, ips: Vec<IpAddr>) {
        if self.is_open || ips.is_empty() {
            return;
        }
        if let Err(error) = Scope::blocking(move || conntrack::forget_addresses(&ips)).await {
            tracing::warn!(%error, "cannot delete the connections of peers that have ended; load nf_conntrack_netlink");
        }
    }

    async fn apply(&mut self, mut model: Model, listeners: &[Listener]) -> Result<(), ApplyError> {
        self.is_open = false;
        let bridge = self.services.bridge.as_deref();
        let Err(error) = self.table.apply(ruleset::of_node(&self.name, &model, bridge, listeners)).await else {
            return Ok(());
        };
        if model.source_nats.is_empty() {
            return Err(error);
        }

        // Kernels before 5.2 have no NAT in such a table, which must not leave the pods open.
        model.source_nats.clear();
        self.table.apply(ruleset::of_node(&self.name, &model, bridge, listeners)).await?;
        tracing::warn!(error = %ErrorChain(&error), "network policies for Traefik do not admit this node's ingress");
        Ok(())
    }

    /// Removes the table: without isolated pods, packets need not pass through it.
    async fn open(&mut self) -> Result<(), ApplyError> {
        if !self.is_open {
            self.table.remove().await?;
            self.is_open = true;
        }
        Ok(())
    }

    /// The pods that the policies of this node's pods need, as far as they are listed within `sync_timeout`.
    async fn peer_pods(
        &mut self,
        own: &Snapshot,
        cluster: &Snapshot,
        held: &[Held],
        sync_timeout: Duration,
    ) -> PeerPods {
        self.needed = model::peer_namespaces(own, cluster, &self.node);
        for Held { policies, direction, .. } in held {
            policies.iter().for_each(|(_, policy)| self.needed.include(cluster, policy, *direction));
        }

        if !self.sources.follows_pods_on_demand {
            return [(String::new(), cluster.clone())].into();
        }
        if self.peers.follow(&self.needed) && timeout(sync_timeout, self.peers.synced()).await.is_err() {
            tracing::warn!("the peers of a network policy are not listed yet; their traffic is dropped until they are");
        }
        self.peers.pods()
    }
}

/// Waits until a node has other pod CIDRs or addresses, or the ingress or the API may have other addresses. Cancel-safe.
async fn address_change(changes: &mut Option<Subscription>, ingress_proxy_name: &str) {
    let Some(changes) = changes else { return std::future::pending().await };
    let addresses = |node: &ObjectRef| {
        let node = node.view::<Node>();
        let own: Vec<String> = node.status.addresses.iter().map(|it| it.address.clone()).collect();
        (crate::overlay::pod_cidrs(&node), own)
    };
    // A node that came and went has no state, but the last sync may have seen it.
    let differs = |change: &Change| {
        change.after.is_none() || change.before.as_ref().map(addresses) != change.after.as_ref().map(addresses)
    };
    let matters = |(key, change): &(Key, Change)| match key.resource() {
        resource if NODE.is(resource) => differs(change),
        resource if SERVICE.is(resource) => change.states().any(|it| services::is_of_ingress(it, ingress_proxy_name)),
        _ => {
            let is_of_api = |slice: &ObjectRef| slice.meta().label(servicelb::SERVICE_LABEL) == Some(API_SERVICE.1);
            key.namespace() == API_SERVICE.0 && change.states().any(is_of_api)
        }
    };
    while !changes.next().await.iter().any(matters) {}
}

/// Waits for a change of a policy, a namespace, a pod of `node` or a possible peer.
async fn relevant_change(own_pods: &mut Subscription, cluster: &mut Subscription, node: &str, peers: &PeerNamespaces) {
    loop {
        let changes = tokio::select! {
            changes = own_pods.next() => changes,
            changes = cluster.next() => changes,
        };
        let is_relevant = changes.iter().any(|(key, change)| {
            // A pod that came and went has no state, but the last sync may have seen it.
            let is_local =
                || change.latest().is_none() || change.states().any(|it| it.view::<Pod>().spec.node_name == node);
            !POD.is(key.resource()) || peers.contains(key.namespace()) || is_local()
        });
        if is_relevant {
            return;
        }
    }
}
