//! The part on every node: tells the proxy's process which ports to serve, and sends it the objects for them.
//!
//! It translates them itself for that. A process that chose its own Secrets could, once compromised, ask for any.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::Instant;

use super::feed;
use super::owner::ProxyOwner;
pub use super::owner::{FailedPorts, PORT_UNAVAILABLE, UNUSABLE_PORT, cannot_listen_on};
use super::process::{KIND, Settings};
use super::server::Reporter;
use super::traefik::state::State;
use super::translate::{
    Inputs, Memo, Network, References, Translation, has_gateway_api, route_kinds, translate, unless_quarantined,
};
use skiff_base::backoff::Backoff;
use skiff_base::clock::ClockRef;
use skiff_base::health::Fault;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::{Cache, Change, Client, EventRecorder, ObjectWatches, Snapshot, Subscription, WatchSelector};
use skiff_object::kind::{
    CONFIG_MAP, ENDPOINT_SLICE, INGRESS, INGRESS_CLASS, NAMESPACE, NETWORK_POLICY, POD, SECRET, SERVICE,
};
use skiff_object::view::gateway::{GATEWAY, GATEWAY_CLASS, Gateway, KINDS};
use skiff_object::{Key, Kind, Options, Reason, Revision};
use skiff_sandbox::{Children, Desired, Endpoint, Protocol};

/// The pause after a translation is as long as the translation, within these bounds. Its changes are applied together.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// How long the first table waits for the Gateway API resources, and for its certificates.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Versions in which releases of Gateway API serve a resource, the newest first.
const VERSIONS: [&str; 4] = ["v1", "v1beta1", "v1alpha3", "v1alpha2"];

static TOO_MANY_CERTIFICATES: Fault = Fault::warning(
    "TooManyCertificates",
    "the ingress serves some hosts without their certificates",
    "Let several hosts share a certificate, or send their traffic to a server.",
);

/// The `service-proxy-name` of the Services whose addresses the proxy serves.
pub const PROXY_NAME: &str = super::COMPONENT;

/// Publishes the ports that the proxy serves, once they are known.
pub type Ports = watch::Sender<Option<BTreeSet<u16>>>;

/// Dependencies of the proxy on a node.
pub struct Setup {
    pub node: String,
    pub cluster_domain: String,
    /// Watches at least Services and EndpointSlices.
    pub cache: Arc<Cache>,
    /// Whether `cache` watches all resources. Otherwise the rest is watched with `client`.
    pub has_full_cache: bool,
    /// Watches NetworkPolicies and Namespaces.
    pub policies: Arc<Cache>,
    pub pod_networks: Vec<IpNet>,
    pub client: Client,
    pub recorder: EventRecorder,
    pub clock: ClockRef,
}

impl Setup {
    /// Opens the ports that a served Ingress or Gateway needs. The process starts with the first connection.
    ///
    /// Keeps `ports` up to date, and returns the ports that cannot be opened. Those are `problems` of the node too.
    pub fn start(
        self,
        scope: &Scope,
        children: &Arc<Children>,
        problems: Problems,
        ports: Ports,
    ) -> watch::Receiver<FailedPorts> {
        let (desired, receiver) = watch::channel(None);
        let (failed_ports, failures) = watch::channel(FailedPorts::new());
        let recorder = self.recorder.reporting_as(super::COMPONENT);
        let sink = recorder.clone();
        let owner = Arc::new(ProxyOwner {
            node: self.node.clone(),
            reporter: Reporter::new(&self.node, Box::new(move |event| sink.record(event))),
            port_users: Default::default(),
            recorder,
            desired: receiver.clone(),
            problems,
            failed_ports,
        });

        let settings = serde_json::to_value(self.settings()).expect("plain values");
        children.keep(scope, &KIND, settings, receiver, owner.clone());
        scope.supervise_with(
            "ingress objects",
            (self, scope.clone(), owner, desired, ports),
            |(setup, scope, owner, desired, ports)| Box::pin(setup.run(scope, owner, desired, ports)),
        );
        failures
    }

    fn settings(&self) -> Settings {
        let node = self.node.clone();
        let cluster_domain = self.cluster_domain.clone();
        Settings { node, cluster_domain, pod_networks: self.pod_networks.clone() }
    }

    async fn run(&self, scope: &Scope, owner: &ProxyOwner, desired: &watch::Sender<Option<Desired>>, ports: &Ports) {
        let scope = &scope.owned_child("ingress");
        let routes = if self.has_full_cache { self.cache.clone() } else { self.watch_routes(scope) };
        self.cache.synced().await;
        routes.synced().await;
        // An Ingress that is served before the IngressRoutes and Gateways are known would answer for their hosts, and
        // without their guards. However slow the link is, no port opens before that.
        routes.until(|snap| (knows_traefik_objects(snap) && knows_gateways(snap)).then_some(())).await;
        // A route that is served before its BackendTLSPolicy is known would send plain text.
        let _ = tokio::time::timeout(SYNC_TIMEOUT, routes.until(|snap| has_gateway_api(snap).then_some(()))).await;
        // Without the policies, a process that has served a backend all along would close it for a moment.
        let _ =
            tokio::time::timeout(SYNC_TIMEOUT, self.policies.until(|snap| knows_policies(snap).then_some(()))).await;

        let mut route_changes = routes.subscribe(&route_kinds());
        let mut other_changes = self.cache.subscribe(&[&SERVICE, &ENDPOINT_SLICE, &SECRET, &CONFIG_MAP]);
        let mut policy_changes = self.policies.subscribe(&[&NETWORK_POLICY, &NAMESPACE]);
        let mut pod_changes = None;
        let mut secrets = ObjectWatches::new(Scope::clone(scope), self.client.clone(), self.clock.clone());
        let mut memo = Memo::default();
        // After a restart, clients should not meet the self-signed certificate.
        self.build(owner, &routes, &mut secrets, &mut memo).await;
        let _ = tokio::time::timeout(SYNC_TIMEOUT, secrets.synced()).await;
        loop {
            let started = Instant::now();
            let had_policies = knows_policies(&self.policies.snapshot());
            let (state, references) = self.build(owner, &routes, &mut secrets, &mut memo).await;
            let served = Some(state.endpoints.iter().map(|endpoint| endpoint.address.port()).collect());
            ports.send_if_modified(|known| std::mem::replace(known, served) != *known);
            desired.send_replace(Some(state));

            // Pods change all the time, and matter only in the few clusters that combine external names and policies.
            pod_changes =
                references.has_closed_addresses.then(|| pod_changes.unwrap_or_else(|| self.cache.subscribe(&[&POD])));
            // The process repeats each translation, and has to keep up.
            tokio::time::sleep(started.elapsed().clamp(PAUSE_MIN, PAUSE_MAX)).await;
            loop {
                let policies_read = self.policies.until(|snap| knows_policies(snap).then_some(()));
                let changes = tokio::select! {
                    changes = route_changes.next() => changes,
                    changes = other_changes.next() => changes,
                    changes = policy_changes.next() => changes,
                    changes = next_of(&mut pod_changes) => changes,
                    _ = secrets.changed() => break,
                    () = policies_read, if references.has_policies && !had_policies => break,
                };
                if changes.iter().any(|change| references.is_affected_by(change)) {
                    break;
                }
            }
        }
    }

    /// Translates the current objects, and watches the Secrets that they need.
    async fn build(
        &self,
        owner: &ProxyOwner,
        routes: &Cache,
        secrets: &mut ObjectWatches,
        memo: &mut Memo,
    ) -> (Desired, References) {
        let routes = routes.snapshot();
        let services = self.cache.snapshot();
        let policies = Some(self.policies.snapshot()).filter(knows_policies);
        let watched = secrets.objects();
        let Settings { node, cluster_domain, pod_networks } = self.settings();
        let mut moved_memo = std::mem::take(memo);

        // Compiling expressions and parsing certificates must not hold up the tasks of this thread.
        let translating = Scope::blocking(move || {
            let secret = |key: &Key| services.object(key).or_else(|| watched.get(key)).cloned();
            let inputs = Inputs {
                routes: &routes,
                services: &services,
                secrets: &secret,
                cluster_domain: &cluster_domain,
                network: Network { policies: policies.as_ref(), pod_networks: &pod_networks, node: Some(&node) },
                addresses: None,
                enter: &unless_quarantined,
            };
            let Translation { table, references, .. } = translate(inputs, &mut moved_memo);
            let users = table.ports.keys().filter_map(|(port, _)| Some((*port, table.user_of(*port)?.clone())));
            (
                users.collect::<BTreeMap<_, _>>(),
                table.spare_port,
                feed::entries(inputs, &references),
                references,
                moved_memo,
            )
        });
        let (mut port_users, spare_port, entries, references);
        (port_users, spare_port, entries, references, *memo) = translating.await;

        if !self.has_full_cache {
            let refusal = secrets.watch(&references.secrets).err();
            TOO_MANY_CERTIFICATES.set("", refusal.as_deref());
            if let Some(message) = refusal {
                owner.reporter.warn_node(TOO_MANY_CERTIFICATES.reason, message);
            }
        }

        let at = |port: &u16| Endpoint { protocol: Protocol::Tcp, address: (Ipv6Addr::UNSPECIFIED, *port).into() };
        let endpoints = port_users.keys().map(at).collect();
        port_users.retain(|port, _| Some(*port) != spare_port);
        owner.port_users.store(Arc::new(port_users));
        (Desired { endpoints, entries }, references)
    }

    /// A separate cache: some of these resources may not be defined, and nothing else may wait for them.
    fn watch_routes(&self, scope: &Scope) -> Arc<Cache> {
        let selectors = [&INGRESS, &INGRESS_CLASS, &GATEWAY].map(WatchSelector::all).to_vec();
        let cache = Cache::start(scope, self.client.clone(), self.clock.clone(), selectors);
        scope.supervise_with("gateway api", cache.clone(), |cache| Box::pin(watch_gateway_api(cache)));
        scope.supervise_with("traefik resources", cache.clone(), |cache| Box::pin(watch_traefik_resources(cache)));
        cache
    }
}

fn knows_policies(snap: &Snapshot) -> bool {
    [&NETWORK_POLICY, &NAMESPACE].iter().all(|kind| snap.has_reached(&kind.resource(), Revision(1)))
}

async fn next_of(subscription: &mut Option<Subscription>) -> Vec<(Key, Change)> {
    match subscription {
        Some(subscription) => subscription.next().await,
        None => std::future::pending().await,
    }
}

/// Watches the rest of Gateway API once there is a Gateway. Classes come last, so that routes precede open ports.
async fn watch_gateway_api(cache: &Arc<Cache>) {
    cache.until(|snap| snap.list::<Gateway>("").pop().map(drop)).await;
    cache.follow(WatchSelector::all(&NAMESPACE));
    for kind in KINDS.into_iter().rev() {
        cache.follow(WatchSelector::all(&served_version(cache.client(), kind).await));
        cache.synced().await;
    }
}

fn knows_gateways(snap: &Snapshot) -> bool {
    snap.has_reached(&GATEWAY_CLASS.resource(), Revision(1)) || snap.list::<Gateway>("").is_empty()
}

fn knows_traefik_objects(snap: &Snapshot) -> bool {
    State::of(snap).kinds_in_use().all(|kind| snap.has_reached(&kind.resource(), Revision(1)))
}

/// Watches each resource of Traefik once the leader has seen an object of it.
async fn watch_traefik_resources(cache: &Arc<Cache>) {
    let mut classes = cache.subscribe(&[&INGRESS_CLASS]);
    loop {
        for kind in State::of(&cache.snapshot()).kinds_in_use() {
            cache.follow(WatchSelector::all(kind));
            cache.synced().await;
        }
        classes.next().await;
    }
}

/// `kind` in a version that the installed definition serves.
async fn served_version(client: &Client, kind: &Kind) -> Kind {
    for version in VERSIONS {
        let candidate = Kind { version: version.into(), ..kind.clone() };
        for failures in 1.. {
            match client.list(&candidate, "", Options::default()).await {
                Ok(_) => return candidate,
                Err(status) if status.is(Reason::NotFound) => break,
                Err(_) => tokio::time::sleep(RETRY.delay(failures)).await,
            }
        }
    }
    kind.clone()
}
