//! Notices within seconds that a machine on this server's LAN has died, and gives its Node the condition `MachineSilent`.
//!
//! Only the leader probes all the time. The other servers learn which machines answer, since one of them has to notice
//! the death of the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout, timeout_at};

use skiff_base::service::Scope;
use skiff_client::identity::is_absent_since_restore;
use skiff_client::{Cache, Change, Client, ObjectView, Snapshot};
use skiff_controllers::node::lifecycle::saves_traffic;
use skiff_failover::lease::Lease;
use skiff_failover::suspicion::{CONDITION, Evidence, is_silent};
use skiff_network::netlink::survey::Survey;
use skiff_object::kind::{ENDPOINT_SLICE, LEASE, NODE, NODE_LEASE_NAMESPACE};
use skiff_object::tree::json;
use skiff_object::view::{EndpointSlice, Node};
use skiff_object::{Key, PatchKind, Timestamp};
use skiff_store::Store;
use skiff_transport::pulse;
use skiff_volume_api::machine::address_of;

/// A larger cluster relies on heartbeats alone.
const NODES_MAX: usize = 100;
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A machine that has never answered is asked this rarely.
const STRANGER_INTERVAL: Duration = Duration::from_secs(30);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct MachineMonitor {
    pub cache: Arc<Cache>,
    pub client: Client,
    pub store: Store,
    /// `--node-monitor-period`
    pub period: Duration,
}

struct Machine {
    address: SocketAddr,
    evidence: Evidence,
    probed_at: Option<Instant>,
    last_heartbeat: Option<Timestamp>,
}

impl MachineMonitor {
    pub fn start(self, scope: &Scope) {
        scope.supervise_with("machine monitor", self, |monitor| Box::pin(monitor.run()));
    }

    async fn run(&self) {
        let mut changes = self.cache.subscribe(&[&NODE, &ENDPOINT_SLICE]);
        let mut role = self.store.role();
        let mut machines = BTreeMap::new();
        loop {
            let changed = if machines.is_empty() { changes.next().await } else { changes.take() };
            if !changed.is_empty() && (!machines.is_empty() || self.may_need_probes(&changed)) {
                self.choose(&mut machines).await;
            }
            drop(changed);

            let next_round = Instant::now() + self.period;
            let leads = self.store.leads();
            join_all(machines.iter_mut().map(|(name, machine)| self.probe(name, machine, leads))).await;
            if self.is_cut_off(&machines).await {
                machines.values_mut().for_each(|machine| machine.evidence.discount_misses());
            }
            join_all(machines.iter_mut().map(|(name, machine)| self.judge(name, machine, leads))).await;
            // A new leader begins at once.
            if let Ok(Err(_closed)) = timeout_at(next_round, role.changed()).await {
                return std::future::pending().await;
            }
        }
    }

    /// In a large cluster some Node changes all the time, and only a suspicion from before its growth needs this task.
    fn may_need_probes(&self, changed: &[(Key, Change)]) -> bool {
        let is_small = self.cache.snapshot().range(&NODE.resource().prefix()).nth(NODES_MAX).is_none();
        let mut nodes =
            changed.iter().filter(|(key, _)| NODE.is(key.resource())).filter_map(|(_, change)| change.after.as_ref());
        is_small || nodes.any(|node| is_silent(&node.view::<Node>()))
    }

    async fn choose(&self, machines: &mut BTreeMap<String, Machine>) {
        let nodes = worth_probing(&self.cache.snapshot());
        // Without a survey no machine counts as a neighbour, and heartbeats decide.
        let survey = if nodes.is_empty() { Survey::default() } else { Survey::take().await.unwrap_or_default() };

        let mut known = std::mem::take(machines);
        for node in nodes {
            let Some(address) = address_of(&node) else { continue };
            // A leader in another network has to end the suspicion of its predecessor.
            if survey.is_neighbour(address.ip()) || is_silent(&node) {
                let new = Machine { address, evidence: Evidence::default(), probed_at: None, last_heartbeat: None };
                let machine = known.remove(node.name()).filter(|machine| machine.address == address);
                machines.insert(node.name().to_owned(), machine.unwrap_or(new));
            }
        }
    }

    async fn probe(&self, name: &str, machine: &mut Machine, leads: bool) {
        // After a restore, the address may belong to the original cluster.
        if is_absent_since_restore(&self.cache.snapshot(), name) {
            return;
        }
        let mut is_due = match machine.evidence.has_answered() {
            true => leads,
            false => machine.probed_at.is_none_or(|at| at.elapsed() >= STRANGER_INTERVAL),
        };
        while is_due {
            machine.evidence.note_probe(pulse::answers(machine.address, PROBE_TIMEOUT).await);
            machine.probed_at = Some(Instant::now());
            is_due = machine.evidence.is_in_doubt();
        }
    }

    /// One of several servers resigns when it is cut off. A single one has to find out by itself.
    async fn is_cut_off(&self, machines: &BTreeMap<String, Machine>) -> bool {
        let snap = self.cache.snapshot();
        let is_suspected = |name: &str| snap.find::<Node>("", name).is_some_and(|node| is_silent(&node));
        let trusted = machines.iter().filter(|(name, machine)| machine.evidence.has_answered() && !is_suspected(name));
        let (missing, answering): (Vec<&Machine>, Vec<&Machine>) =
            trusted.map(|(_, machine)| machine).partition(|machine| machine.evidence.is_missing());
        if missing.is_empty() || !self.store.is_alone() {
            return false;
        }
        let Ok(survey) = Survey::take().await else { return true };

        let is_own = |machine: &&Machine| survey.addresses.iter().any(|own| own.network.addr() == machine.address.ip());
        let is_plugged_in = |machine: &&Machine| {
            survey.addresses.iter().any(|own| own.has_carrier && own.network.contains(&machine.address.ip()))
        };
        // A switch has a carrier long before it forwards. If the machines have really died, their heartbeats tell.
        answering.iter().all(is_own) && (missing.len() > 1 || !missing.iter().all(is_plugged_in))
    }

    async fn judge(&self, name: &str, machine: &mut Machine, leads: bool) {
        if is_absent_since_restore(&self.cache.snapshot(), name) {
            return;
        }
        let heartbeat = self.cache.snapshot().renewed_at(&LEASE.key(NODE_LEASE_NAMESPACE, name));
        if std::mem::replace(&mut machine.last_heartbeat, heartbeat).is_some_and(|last| Some(last) != heartbeat) {
            machine.evidence.note_heartbeat();
        }

        let Some(node) = self.cache.snapshot().find::<Node>("", name) else { return };
        let is_suspected = machine.evidence.judge(is_silent(&node));
        // A leader that is cut off hears nobody, and has resigned by the time that its probes have failed.
        if is_suspected != is_silent(&node) && leads && self.store.leads() {
            self.toggle_condition(&node, machine.address).await;
        }
    }

    async fn toggle_condition(&self, node: &ObjectView<Node>, address: SocketAddr) {
        let message = format!("the machine does not answer at {}", address.ip());
        let condition = match is_silent(node) {
            true => json!({"type": CONDITION, "$patch": "delete"}),
            false => json!({
                "type": CONDITION, "status": "True", "reason": "NoAnswer", "message": message.as_str(),
                "lastTransitionTime": self.cache.now(),
            }),
        };
        let body = json!({"metadata": {"uid": node.uid()}, "status": {"conditions": [condition]}});

        let patched = self.client.patch(&NODE, node.key(), "status", PatchKind::Strategic, &body);
        match timeout(WRITE_TIMEOUT, patched).await {
            Ok(Ok(_)) if is_silent(node) => tracing::info!(node = node.name(), "a silent machine is back"),
            Ok(Ok(_)) => tracing::warn!(node = node.name(), "{message}; Services use their other endpoints"),
            Ok(Err(status)) => tracing::debug!(node = node.name(), %status, "cannot write {CONDITION}; retrying"),
            Err(_) => tracing::debug!(node = node.name(), "timed out writing {CONDITION}; retrying"),
        }
    }
}

/// The nodes for which suspicion would change something. The others are spared the traffic.
fn worth_probing(snap: &Snapshot) -> Vec<ObjectView<Node>> {
    let mut nodes = snap.list::<Node>("");
    if !(2..=NODES_MAX).contains(&nodes.len()) {
        nodes.retain(|node| is_silent(node));
        return nodes;
    }

    let slices = snap.list::<EndpointSlice>("");
    let mut with_replicas = BTreeSet::new();
    for slice in &slices {
        let names: BTreeSet<&str> =
            slice.endpoints.iter().filter_map(|endpoint| endpoint.node_name.as_deref()).collect();
        if names.len() > 1 {
            with_replicas.extend(names);
        }
    }

    nodes.retain(|node| {
        let matters = with_replicas.contains(node.name()) || Lease::of(node.object()).is_some();
        is_silent(node) || (matters && !saves_traffic(snap, node))
    });
    nodes
}
