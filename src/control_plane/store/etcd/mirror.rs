//! The contents of etcd as known to this server: built from a complete read, then updated by events.

use std::collections::BTreeMap;
use std::time::Duration;

use super::election::LeaderKey;
use super::layout::{Layout, Place, decode, modified};
use super::proto::{EventType, KeyValue, WatchEvent};
use crate::event::Event;
use crate::ring::Record;
use crate::state::{Position, State};
use skiff_object::Revision;

/// Everything below `state/` at one revision.
#[derive(Clone, Debug, Default)]
pub(super) struct EtcdMirror {
    pub state: State,
    pub leader: Option<LeaderKey>,
    /// The running servers with their instances and leases.
    pub servers: BTreeMap<u64, (String, i64)>,
}

impl EtcdMirror {
    /// Applies a key as read, or as changed by an event.
    fn put(&mut self, layout: &Layout, kv: &KeyValue, at: Duration) -> Option<Record> {
        match layout.place(&kv.key)? {
            Place::Leader => self.leader = LeaderKey::read(kv),
            Place::Server(id) => {
                let instance = String::from_utf8_lossy(&kv.value).into_owned();
                self.servers.insert(id, (instance, kv.lease));
            }
            Place::Object(key) => match decode(key, kv) {
                Ok(object) => {
                    let previous = self.state.put(object.clone());
                    return Some(self.record(Event::put(object, previous), modified(kv), at));
                }
                Err(error) => {
                    tracing::warn!(key = %kv.key.escape_ascii(), %error, "skipping a value that skiff did not write")
                }
            },
        }
        None
    }

    fn delete(&mut self, layout: &Layout, kv: &KeyValue, at: Duration) -> Option<Record> {
        match layout.place(&kv.key)? {
            Place::Leader => self.leader = None,
            Place::Server(id) => drop(self.servers.remove(&id)),
            Place::Object(key) => {
                let previous = self.state.remove(&key)?;
                return Some(self.record(Event::delete(modified(kv), previous), modified(kv), at));
            }
        }
        None
    }

    fn record(&self, event: crate::event::EventRef, revision: Revision, at: Duration) -> Record {
        Record { event, position: self.position(revision), at }
    }

    /// The events of a revision stay together in the watch history, like those of a log entry.
    fn position(&self, revision: Revision) -> Position {
        Position { index: revision.0, term: 0 }
    }

    /// Sets the revision of the mirror.
    pub fn reach(&mut self, revision: Revision) {
        self.state.revision = revision;
        self.state.position = self.position(revision);
    }

    /// Applies a complete read at one revision.
    pub fn read(&mut self, layout: &Layout, kvs: &[KeyValue]) {
        kvs.iter().for_each(|kv| drop(self.put(layout, kv, Duration::ZERO)));
    }

    /// Applies events in order; ignores those that are already known.
    pub fn apply(&mut self, layout: &Layout, events: &[WatchEvent], at: Duration) -> Vec<Record> {
        let mut records = Vec::new();
        for event in events {
            let Some(kv) = &event.kv else { continue };
            // All events of a revision arrive together, so a mirror at that revision has applied them.
            if modified(kv) <= self.state.revision {
                continue;
            }
            records.extend(match event.r#type == i32::from(EventType::Delete) {
                true => self.delete(layout, kv, at),
                false => self.put(layout, kv, at),
            });
        }
        if let Some(last) = events.iter().rev().find_map(|event| event.kv.as_ref())
            && modified(last) > self.state.revision
        {
            self.reach(modified(last));
        }
        records
    }

    /// Whether both contain the same objects, which then share memory with `other`.
    pub fn is_same_as(&mut self, other: &Self) -> bool {
        let same = self.state.len() == other.state.len()
            && self
                .state
                .objects
                .iter()
                .zip(other.state.objects.iter())
                .all(|((one, object), (two, old))| one == two && object.bytes() == old.bytes());
        if same {
            self.state.objects = other.state.objects.clone();
        }
        same
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyRange;
    use crate::command::Payload;
    use skiff_object::Key;

    fn layout() -> Layout {
        Layout::new("/t")
    }

    fn kv(name: &str, value: u32, revision: i64) -> KeyValue {
        let text = format!(r#"{{"metadata":{{"resourceVersion":""}},"v":{value}}}"#);
        let value = super::super::layout::encode(&Payload::find(text).unwrap());
        let key = layout().object(&Key::of("pods", "a", name));
        KeyValue { key, value, mod_revision: revision, ..KeyValue::default() }
    }

    fn event(r#type: EventType, kv: KeyValue) -> WatchEvent {
        WatchEvent { r#type: r#type.into(), kv: Some(kv) }
    }

    fn shown(mirror: &EtcdMirror) -> String {
        let all = KeyRange::all();
        let objects: Vec<String> =
            mirror.state.range(&all).map(|it| format!("{}@{}", it.key().name(), it.revision())).collect();
        format!("{}: {}", mirror.state.revision(), objects.join(" "))
    }

    #[test]
    fn duplicate_events_are_ignored() {
        let mut mirror = EtcdMirror::default();
        mirror.read(&layout(), &[kv("x", 1, 3), kv("y", 1, 4)]);
        mirror.reach(Revision(5));
        let events = [event(EventType::Put, kv("x", 2, 6)), event(EventType::Delete, kv("y", 0, 7))];
        assert_eq!(mirror.apply(&layout(), &events, Duration::ZERO).len(), 2);
        assert_eq!(shown(&mirror), "7: x@6");
        assert!(mirror.apply(&layout(), &events, Duration::ZERO).is_empty());
        assert_eq!(shown(&mirror), "7: x@6");
    }

    #[test]
    fn undecodable_values_are_skipped_but_advance_the_revision() {
        let mut mirror = EtcdMirror::default();
        let strange = |name: &str, revision| KeyValue { value: "?".into(), ..kv(name, 0, revision) };
        let events = [event(EventType::Put, strange("x", 1)), event(EventType::Delete, strange("y", 2))];
        assert!(mirror.apply(&layout(), &events, Duration::ZERO).is_empty());
        assert_eq!(shown(&mirror), "2: ");
    }

    #[test]
    fn mirrors_are_equal_if_keys_and_revisions_match() {
        let read = |kvs: &[KeyValue]| {
            let mut mirror = EtcdMirror::default();
            mirror.read(&layout(), kvs);
            mirror
        };
        let old = read(&[kv("x", 1, 3), kv("y", 1, 4)]);
        assert!(read(&[kv("x", 1, 3), kv("y", 1, 4)]).is_same_as(&old));
        assert!(!read(&[kv("x", 1, 3), kv("y", 1, 5)]).is_same_as(&old));
        assert!(!read(&[kv("x", 1, 3)]).is_same_as(&old));
    }
}
