//! Serves the lists and watches of [agents](skiff_object::node_sync), which are authorized like any other.

mod list;

use std::sync::Arc;

use self::list::{Encoded, Known};
use super::answer::{Answer, write};
use super::body;
use super::context::RequestContext;
use super::respond::EncodedResponse;
use skiff_object::kind::{CONFIG_MAP, NODE, POD, SECRET};
use skiff_object::node_sync::{DIGEST, Delta, SINCE, SYNC, Synced, differs_for_others};
use skiff_object::tree::json;
use skiff_object::{Event, List, ObjectRef, Revision, Status};
use skiff_security::pki::PROXY_USER;

/// Returns the JSON of the object's name, its revision and the annotation `name`.
pub fn with_only_annotation(object: &ObjectRef, name: &str) -> Vec<u8> {
    let mut brief =
        json!({"metadata": {"name": object.key().name(), "resourceVersion": object.revision().to_string()}});
    if let Some(value) = object.meta().annotation(name) {
        brief["metadata"]["annotations"][name] = value.into();
    }
    brief.to_string().into_bytes()
}

/// Which objects a node gets with all their fields.
pub enum Whole {
    All,
    /// Its own Node.
    Named(String),
    Nothing,
}

impl Whole {
    /// `None` unless the request asks for the protocol.
    ///
    /// Every agent may read all pods as kube-proxy, to enforce NetworkPolicies. A whole pod may have passwords in its
    /// variables, so that user gets pods only reduced.
    pub fn of(context: &RequestContext) -> Result<Option<Self>, Status> {
        let Some(target) = &context.line.target else { return Ok(None) };
        let is_proxy = context.user.name == PROXY_USER;
        if context.line.param(SYNC.0) != Some(SYNC.1) {
            if is_proxy && POD.is(target.group_resource().as_str()) {
                let why = "a node may read only the labels, addresses and ports of other nodes' pods";
                return Err(Status::forbidden(&target.group_resource(), &target.name, why));
            }
            return Ok(None);
        }

        let resource = target.group_resource();
        let selects_by_field = context.line.param("fieldSelector").is_some_and(|it| it.starts_with("spec.nodeName="));
        Ok(Some(match (resource.as_str(), context.user.name.strip_prefix("system:node:")) {
            (resource, _) if SECRET.is(resource) || CONFIG_MAP.is(resource) => Self::All,
            (resource, _) if POD.is(resource) && selects_by_field && !is_proxy => Self::All,
            (resource, Some(node)) if NODE.is(resource) => Self::Named(node.to_owned()),
            _ => Self::Nothing,
        }))
    }

    fn includes(&self, object: &ObjectRef) -> bool {
        match self {
            Self::All => true,
            // Asked for each Node of each agent's list, so the key is not split.
            Self::Named(name) => object.key().as_str().strip_prefix("nodes//") == Some(name),
            Self::Nothing => false,
        }
    }

    fn synced(&self, object: &ObjectRef) -> Arc<Synced> {
        if self.includes(object) { Synced::whole(object) } else { Synced::reduced(object).clone() }
    }

    /// Leaves out what the node says that it has.
    pub fn list(&self, context: &RequestContext, list: &List) -> Answer {
        let number = |name| context.line.param(name).and_then(|text| text.parse::<u64>().ok());
        let known = Known { since: number(SINCE).map(Revision), digest: number(DIGEST) };
        let (json, gzip) = match list::encode(list, self, known, context.accepts_gzip()) {
            Encoded::Plain(json) => (json, false),
            Encoded::Gzip(json) => (json, true),
        };
        let body = body::full(json);
        write(EncodedResponse { code: 200, content_type: "application/json".into(), gzip, body })
    }

    /// The line for an event; `None` if the node would see no change.
    pub fn event(&self, event: Result<Event, Status>) -> Option<Vec<u8>> {
        Some(match event {
            Ok(Event::Added(object)) => line("ADDED", &self.synced(&object).object.bytes()),
            Ok(Event::Deleted(object)) => line("DELETED", &self.synced(&object).object.bytes()),
            Ok(Event::Modified { object, previous }) => {
                if !self.includes(&object) && !differs_for_others(&previous, &object) {
                    return None;
                }
                let new = self.synced(&object);
                new.event.get_or_init(|| modified(&self.synced(&previous).object, &new.object).into()).to_vec()
            }
            Ok(Event::Bookmark { .. } | Event::Patched(_)) => return None,
            Err(status) => line("ERROR", status.to_json().to_string().as_bytes()),
        })
    }
}

fn modified(old: &ObjectRef, new: &ObjectRef) -> Vec<u8> {
    match serde_json::to_vec(&Delta::between(old, new)) {
        Ok(delta) if delta.len() < new.bytes_len() => line("PATCHED", &delta),
        _ => line("MODIFIED", &new.bytes()),
    }
}

fn line(kind: &str, object: &[u8]) -> Vec<u8> {
    [br#"{"type":""#, kind.as_bytes(), br#"","object":"#, object.trim_ascii_end(), b"}\n"].concat()
}
