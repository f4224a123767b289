//! The controller on the leader: writes statuses and events, lets nodes read the Secrets that routes reference, and
//! keeps the Services that reserve addresses for Gateways and IngressClasses, and the one in front of the ingress. It also
//! publishes what it has decided about Traefik's formats.
//!
//! Its other objects are owned by the packaged IngressClass, so they are collected when the component is disabled.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::rule::Source;
use super::traefik::{self, state};
use super::translate::host_claims::unanswered_requests;
use super::translate::unless_quarantined;
use super::translate::{
    Inputs, Memo, Network, References, Translation, addresses, has_gateway_api, route_kinds, translate,
};
use super::{CLASS, COMPONENT, CONTROLLER, front_service, status};
use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_client::{Cache, Change, Client, DeleteOptions, EventRecorder, ObjectEvent, Snapshot};
use skiff_object::kind::{
    CONFIG_MAP, CUSTOM_RESOURCE_DEFINITION, ENDPOINT_SLICE, INGRESS, INGRESS_CLASS, NETWORK_POLICY, NODE, ROLE,
    ROLE_BINDING, SECRET, SERVICE,
};
use skiff_object::tree::json;
use skiff_object::view::gateway::{GATEWAY_CLASS, GROUP};
use skiff_object::view::ingress::is_front_service;
use skiff_object::{Key, Kind, ObjectRef, Reason, Revision, Status, Tree, TreePath, User};

/// Name of the Role and RoleBinding in each namespace with referenced Secrets.
const SECRETS_ROLE: &str = "system:skiff:ingress-certificates";
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// How long a pass waits for the first list of the Gateway API resources.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(60));
/// A pass also follows if no change seemed to matter. It writes only differences.
const SWEEP_PERIOD: Duration = Duration::from_secs(300);
const PARALLEL_WRITES_MAX: usize = 16;

/// Whether the leader issues the certificates that objects ask for.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Certificates {
    On,
    #[default]
    Off,
}

/// Who gives LoadBalancer Services their addresses.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum LoadBalancer {
    #[default]
    BuiltIn,
    Other,
}

/// What else runs in the cluster.
#[derive(Clone, Copy, Default)]
pub struct Neighbours {
    pub certificates: Certificates,
    pub load_balancer: LoadBalancer,
}

/// Runs the controller in `scope`. `cache` watches all resources.
pub fn start(
    scope: &Scope,
    cache: &Arc<Cache>,
    client: &Client,
    recorder: &EventRecorder,
    cluster_domain: &str,
    neighbours: Neighbours,
) {
    let client = client.acting_as(User::named("system:skiff:ingress-controller", &["system:authenticated"]));
    let (cache, recorder) = (cache.clone(), recorder.reporting_as(COMPONENT));
    let domain = cluster_domain.to_owned();
    scope.supervise("ingress controller", move || {
        run(cache.clone(), client.clone(), recorder.clone(), domain.clone(), neighbours)
    });
}

enum Write {
    Apply(Kind, Tree),
    Status(Kind, Tree),
    Delete(&'static Kind, Key),
}

/// What the last pass found.
#[derive(Default)]
struct State {
    neighbours: Neighbours,
    memo: Memo,
    references: References,
    has_chart_config: bool,
    /// Those of the nodes, and those of each IngressClass that has its own.
    published: Vec<Vec<IpAddr>>,
    /// The served objects, with a hash of revision and status if the stored status was correct.
    served: HashMap<Key, Option<u64>>,
    /// Hashes of the recorded warnings that still apply.
    warnings: HashSet<u64>,
}

async fn run(
    cache: Arc<Cache>,
    client: Client,
    recorder: EventRecorder,
    cluster_domain: String,
    neighbours: Neighbours,
) -> Result<(), !> {
    cache.synced().await;
    let others = [
        &SERVICE,
        &ENDPOINT_SLICE,
        &SECRET,
        &CONFIG_MAP,
        &NETWORK_POLICY,
        &NODE,
        &traefik::CHART_CONFIG,
        &CUSTOM_RESOURCE_DEFINITION,
    ];
    let mut changes = cache.subscribe(&[&route_kinds()[..], &others, &traefik::INSTALLATION_KINDS].concat());
    let (mut state, mut failures) = (State { neighbours, ..State::default() }, 0);
    loop {
        let _ = tokio::time::timeout(
            SYNC_TIMEOUT,
            cache.until(|snap| (has_gateway_api(snap) && traefik::has_listed(snap)).then_some(())),
        )
        .await;

        // Compiling expressions and parsing certificates must not hold up the tasks of this thread.
        let (snap, domain) = (cache.snapshot(), cluster_domain.clone());
        let (writes, events);
        ((writes, events), state) = Scope::blocking(move || (state.plan(&snap, &domain), state)).await;

        events.into_iter().for_each(|event| recorder.record(event));
        failures = if execute(&client, writes).await { 0 } else { failures + 1 };
        tokio::time::sleep(PASS_INTERVAL_MIN).await;
        tokio::select! {
            () = async { while !changes.next().await.iter().any(|change| state.is_affected_by(change)) {} } => (),
            () = tokio::time::sleep(RETRY.delay(failures)), if failures > 0 => (),
            () = tokio::time::sleep(SWEEP_PERIOD) => (),
        }
    }
}

/// Returns whether all writes succeeded.
async fn execute(client: &Client, writes: Vec<Write>) -> bool {
    let write = |write| async move {
        match write {
            Write::Apply(kind, object) => client.apply(&kind, object, COMPONENT, true).await.map(drop),
            Write::Status(kind, object) => client.update_status(&kind, object).await.map(drop),
            Write::Delete(kind, key) => client.delete(kind, &key, &DeleteOptions::default()).await.map(drop),
        }
    };
    let results: Vec<Result<(), Status>> =
        stream::iter(writes).map(write).buffered(PARALLEL_WRITES_MAX).collect().await;
    let mut errors = results.iter().filter_map(|result| result.as_ref().err());
    if let Some(error) = errors.find(|error| !matches!(error.reason, Reason::Conflict | Reason::NotFound)) {
        tracing::info!(%error, "a write of the ingress controller failed; retrying");
    }
    results.iter().all(Result::is_ok)
}

impl State {
    fn is_affected_by(&self, entry: &(Key, Change)) -> bool {
        let (key, change) = entry;
        let addresses = |node: &Option<ObjectRef>| {
            node.as_ref().map(|node| (status::node_addresses(node), front_service::NodeState::of(node)))
        };
        match key.resource() {
            resource if NODE.is(resource) => addresses(&change.before) != addresses(&change.after),
            resource if traefik::INSTALLATION_KINDS.iter().any(|kind| kind.is(resource)) => {
                key.name() == SECRETS_ROLE || change.states().any(traefik::may_reveal_traefik)
            }
            resource if CUSTOM_RESOURCE_DEFINITION.is(resource) => {
                key.name().ends_with(GROUP) || key.name().contains(".traefik.")
            }
            // The values of the chart can be in any of these.
            resource if SECRET.is(resource) && self.has_chart_config && key.namespace() == traefik::CHART_NAMESPACE => {
                true
            }
            resource if SERVICE.is(resource) && change.states().any(addresses::is_load_balancer) => true,
            _ => self.references.is_affected_by(entry),
        }
    }

    fn plan(&mut self, snap: &Snapshot, cluster_domain: &str) -> (Vec<Write>, Vec<ObjectEvent>) {
        let addresses = status::addresses(snap);
        let secrets = |key: &Key| snap.object(key).cloned();
        // Only nodes check addresses. The controller reports the Services that are closed by name.
        let network = Network { policies: Some(snap), pod_networks: &[], node: None };
        let inputs = Inputs {
            routes: snap,
            services: snap,
            secrets: &secrets,
            cluster_domain,
            network,
            addresses: Some(&addresses),
            enter: &unless_quarantined,
        };
        let Translation { statuses, mut warnings, references, mut services, front_service, mut published, .. } =
            translate(inputs, &mut self.memo);
        let mut writes = secret_access(snap, &references.secrets);
        writes.extend(gateway_class(snap));
        if let Some(mut wanted) = front_service {
            if self.neighbours.load_balancer == LoadBalancer::BuiltIn {
                wanted.address = front_service::Address::None;
            }
            if snap.object(&front_service::key()).is_none_or(is_front_service) {
                services.extend(front_service::plan(snap, &wanted).map(|service| (front_service::key(), service)));
                let (outdated, left_over) = front_service::plan_slices(snap, &wanted.open_ports);
                writes.extend(outdated.into_iter().map(|slice| Write::Apply(ENDPOINT_SLICE.clone(), slice)));
                writes.extend(left_over.into_iter().map(|key| Write::Delete(&ENDPOINT_SLICE, key)));
            } else {
                warnings.push(wanted.class.warning("Conflict", front_service::NAME_IS_TAKEN));
            }
        }
        writes.extend(address_services(snap, services));
        writes.extend(self.statuses(snap, statuses));

        if self.neighbours.certificates == Certificates::Off {
            warnings.extend(unanswered_requests(snap));
        }
        match state::State::decide(snap) {
            Some((decided, of_chart)) if decided == state::State::of(snap) => warnings.extend(of_chart),
            // The translation has followed the former decision, and the write causes another pass.
            Some((decided, _)) => {
                writes.push(publication(&decided));
                warnings.retain(|event| event.reason != "NotServed");
            }
            None => (),
        }

        let recorded = std::mem::take(&mut self.warnings);
        warnings.retain(|event| {
            let id = hash((&event.regarding.uid, &event.message));
            self.warnings.insert(id) && !recorded.contains(&id)
        });
        self.has_chart_config =
            snap.object(&traefik::CHART_CONFIG.key(traefik::CHART_NAMESPACE, traefik::CLASS)).is_some();
        published.push(addresses);
        (self.references, self.published) = (references, published);
        (writes, warnings)
    }

    fn statuses(&mut self, snap: &Snapshot, statuses: Vec<(Source, Tree)>) -> Vec<Write> {
        let (mut before, mut writes) = (std::mem::take(&mut self.served), Vec::new());
        for (Source { kind, object }, wanted) in statuses {
            let mut id = Some(hash((object.revision().0, wanted.to_string())));
            if before.remove(object.key()) != Some(id) {
                let mut tree = object.tree();
                let merged = status::merge(&tree, wanted, snap.now());
                if tree.at("status") != Some(&merged) {
                    tree.set("status", merged);
                    writes.push(Write::Status(snap.kind_of(object.key()).unwrap_or(kind).clone(), tree));
                    id = None;
                }
            }
            self.served.insert(object.key().clone(), id);
        }
        // Ingresses that moved to another class lose our addresses, unless their controller was faster.
        for mut tree in before.keys().filter_map(|key| snap.object(key)).map(|object| object.tree()) {
            if self.published.iter().any(|addresses| tree.at("status") == Some(&status::of_ingress(addresses))) {
                tree.set("status", status::of_ingress(&[]));
                writes.push(Write::Status(INGRESS.clone(), tree));
            }
        }
        writes
    }
}

fn publication(decided: &state::State) -> Write {
    let annotations = json!({state::ANNOTATION: serde_json::to_string(decided).expect("plain values")});
    Write::Apply(INGRESS_CLASS.clone(), json!({"metadata": {"name": CLASS, "annotations": annotations}}))
}

/// The writes after which exactly these Services reserve addresses.
fn address_services(snap: &Snapshot, wanted: BTreeMap<Key, Tree>) -> Vec<Write> {
    let prefix = SERVICE.resource().prefix();
    let unused = snap.range(&prefix).filter(|it| addresses::is_generated(it) && !wanted.contains_key(it.key()));
    let unused = unused.filter(|_| has_gateway_api(snap));
    let mut writes: Vec<Write> = unused.map(|it| Write::Delete(&SERVICE, it.key().clone())).collect();
    for (key, service) in wanted {
        if snap.object(&key).is_none_or(|stored| !addresses::is_current(stored, &service)) {
            writes.push(Write::Apply(SERVICE.clone(), service));
        }
    }
    writes
}

/// The writes after which nodes can read exactly these Secrets and ConfigMaps.
fn secret_access(snap: &Snapshot, secrets: &BTreeSet<Key>) -> Vec<Write> {
    let mut names: BTreeMap<&str, Vec<&Key>> = BTreeMap::new();
    secrets.iter().for_each(|key| names.entry(key.namespace()).or_default().push(key));
    let mut writes = Vec::new();
    for (namespace, keys) in &names {
        let rule = |keys: &[&Key]| {
            let (resource, names) = (keys[0].resource(), keys.iter().map(|key| key.name()).collect::<Vec<_>>());
            json!({"apiGroups": [""], "resources": [resource], "resourceNames": names, "verbs": ["list", "watch"]})
        };
        let rules: Vec<Tree> = keys.chunk_by(|a, b| a.resource() == b.resource()).map(rule).collect();
        let binding = json!({
            "roleRef": {"apiGroup": ROLE.group, "kind": "Role", "name": SECRETS_ROLE},
            "subjects": [{"apiGroup": ROLE.group, "kind": "Group", "name": "system:nodes"}],
        });
        for (kind, field, mut wanted) in
            [(&ROLE, "rules", json!({"rules": rules})), (&ROLE_BINDING, "subjects", binding)]
        {
            if snap.object(&kind.key(namespace, SECRETS_ROLE)).is_none_or(|it| it.tree().at(field) != wanted.at(field))
            {
                let owners = Vec::from_iter(owner(snap));
                wanted
                    .set("metadata", json!({"namespace": namespace, "name": SECRETS_ROLE, "ownerReferences": owners}));
                writes.push(Write::Apply(kind.clone(), wanted));
            }
        }
    }
    for kind in [&ROLE_BINDING, &ROLE] {
        let prefix = kind.resource().prefix();
        let keys = snap.range(&prefix).map(|object| object.key());
        let unused = keys.filter(|key| key.name() == SECRETS_ROLE && !names.contains_key(key.namespace()));
        writes.extend(unused.map(|key| Write::Delete(kind, key.clone())));
    }
    writes
}

/// Creates the packaged GatewayClass. It is not in the manifest, because its definition may be missing.
fn gateway_class(snap: &Snapshot) -> Option<Write> {
    let key = GATEWAY_CLASS.key("", CLASS);
    let is_missing = snap.object(&key).is_none() && snap.has_reached(&GATEWAY_CLASS.resource(), Revision(1));
    let (kind, owner) = (snap.kind_of(&key).filter(|_| is_missing)?, owner(snap)?);
    let class =
        json!({"metadata": {"name": CLASS, "ownerReferences": [owner]}, "spec": {"controllerName": CONTROLLER}});
    Some(Write::Apply(kind.clone(), class))
}

fn owner(snap: &Snapshot) -> Option<Tree> {
    let object = snap.object(&INGRESS_CLASS.key("", CLASS))?.clone();
    Some(addresses::owner_reference(&Source { kind: &INGRESS_CLASS, object }))
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}
