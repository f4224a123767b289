//! Scheduler extenders: HTTP servers that filter and score nodes, review victims, and bind pods.
//!
//! A failed filter fails the attempt, unless the extender is `ignorable`. A failed prioritize call only loses its
//! points. An extender can remove nodes, never add one.

use std::collections::HashMap;
use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::config::ExtenderConfig;
use super::cycle::Feasible;
use super::framework::{FilterFailure, SCORE_MAX};
use super::info::{NodeId, PodRef};
use super::preempt::Preemption;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_base::text;
use skiff_client::ObjectView;
use skiff_object::ObjectRef;
use skiff_object::view::Node;
use skiff_transport::{Connector, http1};

/// A response may repeat the nodes of its request, so it may be this much longer than that.
const RESPONSE_EXTRA_BYTES_MAX: usize = 16 << 20;
/// Messages of an extender end up in conditions and Events.
const MESSAGE_BYTES_MAX: usize = 512;
const IDLE_CONNECTIONS_MAX: usize = 16;
/// An extender's highest score.
const PRIORITY_MAX: i64 = 10;

type Nodes = Vec<(NodeId, ObjectView<Node>)>;
/// The pods on each node, by its name.
pub type Residents = HashMap<String, Vec<PodRef>>;
type RequestError = Box<dyn Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
#[error("extender {url}: {}", text::abbreviate(&failure.to_string(), MESSAGE_BYTES_MAX))]
pub struct ExtenderError {
    url: String,
    failure: Failure,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{verb}: {}", ErrorChain(&**error))]
    Request { verb: String, error: RequestError },
    #[error("{verb}: no response within {timeout:?}")]
    Timeout { verb: String, timeout: Duration },
    #[error("{verb}: {message}")]
    Reported { verb: String, message: String },
    #[error("it returned the node {0:?}, which was not offered")]
    UnknownNode(String),
    #[error("its victim {uid:?} is on no candidate node {node:?}")]
    UnknownVictim { uid: String, node: String },
}

pub struct Extenders(Vec<Extender>);

pub struct Extender {
    config: ExtenderConfig,
    scope: Scope,
    idle: Mutex<Vec<SendRequest<Full<Bytes>>>>,
}

impl Extenders {
    pub fn new(configs: &[ExtenderConfig], scope: &Scope) -> Self {
        let new =
            |config: &ExtenderConfig| Extender { config: config.clone(), scope: scope.clone(), idle: Mutex::default() };
        let mut all: Vec<Extender> = configs.iter().map(new).collect();
        // The ignorable ones come last, as in upstream.
        all.sort_by_key(|extender| extender.config.is_ignorable);
        Self(all)
    }

    pub(crate) fn are_interested_in(&self, pod: &PodRef) -> bool {
        self.0.iter().any(|extender| extender.is_interested_in(pod))
    }

    pub(crate) fn binder(&self, pod: &PodRef) -> Option<&Extender> {
        self.with(pod, |config| &config.bind_verb).pop()
    }

    /// Filters and scores the nodes that have passed the plugins.
    pub(crate) async fn review(&self, pod: &PodRef, mut nodes: Nodes) -> Result<Feasible, ExtenderError> {
        let mut refused = HashMap::new();
        for extender in self.with(pod, |config| &config.filter_verb) {
            if nodes.is_empty() {
                break;
            }
            if let Some(removed) = extender.tolerate(extender.filter(pod, &nodes).await)? {
                refused.extend(removed);
                nodes.retain(|(id, _)| !refused.contains_key(id));
            }
        }

        let mut points: HashMap<String, i64> = HashMap::new();
        let scorers = if nodes.len() > 1 { self.with(pod, |config| &config.prioritize_verb) } else { Vec::new() };
        let calls: Vec<_> =
            scorers.iter().map(|it| it.call(&it.config.prioritize_verb, it.arguments(pod, &nodes))).collect();
        for (extender, response) in scorers.iter().zip(join_all(calls).await) {
            let Ok(response) = response.inspect_err(|why| tracing::info!(%why, "scoring without an extender")) else {
                continue;
            };
            let weight = extender.config.weight * (SCORE_MAX / PRIORITY_MAX);
            for entry in items(&response) {
                let sum = points.entry(string(field(entry, "host")).to_owned()).or_default();
                *sum = sum.saturating_add(field(entry, "score").as_i64().unwrap_or(0).saturating_mul(weight));
            }
        }
        let nodes = nodes.iter().map(|(id, node)| (*id, points.get(node.name()).copied().unwrap_or(0))).collect();
        Ok(Feasible { nodes, refused })
    }

    /// Lets extenders remove candidates and choose other victims among the `residents` of their nodes.
    pub(crate) async fn preempt(
        &self,
        pod: &PodRef,
        mut candidates: Vec<Preemption>,
        residents: Residents,
    ) -> Result<Vec<Preemption>, ExtenderError> {
        for extender in self.with(pod, |config| &config.preempt_verb) {
            if candidates.is_empty() {
                break;
            }
            let reviewed = extender.preempt(pod, &candidates, &residents).await;
            candidates = extender.tolerate(reviewed)?.unwrap_or(candidates);
        }
        Ok(candidates)
    }

    /// Those that have the verb, and are interested in the pod.
    fn with(&self, pod: &PodRef, verb: fn(&ExtenderConfig) -> &String) -> Vec<&Extender> {
        self.0.iter().filter(|extender| !verb(&extender.config).is_empty() && extender.is_interested_in(pod)).collect()
    }
}

impl Extender {
    pub async fn bind(&self, pod: &PodRef, node: &str) -> Result<(), ExtenderError> {
        let binding =
            json!({"PodName": pod.pod.name(), "PodNamespace": pod.pod.namespace(), "PodUID": pod.uid(), "Node": node});
        self.call(&self.config.bind_verb, binding.to_string()).await.map(drop)
    }

    fn is_interested_in(&self, pod: &PodRef) -> bool {
        let managed = &self.config.managed_resources;
        let containers = pod.pod.spec.containers.iter().chain(&pod.pod.spec.init_containers);
        let mut names = containers.flat_map(|it| it.resources.requests.keys().chain(it.resources.limits.keys()));
        managed.is_empty() || names.any(|name| managed.iter().any(|own| own == name))
    }

    /// `None` for the failure of an ignorable extender.
    fn tolerate<T>(&self, result: Result<T, ExtenderError>) -> Result<Option<T>, ExtenderError> {
        match result {
            Err(why) if self.config.is_ignorable => {
                tracing::info!(%why, "skipping an ignorable extender");
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn arguments(&self, pod: &PodRef, nodes: &Nodes) -> String {
        let pod = json_of(pod.pod.object());
        if self.config.is_node_cache_capable {
            let names: Vec<&str> = nodes.iter().map(|(_, node)| node.name()).collect();
            return format!(r#"{{"Pod":{pod},"Nodes":null,"NodeNames":{}}}"#, json!(names));
        }
        let items: Vec<String> = nodes.iter().map(|(_, node)| json_of(node.object())).collect();
        format!(r#"{{"Pod":{pod},"Nodes":{{"metadata":{{}},"items":[{}]}},"NodeNames":null}}"#, items.join(","))
    }

    /// Returns the nodes that the extender does not keep.
    async fn filter(&self, pod: &PodRef, nodes: &Nodes) -> Result<Vec<(NodeId, FilterFailure)>, ExtenderError> {
        let response = self.call(&self.config.filter_verb, self.arguments(pod, nodes)).await?;
        let kept: Vec<&str> = match field(&response, "nodeNames").as_array() {
            Some(names) if self.config.is_node_cache_capable => names.iter().map(string).collect(),
            _ => items(field(field(&response, "nodes"), "items"))
                .iter()
                .map(|it| string(&it["metadata"]["name"]))
                .collect(),
        };

        let mut removed: HashMap<&str, NodeId> = nodes.iter().map(|(id, node)| (node.name(), *id)).collect();
        if let Some(unknown) = kept.iter().find(|name| !removed.contains_key(**name)) {
            return Err(self.error(Failure::UnknownNode(unknown.to_string())));
        }
        for name in kept {
            removed.remove(name);
        }
        let failure = |name: &str| {
            let for_good = field(&response, "failedAndUnresolvableNodes")[name].as_str();
            let reason = for_good
                .or(field(&response, "failedNodes")[name].as_str())
                .unwrap_or("node(s) were rejected by an extender");
            let reasons = vec![text::abbreviate(reason, MESSAGE_BYTES_MAX).into_owned().into()];
            FilterFailure { plugin: "Extender", reasons, resolvable: for_good.is_none() }
        };
        Ok(removed.into_iter().map(|(name, id)| (id, failure(name))).collect())
    }

    async fn preempt(
        &self,
        pod: &PodRef,
        candidates: &[Preemption],
        residents: &Residents,
    ) -> Result<Vec<Preemption>, ExtenderError> {
        let by_uid = self.config.is_node_cache_capable;
        let victim = |it: &PodRef| if by_uid { json!({"UID": it.uid()}).to_string() } else { json_of(it.pod.object()) };
        let entry = |it: &Preemption| {
            let pods: Vec<String> = it.victims.iter().map(victim).collect();
            format!(r#"{}:{{"Pods":[{}],"NumPDBViolations":{}}}"#, json!(it.node), pods.join(","), it.broken_budgets)
        };
        let entries = candidates.iter().map(entry).collect::<Vec<_>>().join(",");
        let key = if by_uid { "NodeNameToMetaVictims" } else { "NodeNameToVictims" };
        let arguments = format!(r#"{{"Pod":{},"{key}":{{{entries}}}}}"#, json_of(pod.pod.object()));
        let response = self.call(&self.config.preempt_verb, arguments).await?;

        let mut reviewed = Vec::new();
        for (node, entry) in field(&response, "nodeNameToMetaVictims").as_object().into_iter().flatten() {
            let find = |victim: &Value| {
                let uid = string(field(victim, "uid"));
                let found = residents.get(node).and_then(|pods| pods.iter().find(|pod| pod.uid() == uid));
                let found = found.map(|pod| pod.with_shape(pod.shape.clone()));
                found.ok_or_else(|| self.error(Failure::UnknownVictim { uid: uid.into(), node: node.clone() }))
            };
            let victims = items(field(entry, "pods")).iter().map(find).collect::<Result<Vec<_>, _>>()?;
            let broken_budgets = field(entry, "numPDBViolations").as_u64().unwrap_or(0) as usize;
            if !victims.is_empty() {
                reviewed.push(Preemption { node: node.clone(), victims, broken_budgets });
            }
        }
        Ok(reviewed)
    }

    /// Also fails if the response has an `Error`.
    async fn call(&self, verb: &str, body: String) -> Result<Value, ExtenderError> {
        let timeout = self.config.timeout;
        let failure = match tokio::time::timeout(timeout, self.post(verb, body.into())).await {
            Ok(Ok(response)) => match string(field(&response, "error")) {
                "" => return Ok(response),
                message => Failure::Reported { verb: verb.into(), message: message.into() },
            },
            Ok(Err(error)) => Failure::Request { verb: verb.into(), error },
            Err(_) => Failure::Timeout { verb: verb.into(), timeout },
        };
        Err(self.error(failure))
    }

    fn error(&self, failure: Failure) -> ExtenderError {
        ExtenderError { url: self.config.url.to_string(), failure }
    }

    async fn post(&self, verb: &str, body: Bytes) -> Result<Value, RequestError> {
        let url = &self.config.url;
        let (sender, response) = loop {
            let request = Request::post(format!("{}/{verb}", url.path().trim_end_matches('/')))
                .header(header::HOST, url.authority().map_or("", |authority| authority.as_str()))
                .header(header::CONTENT_TYPE, "application/json")
                .body(Full::new(body.clone()))?;
            let idle = self.idle.lock().pop();
            let is_reused = idle.is_some();
            let mut sender = match idle {
                Some(sender) => sender,
                None => self.connect().await?,
            };
            // The extender may have closed an idle connection at any time.
            match async {
                sender.ready().await?;
                sender.send_request(request).await
            }
            .await
            {
                Ok(response) => break (sender, response),
                Err(_) if is_reused => (),
                Err(error) => return Err(error.into()),
            }
        };
        if response.status() != StatusCode::OK {
            return Err(format!("status {}", response.status()).into());
        }

        let bytes = Limited::new(response.into_body(), body.len() + RESPONSE_EXTRA_BYTES_MAX).collect().await?;
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(sender);
        }
        drop(idle);
        Ok(serde_json::from_slice(&bytes.to_bytes())?)
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, RequestError> {
        let ExtenderConfig { url, tls, .. } = &self.config;
        let (tls, name) = tls.clone().unzip();
        let connector = Connector::external(url.authority().ok_or("the URL has no host")?, tls);
        let connector = Connector { server_name: name.map(|name| name.to_str().into()), ..connector };
        Ok(http1::client(&self.scope, connector.connect().await?).await?)
    }
}

fn json_of(object: &ObjectRef) -> String {
    String::from_utf8_lossy(&object.bytes()).into_owned()
}

/// Go ignores the case of field names, and extenders rely on that.
fn field<'v>(object: &'v Value, name: &str) -> &'v Value {
    let mut fields = object.as_object().into_iter().flatten();
    fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or(&Value::Null, |(_, value)| value)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or("")
}
