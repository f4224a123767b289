//! Endpoints of this node's pods while no controller can update them.
//!
//! Pods become unready when the machine shuts down. Without this, their Services would stay empty after a boot without
//! a server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::snapshot::State;
use super::subscription::Change;
use skiff_object::kind::{ENDPOINT_SLICE, POD, SERVICE};
use skiff_object::view::Service;
use skiff_object::{Key, Object, ObjectRef, Timestamp, Tree, TreePath};

#[derive(Default)]
pub(super) struct AssumedReadiness {
    pods: BTreeMap<Key, bool>,
    edits: BTreeMap<Key, Edit>,
}

struct Edit {
    original: ObjectRef,
    edited: ObjectRef,
}

impl AssumedReadiness {
    /// Returns whether that is a change.
    pub fn set(&mut self, pod: &Key, is_ready: Option<bool>) -> bool {
        let before = match is_ready {
            Some(is_ready) => self.pods.insert(pod.clone(), is_ready),
            None => self.pods.remove(pod),
        };
        before != is_ready
    }

    /// Edits the slices in `state`, and restores those that no longer need it.
    pub fn apply(&mut self, state: &mut State, now: Timestamp) -> Vec<(Key, Change)> {
        let earlier = std::mem::take(&mut self.edits);
        let namespaces: BTreeSet<&str> = self.pods.keys().chain(earlier.keys()).map(Key::namespace).collect();
        let mut changes = Vec::new();
        for namespace in namespaces {
            let slices: Vec<ObjectRef> =
                state.range(&ENDPOINT_SLICE.resource().namespace_prefix(namespace)).cloned().collect();
            for shown in slices {
                let edit = earlier.get(shown.key()).filter(|edit| Arc::ptr_eq(&edit.edited, &shown));
                let original = edit.map_or(&shown, |edit| &edit.original).clone();
                let edited = edited(&self.pods, state, &original);

                let mut wanted = edited.clone().unwrap_or_else(|| original.clone());
                if wanted.bytes() == shown.bytes() {
                    wanted = shown;
                } else {
                    let before = state.replace(wanted.clone(), now);
                    changes.push((wanted.key().clone(), Change { before, after: Some(wanted.clone()) }));
                }
                if edited.is_some() {
                    self.edits.insert(wanted.key().clone(), Edit { original, edited: wanted });
                }
            }
        }
        changes
    }
}

/// `None` if the slice agrees with `pods`.
fn edited(pods: &BTreeMap<Key, bool>, state: &State, slice: &ObjectRef) -> Option<ObjectRef> {
    let namespace = slice.key().namespace();
    let service = state.get(&SERVICE.key(namespace, slice.meta().label("kubernetes.io/service-name")?))?;
    if service.view::<Service>().spec.publish_not_ready_addresses {
        return None;
    }

    let mut tree = slice.tree();
    let mut has_changed = false;
    for endpoint in tree.at_mut("endpoints").and_then(Tree::as_array_mut)? {
        let Some(&is_ready) = pods.get(&POD.key(namespace, endpoint.text("targetRef.name"))) else { continue };
        let is_terminating = endpoint.flag("conditions.terminating") == Some(true);
        if !is_terminating && endpoint.flag("conditions.ready").unwrap_or(true) != is_ready {
            endpoint.set("conditions.ready", is_ready);
            endpoint.set("conditions.serving", is_ready);
            has_changed = true;
        }
    }
    has_changed.then(|| Object::new(slice.key().clone(), slice.revision(), tree.to_string().into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::Revision;
    use skiff_object::tree::json;

    #[test]
    fn an_assumption_survives_updates_and_leaves_no_trace() {
        let now = Timestamp::UNIX_EPOCH;
        let key = ENDPOINT_SLICE.key("a", "web-1");
        let slice = |revision| {
            let endpoints =
                ["here", "there"].map(|name| json!({"targetRef": {"name": name}, "conditions": {"ready": false}}));
            let tree =
                json!({"metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "endpoints": endpoints.to_vec()});
            Object::new(key.clone(), Revision(revision), tree.to_string().into())
        };
        let ready = |state: &State| {
            let tree = state.get(&key).unwrap().tree();
            tree.items("endpoints").iter().map(|one| one.flag("conditions.ready").unwrap()).collect::<Vec<_>>()
        };
        let mut state = State::default();
        state.replace(Object::new(SERVICE.key("a", "web"), Revision(1), "{}".into()), now);
        state.replace(slice(2), now);
        let mut assumed = AssumedReadiness::default();

        assumed.set(&POD.key("a", "here"), Some(true));
        assert_eq!((assumed.apply(&mut state, now).len(), ready(&state)), (1, vec![true, false]));
        assert!(assumed.apply(&mut state, now).is_empty());

        state.replace(slice(3), now);
        assumed.apply(&mut state, now);
        assert_eq!(ready(&state), [true, false]);

        assumed.set(&POD.key("a", "here"), None);
        assumed.apply(&mut state, now);
        assert_eq!((ready(&state), state.get(&key).unwrap().revision()), (vec![false, false], Revision(3)));
    }
}
