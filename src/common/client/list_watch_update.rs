//! Updates from a reflector, and how they change the cache.

use std::collections::HashSet;

use super::snapshot::State;
use super::subscription::Change;
use skiff_object::{Event, Key, Kind, ObjectRef, Revision, Timestamp};

pub(super) enum ListWatchUpdate {
    /// A part of a list.
    Found(Vec<ObjectRef>),
    /// The end of a list: at `revision`, only `rest` and the keys in `found` exist.
    Listed {
        found: HashSet<Key>,
        rest: Vec<ObjectRef>,
        revision: Revision,
    },
    Changed(Vec<Event>),
}

impl ListWatchUpdate {
    /// Applies the update. Returns the changes.
    pub fn apply(self, state: &mut State, kind: &Kind, now: Timestamp) -> Vec<(Key, Change)> {
        match self {
            Self::Found(items) => items.into_iter().filter_map(|item| put_listed(state, item, now)).collect(),
            Self::Listed { mut found, rest, revision } => {
                found.extend(rest.iter().map(|item| item.key().clone()));
                let mut changes = take_missing(state, kind, &found);
                changes.extend(rest.into_iter().filter_map(|item| put_listed(state, item, now)));
                state.listed_at(kind, revision);
                changes
            }
            Self::Changed(events) => absorb(state, kind, events, now),
        }
    }
}

pub(super) fn gone_change(before: ObjectRef) -> (Key, Change) {
    (before.key().clone(), Change { before: Some(before), after: None })
}

/// Removes objects that were not listed.
fn take_missing(state: &mut State, kind: &Kind, listed: &HashSet<Key>) -> Vec<(Key, Change)> {
    let prefix = kind.resource().prefix();
    let known = state.range(&prefix).map(|known| known.key());
    let missing: Vec<Key> = known.filter(|key| !listed.contains(*key)).cloned().collect();
    missing.iter().filter_map(|key| state.remove(key)).map(gone_change).collect()
}

fn absorb(state: &mut State, kind: &Kind, events: Vec<Event>, now: Timestamp) -> Vec<(Key, Change)> {
    let mut changes = Vec::with_capacity(events.len());
    for event in events {
        let revision = match event {
            Event::Added(object) | Event::Modified { object, .. } => {
                let revision = object.revision();
                changes.extend(put(state, object, now));
                revision
            }
            Event::Deleted(object) => {
                let is_newer = state.get(object.key()).is_some_and(|known| known.revision() > object.revision());
                if !is_newer {
                    changes.extend(state.remove(object.key()).map(gone_change));
                }
                object.revision()
            }
            Event::Bookmark { revision, .. } => revision,
            // Only an `Uplink` asks for these, and it resolves them.
            Event::Patched(_) => continue,
        };
        state.reach(kind, revision);
    }
    changes
}

/// A list is the cluster's present state. After a restore, its objects are older than the known ones.
fn put_listed(state: &mut State, object: ObjectRef, now: Timestamp) -> Option<(Key, Change)> {
    let is_same = |known: &ObjectRef| known.revision() == object.revision() && known.bytes() == object.bytes();
    if state.get(object.key()).is_some_and(is_same) {
        return None;
    }
    let before = state.replace(object.clone(), now);
    Some((object.key().clone(), Change { before, after: Some(object) }))
}

fn put(state: &mut State, object: ObjectRef, now: Timestamp) -> Option<(Key, Change)> {
    let key = object.key().clone();
    let before = state.put(object.clone(), now).ok()?;
    Some((key, Change { before, after: Some(object) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::Object;
    use skiff_object::kind::POD;

    fn pod(name: &str, revision: u64) -> ObjectRef {
        Object::new(POD.key("default", name), Revision(revision), "{}".into())
    }

    /// Names of the changed objects, and whether they still exist.
    fn apply_update(state: &mut State, update: ListWatchUpdate) -> Vec<(String, bool)> {
        let changes = update.apply(state, &POD, Timestamp::UNIX_EPOCH);
        changes.iter().map(|(key, change)| (key.name().to_owned(), change.after.is_some())).collect()
    }

    fn listed(rest: Vec<ObjectRef>, revision: u64) -> ListWatchUpdate {
        ListWatchUpdate::Listed { found: HashSet::new(), rest, revision: Revision(revision) }
    }

    fn changed(event: Event) -> ListWatchUpdate {
        ListWatchUpdate::Changed(vec![event])
    }

    #[test]
    fn a_list_replaces_the_cache_and_stale_events_are_dropped() {
        let mut state = State::default();
        apply_update(&mut state, listed(vec![pod("a", 3), pod("b", 5)], 6));
        assert!(apply_update(&mut state, changed(Event::Added(pod("b", 5)))).is_empty(), "duplicate event");
        let changes = apply_update(&mut state, listed(vec![pod("b", 8), pod("c", 9)], 9));
        assert_eq!(changes, [("a".into(), false), ("b".into(), true), ("c".into(), true)]);
        assert!(
            apply_update(&mut state, changed(Event::Deleted(pod("c", 7)))).is_empty(),
            "the object was recreated since"
        );
        assert_eq!(apply_update(&mut state, changed(Event::Deleted(pod("c", 12)))), [("c".into(), false)]);
        assert_eq!(state.revision(&POD.resource()), Some(Revision(12)));
    }

    #[test]
    fn a_list_of_a_restored_cluster_brings_older_objects_back() {
        let mut state = State::default();
        apply_update(&mut state, listed(vec![pod("a", 8), pod("b", 9)], 9));
        let changes = apply_update(&mut state, listed(vec![pod("a", 3)], 4));
        assert_eq!(changes, [("b".into(), false), ("a".into(), true)]);
        assert_eq!(state.revision(&POD.resource()), Some(Revision(4)));
    }

    #[test]
    fn an_interrupted_list_keeps_its_objects() {
        let mut state = State::default();
        apply_update(&mut state, listed(vec![pod("a", 3), pod("b", 5)], 6));
        assert_eq!(
            apply_update(&mut state, ListWatchUpdate::Found(vec![pod("b", 5), pod("c", 7)])),
            [("c".into(), true)]
        );
        assert_eq!(state.revision(&POD.resource()), Some(Revision(6)), "the list is incomplete");
        let found = ["b", "c"].map(|name| POD.key("default", name)).into();
        let end = ListWatchUpdate::Listed { found, rest: vec![pod("d", 8)], revision: Revision(8) };
        assert_eq!(apply_update(&mut state, end), [("a".into(), false), ("d".into(), true)]);
    }
}
