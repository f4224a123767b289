//! Enforces NetworkPolicies for this node's pods.
//!
//! [`model`] computes the allowed traffic, [`ruleset`] turns it into chains and sets, applied in one transaction. A
//! cluster without policies has no table. Established connections survive policy changes; the rules stay when skiff
//! stops.

mod blocks;
pub mod gate;
pub mod ingress;
pub mod model;
mod peers;
pub mod ruleset;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::gate::Waiting;
use self::ingress::Ingress;
use self::model::{Model, PeerNamespaces, PeerPods, Starting};
use self::peers::PeerWatches;
use self::ruleset::Ruleset;
use skiff_base::error::ErrorChain;
use skiff_base::nft::{ApplyError, Table, monitor};
use skiff_base::service::Scope;
use skiff_client::cache::Cache;
use skiff_client::{Change, ObjectView, Snapshot, Subscription};
use skiff_object::ObjectRef;
use skiff_object::kind::{NAMESPACE, NETWORK_POLICY, NODE, POD};
use skiff_object::view::{Node, Pod};

/// Changes that come within this time go into one transaction.
const DEBOUNCE: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_secs(2);
/// How long pods wait for the initial sync of policies.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the rules stay as they are while the pods of a new peer namespace are listed.
const PEER_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of the check that the table still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Configuration of the enforcer.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: String,
    /// Name of the nftables table.
    pub table: String,
    /// Socket of the policy gate.
    pub socket: PathBuf,
    /// `None` if the built-in ingress is disabled.
    pub ingress: Option<Ingress>,
}

/// The caches that the enforcer reads.
#[derive(Clone)]
pub struct Sources {
    /// Contains the pods of this node, and all Nodes.
    pub own: Arc<Cache>,
    /// Contains policies and namespaces.
    pub cluster: Arc<Cache>,
    /// Whether `cluster` lacks the pods of all nodes, so that the enforcer watches those that it needs.
    pub follows_pods_on_demand: bool,
}

/// Enforces policies until the scope stops.
pub fn start(scope: &Scope, sources: Sources, config: Config, kernel: monitor::Changes) {
    let waiting = gate::start(scope, config.socket.clone());
    let enforcer = Enforcer {
        table: ruleset::table(&config.table),
        name: config.table.as_str().into(),
        node: config.node,
        ingress: config.ingress,
        nodes: None,
        peers: PeerWatches::new(scope.clone(), sources.cluster.clone()),
        needed: PeerNamespaces::Only(BTreeSet::new()),
        sources,
        starting: Starting::new(),
        waiting: Vec::new(),
        is_open: false,
        removals: kernel.own,
    };
    scope
        .supervise_with("network policies", (enforcer, waiting), |(enforcer, waiting)| Box::pin(enforcer.run(waiting)));
}

struct Enforcer {
    node: String,
    ingress: Option<Ingress>,
    /// Only while a policy selects the ingress.
    nodes: Option<Subscription>,
    sources: Sources,
    name: Arc<str>,
    table: Table<Ruleset>,
    starting: Starting,
    /// Notified after the next successful sync.
    waiting: Vec<oneshot::Sender<()>>,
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
        self.peer_pods(&own.snapshot(), &cluster.snapshot(), INITIAL_SYNC_TIMEOUT).await;
        let mut next_check = Instant::now() + CHECK_INTERVAL;
        loop {
            let started = Instant::now();
            let is_applied = self.enforce().await;
            // Batch more changes when a sync is expensive.
            let pause = DEBOUNCE.max(started.elapsed());
            let again = if is_applied { next_check } else { Instant::now() + RETRY };
            tokio::select! {
                // A waiting pod triggers a sync immediately.
                Some(waiting) = requests.recv() => self.admit(waiting),
                () = relevant_change(&mut own_pods, &mut changes, &self.node, &self.needed) => sleep(pause).await,
                () = self.peers.changed() => sleep(pause).await,
                () = address_change(&mut self.nodes) => sleep(pause).await,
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
                next_check = Instant::now() + CHECK_INTERVAL;
            }
        }
    }

    /// Waits for the initial sync of policies. Until then the existing rules stay.
    async fn wait_for_policies(&mut self, requests: &mut mpsc::Receiver<Waiting>) {
        let cluster = self.sources.cluster.clone();
        let known = cluster.synced();
        tokio::pin!(known);
        if timeout(INITIAL_SYNC_TIMEOUT, &mut known).await.is_ok() {
            return;
        }
        tracing::warn!(
            "network policies are not known: the API server does not answer, or is older than this node and has to be \
             upgraded first; pods start without new policies until then"
        );
        loop {
            tokio::select! {
                () = &mut known => return,
                // Before that, the node starts only static pods.
                Some((pod, done)) = requests.recv() => {
                    self.starting.insert(pod.uid, pod.ips);
                    let _ = done.send(());
                }
            }
        }
    }

    fn admit(&mut self, (pod, done): Waiting) {
        self.starting.insert(pod.uid, pod.ips);
        self.waiting.push(done);
    }

    /// Applies the current policies. Returns whether it succeeded.
    async fn enforce(&mut self) -> bool {
        let own = self.sources.own.snapshot();
        let cluster = self.sources.cluster.snapshot();
        let peers = self.peer_pods(&own, &cluster, PEER_SYNC_TIMEOUT).await;
        self.forget_started(&own);

        let ingress = self.ingress.as_ref().and_then(|ingress| ingress.as_peer(&own, &cluster, &self.node));
        let subscribed = self.nodes.take();
        self.nodes = ingress.is_some().then(|| subscribed.unwrap_or_else(|| self.sources.own.subscribe(&[&NODE])));

        let model = model::model(&own, &cluster, &peers, ingress.as_ref(), &self.node, &self.starting);
        drop((own, cluster, peers, ingress));
        let applied = if model == Model::default() { self.open().await } else { self.apply(model).await };
        match applied {
            Ok(()) => {
                // A caller that timed out retries.
                self.waiting.drain(..).for_each(|done| _ = done.send(()));
                true
            }
            Err(error) => {
                tracing::error!(error = %ErrorChain(&error), "cannot apply network policies; trying again");
                false
            }
        }
    }

    async fn apply(&mut self, mut model: Model) -> Result<(), ApplyError> {
        self.is_open = false;
        let Err(error) = self.table.apply(ruleset::ruleset(&self.name, &model)).await else { return Ok(()) };
        if model.source_nats.is_empty() {
            return Err(error);
        }

        // Kernels before 5.2 have no NAT in such a table, which must not leave the pods open.
        model.source_nats.clear();
        self.table.apply(ruleset::ruleset(&self.name, &model)).await?;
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
    async fn peer_pods(&mut self, own: &Snapshot, cluster: &Snapshot, sync_timeout: Duration) -> PeerPods {
        self.needed = model::peer_namespaces(own, cluster, &self.node);
        if !self.sources.follows_pods_on_demand {
            return [(String::new(), cluster.clone())].into();
        }
        if self.peers.follow(&self.needed) && timeout(sync_timeout, self.peers.synced()).await.is_err() {
            tracing::warn!("the peers of a network policy are not listed yet; their traffic is dropped until they are");
        }
        self.peers.pods()
    }

    /// Forgets the addresses of pods that have them in their status by now, or are gone.
    fn forget_started(&mut self, own: &Snapshot) {
        if self.starting.is_empty() {
            return;
        }
        let pods = own.pods_on_node(&self.node);
        let has =
            |pod: &ObjectView<Pod>, ip: &IpAddr| pod.status.pod_ips.iter().any(|known| known.ip.parse() == Ok(*ip));
        self.starting.retain(|uid, ips| {
            let pod = pods.iter().find(|pod| pod.uid() == uid);
            pod.is_some_and(|pod| !ips.iter().all(|ip| has(pod, ip)))
        });
    }
}

/// Waits until a node has other pod CIDRs or addresses. Cancel-safe.
async fn address_change(nodes: &mut Option<Subscription>) {
    let Some(nodes) = nodes else { return std::future::pending().await };
    let addresses = |node: &ObjectRef| {
        let node = node.view::<Node>();
        let own: Vec<String> = node.status.addresses.iter().map(|it| it.address.clone()).collect();
        (crate::overlay::pod_cidrs(&node), own)
    };
    // A node that came and went has no state, but the last sync may have seen it.
    let differs = |change: &Change| {
        change.after.is_none() || change.before.as_ref().map(addresses) != change.after.as_ref().map(addresses)
    };
    while !nodes.next().await.iter().any(|(_, change)| differs(change)) {}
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
