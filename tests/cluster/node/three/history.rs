//! Records what clients and watchers observed on real servers, in the format of the simulator's checkers.
//!
//! HTTP exposes less than the store: a delete response has no revision, and an event lacks the previous revision. Both
//! are derived from the objects' UIDs and values, which are unique.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use skiff_sim::check;
use skiff_sim::check::history::{Answer, Call, Fault, Item, Name, ObservedEvent, Op, Seen, Session};

/// Clones write into the same record.
#[derive(Clone, Default)]
pub struct Record {
    inner: Arc<Mutex<Inner>>,
    moment: Arc<AtomicU64>,
    /// No request that begins now may fail.
    strict: Arc<AtomicBool>,
    /// In-flight requests that must not fail.
    strict_open: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Inner {
    ops: Vec<Op>,
    /// Operations that deleted the object of this uid.
    deletions: Vec<(usize, String)>,
    sessions: Vec<Session>,
    /// Revision and key of each object's deletion, by UID.
    ended: BTreeMap<String, (u64, Name)>,
    faults: Vec<String>,
    /// Requests that failed while failures were forbidden.
    failed: Vec<String>,
    newest: u64,
}

/// A watch event as received over HTTP.
pub struct WatchEvent {
    pub key: Name,
    pub revision: u64,
    pub value: u64,
    pub uid: String,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Added,
    Modified,
    Deleted,
}

pub struct CheckSummary {
    pub ops: usize,
    pub lost: usize,
    pub events: usize,
    pub sessions: usize,
}

impl Record {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances the logical clock.
    pub fn now(&self) -> u64 {
        self.moment.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub fn op(&self, client: usize, call: Call, invoked: u64, answer: Answer) {
        let answered = self.now();
        let mut inner = self.lock();
        if let Answer::Written { revision } | Answer::Listed { at: revision, .. } = answer {
            inner.newest = inner.newest.max(revision);
        }
        inner.ops.push(Op { client, call, invoked, answer, answered });
    }

    /// Records an acknowledged deletion. Its revision comes from the watchers later.
    pub fn deleted(&self, client: usize, call: Call, invoked: u64, uid: String) {
        let answered = self.now();
        let mut inner = self.lock();
        let at = inner.ops.len();
        inner.ops.push(Op { client, call, invoked, answer: Answer::Lost, answered });
        inner.deletions.push((at, uid));
    }

    pub fn newest(&self) -> u64 {
        self.lock().newest
    }

    pub fn written(&self) -> usize {
        self.lock().ops.iter().filter(|op| matches!(op.answer, Answer::Written { .. })).count()
    }

    pub fn fault(&self, what: String) {
        self.lock().faults.push(what);
    }

    pub fn failed(&self, what: String) {
        self.lock().failed.push(what);
    }

    /// Sets whether requests that start from now on must succeed.
    pub fn forbid_failures(&self, strict: bool) {
        self.strict.store(strict, Ordering::SeqCst);
    }

    /// Registers the start of a request. Returns whether it must succeed.
    pub fn strict_begins(&self) -> bool {
        let is_strict = self.strict.load(Ordering::SeqCst);
        self.strict_open.fetch_add(usize::from(is_strict), Ordering::SeqCst);
        is_strict
    }

    pub fn strict_ended(&self) {
        self.strict_open.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether a request that must succeed is still in flight.
    pub fn awaits_strict(&self) -> bool {
        self.strict_open.load(Ordering::SeqCst) > 0
    }

    /// The requests that failed while failures were forbidden.
    pub fn failures(&self) -> Vec<String> {
        self.lock().failed.clone()
    }

    /// Starts a watch session and returns its index.
    pub fn session(&self, watcher: usize, server: usize, from: u64, resumes: bool) -> usize {
        let mut inner = self.lock();
        let prefix: Name = "".into();
        inner.sessions.push(Session { watcher, server, prefix, from, resumes, items: Vec::new() });
        inner.sessions.len() - 1
    }

    pub fn bookmark(&self, session: usize, at: u64) {
        let now = self.now();
        self.lock().sessions[session].items.push((now, Item::Bookmark(at)));
    }

    /// Records an event. The object's previous revision is filled in at the end.
    pub fn event(&self, session: usize, received: WatchEvent) {
        let now = self.now();
        let mut inner = self.lock();
        let WatchEvent { key, revision, value, uid, kind } = received;
        let observed = match kind {
            Kind::Added => ObservedEvent { revision, key, value: Some(value), before: 0 },
            Kind::Modified => ObservedEvent { revision, key, value: Some(value), before: UNRESOLVED },
            Kind::Deleted => {
                let known = inner.ended.insert(uid.clone(), (revision, key.clone()));
                if known.is_some_and(|known| known != (revision, key.clone())) {
                    inner.faults.push(format!("{key} of uid {uid} was deleted twice, again at {revision}"));
                }
                // The event carries the last value instead; see [`before`].
                ObservedEvent { revision, key, value: None, before: UNRESOLVED + value }
            }
        };
        inner.sessions[session].items.push((now, Item::Event(observed)));
    }

    pub fn session_end(&self, session: usize) -> u64 {
        self.lock().sessions[session].end()
    }

    /// Runs the checkers on the history.
    pub fn judge(&self) -> Result<CheckSummary, Fault> {
        let mut inner = std::mem::take(&mut *self.lock());
        if let Some(fault) = inner.faults.pop() {
            return Err(Fault(fault));
        }
        for (op, uid) in std::mem::take(&mut inner.deletions) {
            let Some((revision, _)) = inner.ended.get(&uid) else {
                return Err(Fault(format!("no watcher observed the deletion of {uid}: {:?}", inner.ops[op])));
            };
            inner.ops[op].answer = Answer::Written { revision: *revision };
        }
        let lost = inner.ops.iter().filter(|op| matches!(op.answer, Answer::Lost)).count();
        let given = revisions(&inner);
        for session in &mut inner.sessions {
            before(session, &given)?;
        }
        check::judge(&inner.ops, &inner.sessions, |_| false, true)?;
        let events = inner.sessions.iter().map(|session| session.items.len()).sum();
        Ok(CheckSummary { ops: inner.ops.len(), lost, events, sessions: inner.sessions.len() })
    }
}

/// Placeholder for an unresolved previous revision. For a deletion, the object's last value is added to it.
const UNRESOLVED: u64 = 1 << 48;

/// The revision at which each value was written.
fn revisions(inner: &Inner) -> BTreeMap<u64, u64> {
    let items = inner.sessions.iter().flat_map(|session| &session.items);
    let observed = items.filter_map(|(_, item)| match item {
        Item::Event(ObservedEvent { value: Some(value), revision, .. }) => Some((*value, *revision)),
        Item::Event(_) | Item::Bookmark(_) => None,
    });
    let written = inner.ops.iter().filter_map(|op| match (&op.call, &op.answer) {
        (Call::Write(writes), Answer::Written { revision }) => Some((writes[0].value?, *revision)),
        _ => None,
    });
    let seen = inner.ops.iter().flat_map(|op| match &op.answer {
        Answer::Listed { objects, .. } => objects.values().copied().collect(),
        Answer::Read { object } => object.iter().copied().collect(),
        _ => Vec::<Seen>::new(),
    });
    observed.chain(written).chain(seen.map(|seen| (seen.value, seen.revision))).collect()
}

/// Fills in the previous revision of each event's object.
fn before(session: &mut Session, given: &BTreeMap<u64, u64>) -> Result<(), Fault> {
    let mut held: BTreeMap<Name, u64> = BTreeMap::new();
    for (_, item) in &mut session.items {
        let Item::Event(observed) = item else { continue };
        if let Some(value) = observed.before.checked_sub(UNRESOLVED) {
            observed.before = match observed.value {
                None => match given.get(&value) {
                    Some(revision) => *revision,
                    None => return Err(Fault(format!("{} was deleted with unknown value {value}", observed.key))),
                },
                Some(_) => match held.get(&observed.key) {
                    Some(0) => return Err(Fault(format!("{observed:?} changed after its deletion"))),
                    known => known.copied().unwrap_or(0),
                },
            };
        }
        held.insert(observed.key.clone(), if observed.value.is_some() { observed.revision } else { 0 });
    }
    Ok(())
}
