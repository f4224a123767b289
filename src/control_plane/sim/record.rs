//! Records everything that clients and watchers observe during a simulation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::check::history::{Answer, Call, Fault, Item, Name, ObservedEvent, Op, Seen, Session};
use super::check::replicas::Replicas;
use super::trace::Trace;
use skiff_object::{Key, Object};
use skiff_store::{Event, EventKind, KeyRange, Payload, State, is_election};

/// Clones share the record.
#[derive(Clone)]
pub struct Record {
    inner: Arc<Mutex<Inner>>,
    moment: Arc<AtomicU64>,
    pub trace: Trace,
}

#[derive(Default)]
struct Inner {
    ops: Vec<Op>,
    sessions: Vec<Session>,
    replicas: Replicas,
    faults: Vec<Fault>,
    newest: u64,
}

/// The recorded history.
pub struct Written {
    pub ops: Vec<Op>,
    pub sessions: Vec<Session>,
    pub compared: usize,
    pub faults: Vec<Fault>,
}

impl Record {
    pub fn new(trace: Trace) -> Self {
        Self { inner: Arc::default(), moment: Arc::default(), trace }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// The next number in the sequence of all events.
    pub fn now(&self) -> u64 {
        self.moment.fetch_add(1, Ordering::Relaxed)
    }

    pub fn op(&self, client: usize, call: Call, invoked: u64, answer: Answer) {
        let answered = self.now();
        self.trace.note(|| format!("client {client} {call:?} -> {answer:?}"));
        let mut inner = self.lock();
        if let Answer::Written { revision } | Answer::Got { at: revision, .. } = answer {
            inner.newest = inner.newest.max(revision);
        }
        inner.ops.push(Op { client, call, invoked, answer, answered });
    }

    /// The newest revision that any client has seen.
    pub fn newest(&self) -> u64 {
        self.lock().newest
    }

    pub fn fault(&self, what: impl Into<String>) {
        let what = what.into();
        self.trace.note(|| format!("FAULT {what}"));
        self.lock().faults.push(Fault(what));
    }

    pub(crate) fn is_faulty(&self) -> bool {
        !self.lock().faults.is_empty()
    }

    /// Starts a watch session and returns its number.
    pub fn session(&self, watcher: usize, server: usize, prefix: &str, from: u64, resumes: bool) -> usize {
        let mut inner = self.lock();
        let prefix: Name = prefix.into();
        inner.sessions.push(Session { watcher, server, prefix, from, resumes, items: Vec::new() });
        inner.sessions.len() - 1
    }

    pub(crate) fn item(&self, session: usize, item: Item) {
        let now = self.now();
        let of = match &item {
            Item::Event(observed) => observed.revision,
            Item::Bookmark(at) => *at,
        };
        self.trace.numbers([4, session as u64, of]);
        self.lock().sessions[session].items.push((now, item));
    }

    /// The revision up to which the session has received everything.
    pub fn session_end(&self, session: usize) -> u64 {
        self.lock().sessions[session].end()
    }

    /// The revision up to which the watcher's last session has received everything.
    pub(crate) fn last_bookmark(&self, watcher: usize) -> Option<u64> {
        let inner = self.lock();
        inner.sessions.iter().rev().find(|session| session.watcher == watcher).map(Session::end)
    }

    /// Compares a server's state with that of others at the same log index. If leases are renewed with volatile
    /// writes, only the logged part is compared: everything but leases and the newest revision.
    pub fn state(&self, server: usize, state: &State, renews: bool) {
        let all = KeyRange::all();
        let is_volatile = |key: &Key| key.as_str().starts_with(super::client::VOLATILE) || is_election(key);
        let objects = state.range(&all).filter(|object| !renews || !is_volatile(object.key()));
        let objects: Vec<_> = objects.map(|object| (object.key(), object.bytes())).collect();
        let parts = objects.iter().flat_map(|(key, bytes)| [key.as_str().as_bytes(), &bytes[..]]);
        let sum = super::check::replicas::sum(parts);
        let (position, revision) = (state.position(), if renews { 0 } else { state.revision().0 });
        self.trace.numbers([5, server as u64, position.index, sum]);
        let compared = self.lock().replicas.seen(server, position.index, revision, sum);
        if let Err(fault) = compared {
            self.fault(fault.0);
        }
    }

    pub fn take(&self) -> Written {
        let mut inner = self.lock();
        Written {
            ops: std::mem::take(&mut inner.ops),
            sessions: std::mem::take(&mut inner.sessions),
            compared: inner.replicas.compared(),
            faults: std::mem::take(&mut inner.faults),
        }
    }

    /// Decodes an object from its bytes, like a client.
    pub fn seen(&self, object: &Object) -> Seen {
        let bytes = object.bytes();
        let text = String::from_utf8_lossy(&bytes);
        let number = |name: &str| -> Option<u64> {
            let rest = text.split_once(&format!("\"{name}\":\""))?.1;
            rest.split('"').next()?.parse().ok()
        };
        match (number("v"), number("resourceVersion")) {
            (Some(value), Some(revision)) if revision == object.revision().0 => Seen { value, revision },
            _ => {
                self.fault(format!("{:?} does not say what it should: {text}", object.key()));
                Seen { value: 0, revision: object.revision().0 }
            }
        }
    }

    pub(crate) fn observed(&self, event: &Event) -> ObservedEvent {
        let (value, before) = match event.kind() {
            EventKind::Put { object, previous } => {
                (Some(self.seen(object).value), previous.map_or(0, |previous| previous.revision().0))
            }
            EventKind::Delete { previous, .. } => (None, previous.revision().0),
        };
        ObservedEvent { revision: event.revision().0, key: event.key().as_str().into(), value, before }
    }
}

/// An object with `value` and a filler of this many bytes.
pub fn payload(value: u64, more: usize) -> Payload {
    let text =
        format!("{{\"metadata\":{{\"resourceVersion\":\"\"}},\"v\":\"{value}\",\"more\":\"{}\"}}", "x".repeat(more));
    Payload::find(text).expect("resourceVersion placeholder")
}

pub fn key(name: &str) -> Key {
    Key::parse(name).expect("names have three parts")
}
