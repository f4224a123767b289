//! Services on this node: what kube-proxy does, with nftables verdict maps.
//!
//! [`build`] computes the [`model`] of Services and endpoints. [`ruleset`] turns it into chains and map elements,
//! applied in one transaction. IPv4 and IPv6 have separate tables. Established connections survive updates through
//! conntrack, and [`conntrack`] deletes stale UDP entries. [`health`] and [`healthz`] serve external load balancers.

mod build;
pub(crate) mod conntrack;
mod health;
mod healthz;
pub mod model;
pub mod ruleset;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use self::build::Builder;
use self::healthz::Progress;
use self::model::{Model, Node};
use self::ruleset::Ruleset;
use crate::nft::{ApplyError, Reporter, Table, monitor};
use skiff_base::error::ErrorChain;
use skiff_base::metrics::metrics;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::cache::Cache;
use skiff_client::{Change, EventRecorder, ObjectView, Snapshot};
use skiff_object::view::Pod;
use skiff_object::{Key, kind};

/// Minimum pause between transactions. A change after a quiet period is applied at once.
const GATHER: Duration = Duration::from_millis(20);
/// The delay before a full sync after a failure.
const RETRY: Duration = Duration::from_secs(5);
/// The interval for checking that the table still exists, besides the notifications of the kernel.
const CHECK_EVERY: Duration = Duration::from_secs(60);

metrics! { Kubelet:
    SYNC_SECONDS: Histogram = "kubeproxy_sync_proxy_rules_duration_seconds" [] "Duration of rule updates, in seconds.";
    SYNC_FAILURES: Counter = "kubeproxy_sync_proxy_rules_nftables_sync_failures_total" [] "Number of failed updates.";
    NO_LOCAL_ENDPOINTS: Gauge = "kubeproxy_sync_proxy_rules_no_local_endpoints_total" ["traffic_policy", "ip_family"]
        "Number of Service ports whose Local policy drops traffic here, because all endpoints are elsewhere.";
    PROGRAMMING_SECONDS: Histogram = "kubeproxy_network_programming_duration_seconds" []
        "Time from a change reaching this node until its rules are in effect, in seconds.";
}

/// While it is set, the Service `kubernetes` leads to this port of the node.
pub type ApiRelay = watch::Receiver<Option<u16>>;

/// Syncs the kernel's Service rules with the cache until the scope stops. The rules then remain, so that Services
/// survive an upgrade. `nodes` has this node for each IP family, the primary first.
pub fn start(
    scope: &Scope,
    cache: Arc<Cache>,
    nodes: Vec<Node>,
    kernel: monitor::Changes,
    relay: ApiRelay,
    recorder: EventRecorder,
    problems: Problems,
) {
    let state = (scope.clone(), cache, nodes, kernel.own, relay, recorder, Reporter::of_services(problems));
    scope.supervise_with("proxy", state, |(scope, cache, nodes, removals, relay, recorder, reporter)| {
        Box::pin(run(scope, cache, nodes.clone(), removals, relay, recorder.clone(), reporter))
    });
}

async fn run(
    scope: &Scope,
    cache: &Arc<Cache>,
    nodes: Vec<Node>,
    removals: &mut watch::Receiver<()>,
    relay: &mut ApiRelay,
    recorder: EventRecorder,
    reporter: &mut Reporter,
) {
    let scope = &scope.owned_child("proxy");
    let mut changes = cache.subscribe(&[&kind::SERVICE, &kind::ENDPOINT_SLICE, &kind::POD, &kind::NODE]);
    cache.synced().await;
    let Some(main) = nodes.first() else { return };
    let mut next_check = Instant::now() + CHECK_EVERY;
    let progress = watch::Sender::new(Progress::new(nodes.iter().map(Node::family), cache.snapshot().now()));
    let mut health = health::Servers::new(scope, cache.clone(), recorder, progress.subscribe());
    if main.proxies_services {
        healthz::start(scope, cache.clone(), main.name.clone(), progress.subscribe());
    }
    let name = main.name.clone();
    let mut tables: Vec<FamilyRules> = nodes.into_iter().map(FamilyRules::new).collect();
    let mut changed_at: Option<Instant> = None;
    let mut pending: Vec<Key> = Vec::new();
    loop {
        let started = Instant::now();
        let snap = cache.snapshot();
        progress.send_modify(|progress| progress.begin(snap.now()));
        for rules in &mut tables {
            rules.builder.api_relay = *relay.borrow();
            rules.update(&snap, &pending);
        }
        pending = Vec::new();
        drop(snap);

        let mut failure = None;
        for rules in &mut tables {
            match rules.apply().await {
                Ok(()) => progress.send_modify(|progress| progress.finish(rules.node.family(), cache.snapshot().now())),
                Err(error) => failure = Some(error),
            }
        }
        reporter.report(failure.as_ref(), Instant::now().into_std());

        let is_applied = failure.is_none();
        SYNC_SECONDS.with(&[]).observe(started.elapsed());
        SYNC_FAILURES.with(&[]).add(u64::from(!is_applied));
        if is_applied {
            // Only after the rules: a load balancer that is told of an endpoint earlier sends what this node drops.
            health.follow(tables.iter().map(|rules| &rules.builder.model));
            if let Some(changed_at) = changed_at.take() {
                PROGRAMMING_SECONDS.with(&[]).observe(changed_at.elapsed());
            }
        }
        let earliest = Instant::now() + GATHER;
        let next_due = tables.iter().filter_map(|rules| rules.attempts.next_due()).fold(next_check, Instant::min);
        let patience = if is_applied { next_due.saturating_duration_since(Instant::now()) } else { RETRY };
        let relevant = |(key, change): (Key, Change)| is_relevant(&name, &key, &change).then_some(key);
        let changed = async {
            while pending.is_empty() {
                pending.extend(changes.next().await.into_iter().filter_map(relevant));
            }
        };
        tokio::select! {
            _ = timeout(patience, changed) => (),
            Ok(()) = relay.changed() => pending.push(kind::SERVICE.key("default", "kubernetes")),
            Ok(()) = removals.changed() => next_check = Instant::now(),
        }
        if !pending.is_empty() {
            changed_at.get_or_insert_with(Instant::now);
            sleep_until(earliest).await;
            pending.extend(changes.take().into_iter().filter_map(relevant));
        }
        if Instant::now() >= next_check {
            for rules in &mut tables {
                rules.table.check().await;
            }
            next_check = Instant::now() + CHECK_EVERY;
        }
    }
}

/// Other nodes and their pods do not affect the rules of `node`.
fn is_relevant(node: &str, key: &Key, change: &Change) -> bool {
    if kind::POD.is(key.resource()) {
        return change.states().filter_map(ObjectView::<Pod>::new).any(|pod| pod.spec.node_name == node);
    }
    !kind::NODE.is(key.resource()) || key.name() == node
}

/// How many ports drop traffic for each of their policies.
fn without_local_endpoints(model: &Model) -> [(&'static str, usize); 2] {
    let all = model.services.iter();
    let remote = all.filter(|port| port.endpoints.local.is_empty() && !port.endpoints.cluster.is_empty());
    [
        ("internal", remote.clone().filter(|port| port.internal_local).count()),
        ("external", remote.filter(|port| port.external_local).count()),
    ]
}

/// The rules for one IP family.
struct FamilyRules {
    node: Arc<Node>,
    builder: Builder,
    desired: Ruleset,
    table: Table<Ruleset>,
    cleaner: conntrack::Cleaner,
    attempts: conntrack::attempts::AttemptCleaner,
}

impl FamilyRules {
    fn new(node: Node) -> Self {
        let node = Arc::new(node);
        let desired = ruleset::ruleset(&node, &Model::default());
        Self {
            table: ruleset::table(&node),
            node,
            builder: Builder::default(),
            desired,
            cleaner: conntrack::Cleaner::default(),
            attempts: Default::default(),
        }
    }

    fn update(&mut self, snap: &Snapshot, changed: &[Key]) {
        let services = self.builder.update(snap, &self.node, changed);
        self.desired.update(&self.builder.model, &services);

        let family = healthz::name_of(self.node.family());
        for (policy, count) in without_local_endpoints(&self.builder.model) {
            NO_LOCAL_ENDPOINTS.with(&[policy, family]).set(count as i64);
        }
    }

    /// Applies the desired rules to the kernel.
    async fn apply(&mut self) -> Result<(), ApplyError> {
        let is_new_table = !self.table.is_current();
        if let Err(error) = self.table.apply(self.desired.clone()).await {
            tracing::error!(error = %ErrorChain(&error), retry_secs = RETRY.as_secs(), "services may not be reachable on this node");
            return Err(error);
        }
        if is_new_table {
            conntrack::sysctl::configure();
            // Flows that began while the rules were missing were not translated.
            self.cleaner = conntrack::Cleaner::default();
        }

        let mut served = conntrack::served(&self.builder.model);
        served.add_node_ips(self.builder.node_ips().iter().copied().chain([self.node.ip]));
        if self.node.proxies_services && self.node.bridge.is_some() {
            served.set_ranges(self.node.service_cidr, self.node.cluster_cidr);
        }
        if let Some(ip) = self.node.cluster_dns.filter(|_| self.node.bridge.is_some()) {
            served.add_dns(ip);
        }
        self.cleaner.clean(served, self.node.family(), conntrack::delete_stale).await;
        self.attempts.clean(&self.builder.model, self.node.family()).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::model::{Endpoint, Endpoints, LoadBalancer, Protocol, ServicePort};
    use super::*;

    /// A port with `externalTrafficPolicy: Local` and these numbers of endpoints.
    fn port(in_cluster: usize, here: usize) -> ServicePort {
        let endpoint = Endpoint { ip: [10, 42, 0, 5].into(), port: 80 };
        ServicePort {
            service: "shop/web".into(),
            protocol: Protocol::Tcp,
            port: 80,
            cluster_ips: Vec::new(),
            external_ips: Vec::new(),
            load_balancer: LoadBalancer::default(),
            node_port: Some(30080),
            endpoints: Endpoints {
                cluster: vec![endpoint; in_cluster],
                local: vec![endpoint; here],
                ..Endpoints::default()
            },
            internal_local: false,
            external_local: true,
            affinity_secs: None,
        }
    }

    #[test]
    fn only_ports_whose_endpoints_are_all_elsewhere_count_as_dropping() {
        let model = Model { services: vec![port(0, 0), port(1, 0), port(1, 1)], ..Model::default() };
        assert_eq!(without_local_endpoints(&model), [("internal", 0), ("external", 1)]);
    }
}
