//! The changes that a watch reads from the store: the narrowest topics that contain all its events.

use std::task::{Context, Poll};

use super::resolved_request::ResolvedRequest;
use super::select::Selection;
use crate::node_sync::Whole;
use skiff_object::{Key, Revision};
use skiff_store::{EventRef, KeyRange, Store, Topic, Watch, WatchEnd, WatchError};

pub enum Changes {
    One(Watch),
    Nodes(Box<NodesOfAgent>),
}

/// What an agent gets of Nodes, in revision order: the changes that all agents see, and all changes of its own.
pub struct NodesOfAgent {
    own_key: Key,
    own: Peeked,
    all: Peeked,
}

struct Peeked {
    watch: Watch,
    next: Option<EventRef>,
}

impl Changes {
    /// `whole` is set if an agent asks.
    pub fn after(
        from: Revision,
        store: &Store,
        resolved: &ResolvedRequest,
        selection: &Selection,
        whole: Option<&Whole>,
    ) -> Result<Self, WatchError> {
        let resource = &resolved.resource.stored_as;
        let range = selection.range(resolved);
        let watch = |topic| store.watch_topic(topic, from);
        if range != KeyRange::resource(resource) {
            return watch(range.into()).map(Self::One);
        }
        if let Some(node) = selection.node() {
            return watch(Topic::PodsOn(node.into())).map(Self::One);
        }

        // A change that agents do not see may still move an object into or out of a selection.
        match whole.filter(|_| selection.is_everything()) {
            None | Some(Whole::All) => watch(range.into()).map(Self::One),
            Some(Whole::Nothing) => watch(Topic::ForAgents(resource.clone())).map(Self::One),
            Some(Whole::Named(name)) => {
                let own_key = Key::new(resource, "", name);
                let own = Peeked { watch: watch(KeyRange::key(&own_key).into())?, next: None };
                let all = Peeked { watch: watch(Topic::ForAgents(resource.clone()))?, next: None };
                Ok(Self::Nodes(Box::new(NodesOfAgent { own_key, own, all })))
            }
        }
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<EventRef, WatchEnd>> {
        match self {
            Self::One(watch) => watch.poll_next(context),
            Self::Nodes(nodes) => nodes.poll_next(context),
        }
    }

    /// See [`Watch::progress`].
    pub fn progress(&mut self) -> Option<Revision> {
        match self {
            Self::One(watch) => watch.progress(),
            Self::Nodes(_) => None, // agents get no bookmarks
        }
    }
}

impl NodesOfAgent {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<EventRef, WatchEnd>> {
        loop {
            // Events are queued in revision order. So a queue that is empty after an event was read from the other one
            // gets no earlier event.
            let mut all = self.all.peek(context)?;
            let own = self.own.peek(context)?;
            if own.is_some() {
                all = self.all.peek(context)?;
            }

            let is_own_first = own.is_some_and(|own| all.is_none_or(|all| own <= all));
            if is_own_first && let Some(event) = self.own.next.take() {
                return Poll::Ready(Ok(event));
            }
            match self.all.next.take() {
                Some(event) if *event.key() == self.own_key => (), // it is in both
                Some(event) => return Poll::Ready(Ok(event)),
                None => return Poll::Pending,
            }
        }
    }
}

impl Peeked {
    /// The revision of the next event. If there is none, the task is woken when one arrives.
    fn peek(&mut self, context: &mut Context<'_>) -> Result<Option<Revision>, WatchEnd> {
        if self.next.is_none()
            && let Poll::Ready(event) = self.watch.poll_next(context)
        {
            self.next = Some(event?);
        }
        Ok(self.next.as_ref().map(|event| event.revision()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;
    use crate::pipeline::Events;
    use crate::tests::{World, world};
    use skiff_object::tree::{Tree, TreePath, json};
    use skiff_object::{Call, Event, Options, Target, User, Verb};

    fn watch(world: &World, resource: &str, fields: &str, whole: &Whole) -> Events {
        let call = Call {
            user: User::named("admin", &["system:masters"]),
            verb: Verb::Watch,
            target: Target { version: "v1".into(), resource: resource.into(), ..Target::default() },
            options: Options { field_selector: fields.into(), ..Options::default() },
            body: Default::default(),
            user_agent: "test".into(),
        };
        world.api.watch_authorized(call, Some(whole)).unwrap()
    }

    fn pending(events: &mut Events) -> Vec<String> {
        let show = |event| match event {
            Ok(Event::Added(object)) => format!("+{}", object.key().name()),
            Ok(Event::Modified { object, .. }) => format!("~{}", object.key().name()),
            Ok(Event::Deleted(object)) => format!("-{}", object.key().name()),
            other => format!("{other:?}"),
        };
        std::iter::from_fn(|| events.next().now_or_never()?).map(show).collect()
    }

    #[tokio::test]
    async fn an_agent_gets_all_changes_of_its_node_and_the_visible_ones_of_others_in_order() {
        let world = world().await;
        let mut events = watch(&world, "nodes", "", &Whole::Named("own".into()));
        for name in ["first", "own", "last"] {
            let mut node = world.ok("POST /api/v1/nodes", json!({"metadata": {"name": name}})).await;
            node.set("metadata.labels", json!({"unseen": "by-others"}));
            world.ok(&format!("PUT /api/v1/nodes/{name}"), node).await;
        }
        world.ok("DELETE /api/v1/nodes/own", Tree::Null).await;
        assert_eq!(pending(&mut events), ["+first", "+own", "~own", "+last", "-own"]);
    }

    #[tokio::test]
    async fn the_pods_of_a_node_are_listed_in_pages_and_watched() {
        let world = world().await;
        world.ok("POST /api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})).await;
        let mut events = watch(&world, "pods", "spec.nodeName=n1", &Whole::All);
        for (name, node) in [("c", "n1"), ("b", "n2"), ("a", "n1")] {
            let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "i"}]});
            world.ok("POST /api/v1/namespaces/default/pods", json!({"metadata": {"name": name}, "spec": spec})).await;
        }
        assert_eq!(pending(&mut events), ["+c", "+a"]);
        assert_eq!(pending(&mut watch(&world, "pods", "spec.nodeName=n1", &Whole::All)), ["+a", "+c"]);

        let list = async |path: &str| world.ok(&format!("GET /api/v1/{path}"), Tree::Null).await;
        let names = |list: &Tree| list.items("items").iter().map(|pod| pod.text("metadata.name")).collect::<String>();
        let first = list("pods?fieldSelector=spec.nodeName=n1&limit=1").await;
        let second =
            list(&format!("pods?fieldSelector=spec.nodeName=n1&continue={}", first.text("metadata.continue"))).await;
        assert_eq!([names(&first), names(&second)], ["a", "c"]);
        assert_eq!(names(&list("namespaces/other/pods?fieldSelector=spec.nodeName=n1").await), "");
        assert_eq!(names(&list("pods?fieldSelector=spec.nodeName!=n1").await), "b");
    }
}
