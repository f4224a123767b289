//! Translates a command into an etcd transaction, and its response into an outcome.
//!
//! The transaction checks the preconditions of all writes and that the proposing server is still the leader. If it
//! fails it reads all compared keys at the same revision, so that the outcome is the same as that of [`mvcc::apply`].

use std::collections::BTreeMap;

use super::layout::{Layout, created, decode, delete, encode, get, modified, put, written};
use super::proto::{Compare, KeyValue, Relation, Response, TxnRequest, TxnResponse, revision};
use crate::command::{Action, Command, Expect, Outcome, Write};
use crate::mvcc;
use crate::state::State;
use crate::wire::WireError;
use skiff_object::{Key, Object, ObjectRef, Revision};

/// The result of a transaction.
#[derive(Debug)]
pub(super) enum TxnResult {
    Outcome(Outcome),
    /// Another server leads, or none; nothing was written.
    Deposed,
    /// The response is malformed.
    Malformed,
}

/// Whether etcd has space. Without space it still accepts transactions that only delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Space {
    Available,
    /// etcd was full: the next successful write records that it has space again.
    Recovered,
    /// Only for commands for which [`only_deletes`] is true.
    Exhausted,
}

/// Whether `command` can be applied without space.
pub(super) fn only_deletes(command: &Command) -> bool {
    command.writes.iter().all(|write| write.action == Action::Delete)
}

/// The transaction for `command`, valid if this server still leads in `term`, or with term 0 if there is no leader.
pub(super) fn request(layout: &Layout, command: &Command, term: u64, space: Space) -> TxnRequest {
    let writes = &command.writes;
    let mut request = TxnRequest::default();
    request.compare.push(created(layout.leader(), Relation::Equal, term));
    request.compare.extend(writes.iter().enumerate().flat_map(|(at, write)| compare(layout, write, &writes[..at])));
    request.success.push(match space {
        Space::Exhausted => delete(layout.headroom()),
        Space::Available | Space::Recovered => put(layout.head(), Default::default(), 0),
    });
    // etcd rejects transactions that write a key twice, even in branches that are not executed.
    let distinct = writes.iter().enumerate().filter(|(at, write)| !is_repeated(write, &writes[..*at]));
    request.success.extend(distinct.map(|(_, write)| match &write.action {
        Action::Put(payload) => put(layout.object(&write.key), encode(payload), 0),
        Action::Delete => delete(layout.object(&write.key)),
    }));
    if space == Space::Recovered {
        request.success.push(put(layout.headroom(), Default::default(), 0));
    }
    request.failure.push(get(layout.leader()));
    request.failure.extend(writes.iter().map(|write| get(layout.object(&write.key))));
    request
}

fn is_repeated(write: &Write, before: &[Write]) -> bool {
    before.iter().any(|earlier| earlier.key == write.key)
}

fn compare(layout: &Layout, write: &Write, before: &[Write]) -> Option<Compare> {
    let key = layout.object(&write.key);
    let exists = |key| created(key, Relation::Greater, 0);
    // Revision 0 precedes all objects, so the write must fail. etcd would treat a missing key as written at revision
    // 0.
    if is_repeated(write, before) || write.expect == Expect::Revision(Revision::ZERO) {
        return Some(created(key, Relation::Less, 0));
    }
    match (write.expect, &write.action) {
        (Expect::Any, Action::Put(_)) => None,
        (Expect::Any, Action::Delete) | (Expect::Present, _) => Some(exists(key)),
        // Deleting an object that must not exist always fails.
        (Expect::Absent, Action::Delete) => Some(created(key, Relation::Less, 0)),
        (Expect::Absent, Action::Put(_)) => Some(created(key, Relation::Equal, 0)),
        (Expect::Revision(revision), _) => Some(written(key, revision)),
    }
}

/// Converts `response` to the outcome of `command`. Objects are taken from `state` if it has them.
pub(super) fn answer(command: &Command, term: u64, response: TxnResponse, state: &State) -> TxnResult {
    let at = Revision(revision(response.header.as_ref()));
    let mut responses = response.responses.into_iter().map(|op| op.response);
    let first = responses.next();
    if response.succeeded {
        let objects =
            command.writes.iter().zip(responses).map(|(write, response)| written_object(write, response, at, state));
        return match objects.collect() {
            Some(objects) => TxnResult::Outcome(Outcome::Committed { revision: at, objects }),
            None => TxnResult::Malformed,
        };
    }
    let leader = found(first.flatten()).map_or(0, |kv| kv.create_revision);
    if u64::try_from(leader) != Ok(term) {
        return TxnResult::Deposed;
    }
    let there = command.writes.iter().zip(responses);
    let there = there.filter_map(|(write, response)| Some((&write.key, found(response)?)));
    let objects = there.map(|(key, kv)| cached_or_decoded(key, &kv, state).map(|object| (key, object)));
    let Ok(objects) = objects.collect::<Result<BTreeMap<&Key, ObjectRef>, WireError>>() else {
        return TxnResult::Malformed;
    };
    match mvcc::first_failure(|key| objects.get(key), &command.writes) {
        Some((index, current)) => TxnResult::Outcome(Outcome::Failed { index, current }),
        None => TxnResult::Malformed,
    }
}

fn written_object(write: &Write, response: Option<Response>, at: Revision, state: &State) -> Option<ObjectRef> {
    match (&write.action, response) {
        (Action::Put(payload), Some(Response::Put(_))) => {
            let there = state.get(&write.key).filter(|object| object.revision() == at).cloned();
            Some(there.unwrap_or_else(|| Object::spliced(write.key.clone(), at, &payload.bytes, payload.revision_at)))
        }
        (Action::Delete, Some(Response::Delete(deleted))) => {
            let kv = deleted.prev_kvs.into_iter().next()?;
            Some(decode(write.key.clone(), &kv).ok()?.at_revision(at))
        }
        _ => None,
    }
}

fn found(response: Option<Response>) -> Option<KeyValue> {
    match response {
        Some(Response::Range(range)) => range.kvs.into_iter().next(),
        _ => None,
    }
}

/// The object in memory, if it has the same revision.
fn cached_or_decoded(key: &Key, kv: &KeyValue, state: &State) -> Result<ObjectRef, WireError> {
    match state.get(key) {
        Some(object) if object.revision() == modified(kv) => Ok(object.clone()),
        _ => decode(key.clone(), kv),
    }
}
