//! What a watcher follows. Watchers of the same topic share a queue, and only its events wake them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use super::event::Event;
use super::range::KeyRange;
use skiff_object::kind::{NODE, POD};
use skiff_object::node_sync::differs_for_others;
use skiff_object::{GroupResource, Object};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Every change of these keys.
    Keys(KeyRange),
    /// The changes of pods that are bound to this node before or after.
    PodsOn(Arc<str>),
    /// A resource that all agents watch. Changes of Nodes and pods that [agents do not see](skiff_object::node_sync)
    /// are left out. A watcher that is far behind is closed early, because an agent's list is cheap.
    ForAgents(GroupResource),
}

/// A hash of something that events are about. A block of compressed history lists those of its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tag(u64);

impl From<KeyRange> for Topic {
    fn from(keys: KeyRange) -> Self {
        Self::Keys(keys)
    }
}

impl Topic {
    pub(super) fn contains(&self, event: &Event) -> bool {
        match self {
            Self::Keys(keys) => keys.contains(event.key()),
            Self::PodsOn(node) => nodes_of(event).any(|name| name == &**node),
            Self::ForAgents(resource) => event.key().resource() == resource.as_str() && agents_see(event),
        }
    }

    /// A tag that all events of this topic have, if there is one.
    pub(super) fn tag(&self) -> Option<Tag> {
        Some(match self {
            Self::Keys(keys) => match keys.as_str().split_once('/')? {
                (resource, rest) if NODE.is(resource) && rest.len() > 1 => Tag::of("key", keys.as_str()),
                (resource, _) => Tag::of("resource", resource),
            },
            Self::PodsOn(node) => Tag::of("pods on", node),
            Self::ForAgents(resource) => Tag::of("resource", resource.as_str()),
        })
    }
}

impl Tag {
    fn of(kind: &str, name: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        (kind, name).hash(&mut hasher);
        Self(hasher.finish())
    }

    pub fn all_of(event: &Event) -> impl Iterator<Item = Self> {
        let key = event.key();
        let own = NODE.is(key.resource()).then(|| Self::of("key", key.as_str()));
        let nodes = nodes_of(event).map(|node| Self::of("pods on", node));
        nodes.chain(own).chain([Self::of("resource", key.resource())])
    }
}

/// The node that the object is bound to, if it is a pod.
pub(super) fn node_of(object: &Object) -> Option<&str> {
    POD.is(object.key().resource()).then(|| object.node_name())?
}

/// The nodes of a pod before and after the event, each once.
pub(super) fn nodes_of(event: &Event) -> impl Iterator<Item = &str> {
    let before = event.previous().and_then(|pod| node_of(pod));
    let after = (!event.is_delete()).then(|| node_of(event.object())).flatten();
    before.filter(|_| before != after).into_iter().chain(after)
}

fn agents_see(event: &Event) -> bool {
    // Most changes of these are heartbeats and statuses. For other resources the comparison would only delay the log.
    let is_compared = [&NODE, &POD].iter().any(|kind| kind.is(event.key().resource()));
    match event.previous() {
        Some(previous) if is_compared && !event.is_delete() => differs_for_others(previous, event.object()),
        _ => true,
    }
}
