//! Gives the diagnosis the objects that a user may list, and no others.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::observe;
use super::report::Published;
use skiff_apiserver::authz::{AuthorizationAttributes, Decision, ResourceRef};
use skiff_apiserver::pipeline::Api;
use skiff_apiserver::refusals;
use skiff_apiserver::request::RequestLine;
use skiff_base::service::Scope;
use skiff_base::turns::Turn;
use skiff_client::{ObjectView, Snapshot};
use skiff_diagnosis::{Diagnosis, Objects, Verdict};
use skiff_ingress::node::{PORT_UNAVAILABLE, cannot_listen_on};
use skiff_ingress::verdict;
use skiff_object::kind::{CUSTOM_RESOURCE_DEFINITION, ENDPOINT_SLICE, EVENT, INGRESS, NAMESPACE, NODE, POD, SERVICE};
use skiff_object::{GroupResource, Key, Kind, ObjectRef, Status, Timestamp, User};
use skiff_store::{KeyRange, State};

/// How long the nodes have for their answers, if the whole cluster is examined. One that is down must not delay it much.
const NODES_TIMEOUT: Duration = Duration::from_millis(700);
/// The same for a namespace, which leaves time for a slow link.
const NODES_OF_NAMESPACE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Query {
    /// Empty for all.
    namespace: String,
    object: Option<(&'static Kind, String)>,
}

/// A query that a user may ask, and what its answer may be based on.
pub struct View {
    query: Query,
    readable: Vec<&'static Kind>,
    /// In all namespaces, although the query is about one.
    readable_everywhere: Vec<&'static Kind>,
    /// The objects of other kinds that have a definition.
    readable_custom: Vec<KeyRange>,
    sees_dns: bool,
    /// Whoever may read the logs of the pods may know what else they do.
    sees_logs: bool,
}

/// A diagnosis and what it is based on.
struct Examination {
    objects: Objects,
    subject: Option<ObjectRef>,
    now: Timestamp,
    _turn: Option<Turn>,
}

impl Examination {
    fn run(self) -> (Self, Diagnosis) {
        let found = match &self.subject {
            Some(subject) => skiff_diagnosis::explain(&self.objects, subject, self.now),
            None => skiff_diagnosis::diagnose(&self.objects, self.now),
        };
        (self, found)
    }
}

/// The built-in ingress, on a cluster where it runs.
#[derive(Clone)]
pub struct Ingress {
    pub cluster_domain: String,
}

impl Ingress {
    fn verdicts(&self, state: &State, now: Timestamp) -> HashMap<Key, Verdict> {
        let mut objects = Vec::new();
        for kind in verdict::kinds() {
            objects.extend(state.range(&KeyRange::resource(&kind.resource())).cloned());
        }
        let all = verdict::of_all(&Snapshot::of(objects, now), &|key| state.get(key).cloned(), &self.cluster_domain);

        let mut closed: HashMap<u16, Option<String>> = HashMap::new();
        let mut verdicts = HashMap::new();
        for (key, mut it) in all {
            for port in it.ports {
                let fault = closed.entry(port).or_insert_with(|| closed_everywhere(state, port));
                it.faults.extend(fault.clone().map(|message| (PORT_UNAVAILABLE, message)));
            }
            verdicts.insert(key, Verdict { faults: it.faults, answers_itself: it.answers_itself });
        }
        verdicts
    }
}

fn has_verdict(object: &ObjectRef) -> bool {
    skiff_ingress::traefik::route_kinds().chain([&INGRESS]).any(|kind| kind.is(object.key().resource()))
}

/// A message, if no node can open this port of the ingress.
fn closed_everywhere(state: &State, port: u16) -> Option<String> {
    let is_closed = |node: &ObjectRef| {
        let published = ObjectView::new(node).and_then(|node| Published::by(&node));
        published.is_some_and(|it| it.closed_ports.contains(&port))
    };
    let nodes = KeyRange::resource(&NODE.resource());
    let has_nodes = state.range(&nodes).next().is_some();
    (has_nodes && state.range(&nodes).all(is_closed))
        .then(|| format!("{} another program has it on every node", cannot_listen_on(port)))
}

impl Query {
    pub fn of(line: &RequestLine) -> Result<Self, Status> {
        let namespace = line.param("namespace").unwrap_or_default().to_owned();
        let Some(word) = line.param("kind") else { return Ok(Self { namespace, object: None }) };

        let Some(kind) = skiff_diagnosis::subject_named(word) else {
            let known: Vec<&str> = skiff_diagnosis::subjects().map(|kind| &*kind.plural).collect();
            return Err(Status::bad_request(format!("only these can be explained: {}", known.join(", "))));
        };
        // A node's pods and a webhook's Service are in any namespace.
        let namespace = if kind.namespaced { namespace } else { String::new() };
        Ok(Self { namespace, object: Some((kind, line.param("name").unwrap_or_default().to_owned())) })
    }
}

impl View {
    pub async fn of(api: &Api, user: &User, query: Query) -> Result<Self, Status> {
        if let Some((kind, _)) = &query.object {
            may_list(api, user, kind, &query.namespace).await?;
        }

        let mut readable = Vec::new();
        let kinds: Vec<&'static Kind> = skiff_diagnosis::kinds().collect();
        for kind in kinds {
            if may_list(api, user, kind, &query.namespace).await.is_ok() {
                readable.push(kind);
            }
        }
        let mut readable_everywhere = Vec::new();
        for kind in skiff_diagnosis::kinds_of_others() {
            if !query.namespace.is_empty() && may_list(api, user, kind, "").await.is_ok() {
                readable_everywhere.push(kind);
            }
        }

        let readable_custom = readable_custom(api, user, &query).await;
        let sees_dns = may_list(api, user, &SERVICE, "kube-system").await.is_ok();
        let logs = ResourceRef { subresource: "log", ..resource(&POD, &query.namespace) };
        let sees_logs = may(api, user, "get", logs).await.is_ok();
        Ok(Self { query, readable, readable_everywhere, readable_custom, sees_dns, sees_logs })
    }

    /// A diagnosis of this view asks no node for logs or ports, and so causes no traffic.
    pub fn without_nodes(self) -> Self {
        Self { sees_logs: false, ..self }
    }

    /// `turn` is held until the work ends, also if the client leaves before.
    pub async fn diagnose(self, api: &Api, ingress: Option<Ingress>, turn: Option<Turn>) -> Result<Diagnosis, Status> {
        let state = api.store.state();
        let subject = self.subject(&state)?;
        let sees_logs = self.sees_logs;
        let timeout = if self.query.namespace.is_empty() { NODES_TIMEOUT } else { NODES_OF_NAMESPACE_TIMEOUT };
        let refusals = if sees_logs { refusals::lasting(api, &self.query.namespace).await } else { HashMap::new() };

        let now = api.now();
        let (mut examination, found) = Scope::blocking(move || {
            let mut objects = self.objects(&state);
            objects.observed.refusals = refusals;

            let has_ingresses = objects.lists.iter().any(|(_, all)| all.first().is_some_and(has_verdict));
            let concerns_ingresses = has_ingresses && subject.as_ref().is_none_or(has_verdict);
            // Verdicts repeat the Events of the Ingresses, which may name Secrets and objects of other namespaces.
            if let Some(ingress) = ingress.filter(|_| concerns_ingresses && self.readable.contains(&&EVENT)) {
                objects.verdicts = ingress.verdicts(&state, now);
            }
            Examination { objects, subject, now, _turn: turn }.run()
        })
        .await;
        if !sees_logs {
            return Ok(found);
        }

        let deadline = Instant::now() + timeout;
        let (sockets, logs) = tokio::join!(
            observe::sockets(api, &found.questions.sockets, deadline),
            observe::logs(api, &found.questions.logs, deadline),
        );
        if sockets.is_empty() && logs.is_empty() {
            return Ok(found);
        }
        examination.objects.observed.sockets = sockets;
        examination.objects.observed.logs = logs;
        Ok(Scope::blocking(move || examination.run().1).await)
    }

    fn subject(&self, state: &State) -> Result<Option<ObjectRef>, Status> {
        let Query { namespace, object } = &self.query;
        let get = |kind: &Kind, name: &str| {
            state.get(&kind.key(namespace, name)).cloned().ok_or_else(|| Status::not_found(&kind.resource(), name))
        };

        // A misspelled namespace would have no problems.
        if !namespace.is_empty() && self.readable.contains(&&NAMESPACE) {
            get(&NAMESPACE, namespace)?;
        }
        object.as_ref().map(|(kind, name)| get(kind, name)).transpose()
    }

    fn objects(&self, state: &State) -> Objects {
        let list = |kind: &'static Kind, namespace: &str| {
            let keys = if kind.namespaced && !namespace.is_empty() {
                KeyRange::namespace(&kind.resource(), namespace)
            } else {
                KeyRange::resource(&kind.resource())
            };
            (kind, state.range(&keys).cloned().collect())
        };
        Objects {
            namespace: self.query.namespace.clone(),
            lists: self.readable.iter().map(|kind| list(kind, &self.query.namespace)).collect(),
            everywhere: self.readable_everywhere.iter().map(|kind| list(kind, "")).collect(),
            custom: self.readable_custom.iter().flat_map(|keys| state.range(keys)).cloned().collect(),
            cluster_dns: state.get(&SERVICE.key("kube-system", "kube-dns")).filter(|_| self.sees_dns).cloned(),
            // Of this, the diagnosis tells only the port.
            api_endpoints: state.get(&ENDPOINT_SLICE.key("default", "kubernetes")).cloned(),
            ..Objects::default()
        }
    }
}

/// A definition is named after its resource, so none has to be parsed.
async fn readable_custom(api: &Api, user: &User, query: &Query) -> Vec<KeyRange> {
    if query.object.is_some() {
        return Vec::new();
    }
    let state = api.store.state();
    let definitions = KeyRange::resource(&CUSTOM_RESOURCE_DEFINITION.resource());
    let names: Vec<String> = state.range(&definitions).map(|it| it.key().name().to_owned()).collect();

    let mut readable = Vec::new();
    for name in names.iter().filter(|name| skiff_diagnosis::kinds().all(|kind| !kind.is(name))) {
        let Some((plural, group)) = name.split_once('.') else { continue };
        let namespace = query.namespace.as_str();
        let keys = match GroupResource::new(group, plural) {
            resource if namespace.is_empty() => KeyRange::resource(&resource),
            resource => KeyRange::namespace(&resource, namespace),
        };
        let is_used = state.range(&keys).next().is_some();
        let resource = ResourceRef { group, resource: plural, namespace, ..ResourceRef::default() };
        if is_used && may(api, user, "list", resource).await.is_ok() {
            readable.push(keys);
        }
    }
    readable
}

async fn may_list(api: &Api, user: &User, kind: &Kind, namespace: &str) -> Result<(), Status> {
    may(api, user, "list", resource(kind, namespace)).await
}

fn resource<'a>(kind: &'a Kind, namespace: &'a str) -> ResourceRef<'a> {
    ResourceRef {
        group: &kind.group,
        version: &kind.version,
        resource: &kind.plural,
        namespace: if kind.namespaced { namespace } else { "" },
        ..ResourceRef::default()
    }
}

async fn may(api: &Api, user: &User, verb: &str, resource: ResourceRef<'_>) -> Result<(), Status> {
    let attributes = AuthorizationAttributes::resource(user, verb, resource);
    match api.authz.decide_async(&attributes).await {
        Decision::Allowed(_) => Ok(()),
        Decision::Refused(refusal) => Err(refusal.status(&attributes)),
    }
}
