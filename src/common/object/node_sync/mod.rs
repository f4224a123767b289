//! Lists and watches that cost an agent little traffic. `docs/development/design/offline.md` has the protocol.
//!
//! A node asks for them with query parameters, which other servers ignore. It gets only the fields that it reads, only
//! the objects that it lacks, and a [`Delta`] instead of a changed object.

mod delta;
mod reduce;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use self::delta::Delta;
use crate::{Object, ObjectRef};

/// The parameter that asks for the protocol, and the version that fixes which fields are sent.
pub const SYNC: (&str, &str) = ("skiffSync", "1");
/// Parameters of a list: the revision up to which the node has the collection, and its [`digest`].
pub const SINCE: &str = "skiffSince";
pub const DIGEST: &str = "skiffDigest";
/// With this parameter, a successful request is answered with `{}`.
pub const QUIET: &str = "skiffQuiet";
/// With this parameter, a node does not answer a read from its offline copy. Servers ignore it.
pub const CURRENT: &str = "skiffCurrent";
/// This parameter names the one annotation that a node wants of an object. Fail-over renews its lease with such reads.
pub const ONLY_ANNOTATION: &str = "skiffAnnotation";

/// Which of the node's objects a list confirms without sending them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Unchanged {
    All,
    /// Those with these fingerprints.
    Only(Vec<u64>),
}

/// An object as nodes get it.
pub struct Synced {
    pub object: ObjectRef,
    pub fingerprint: u64,
    /// The encoded watch event that has led to this state, shared by all nodes.
    pub event: OnceLock<Bytes>,
    /// The part of a large list that last ended with this object, shared by all nodes.
    pub block: Mutex<Option<Box<Block>>>,
}

/// Consecutive items of a list, compressed.
pub struct Block {
    pub items: Vec<Weak<Synced>>,
    pub gzip: Bytes,
}

impl Synced {
    pub fn whole(object: &ObjectRef) -> Arc<Self> {
        let fingerprint = fingerprint(object);
        Arc::new(Self { object: object.clone(), fingerprint, event: OnceLock::new(), block: Mutex::default() })
    }

    /// Computed once for each revision.
    pub fn reduced(object: &Object) -> &Arc<Self> {
        object.reduced.get_or_init(|| Self::whole(&reduce::reduce(object)))
    }
}

/// A hash of the content without the resource version, so that a write of other fields does not change it.
pub fn fingerprint(object: &Object) -> u64 {
    let (before, after) = around_revision(object);
    let hash = Sha256::new().chain_update(before).chain_update(after).finalize();
    u64::from_le_bytes(*hash.first_chunk().expect("32 bytes"))
}

/// The fingerprint of a collection.
pub fn digest(fingerprints: impl IntoIterator<Item = u64>) -> u64 {
    fingerprints.into_iter().fold(0, u64::wrapping_add)
}

/// Whether two states of an object differ in what other nodes read.
pub fn differs_for_others(one: &Object, other: &Object) -> bool {
    Synced::reduced(one).fingerprint != Synced::reduced(other).fingerprint
}

/// The bytes before and after the digits of the resource version.
fn around_revision(object: &Object) -> (Bytes, Bytes) {
    const FIELD: &str = r#""resourceVersion":""#;
    let mut bytes = object.bytes();
    bytes.truncate(bytes.trim_ascii_end().len());
    let wanted = format!("{FIELD}{}\"", object.revision());
    match std::str::from_utf8(&bytes).ok().and_then(|text| text.find(&wanted)) {
        Some(at) => (bytes.slice(..at + FIELD.len()), bytes.slice(at + wanted.len() - 1..)),
        None => (bytes, Bytes::new()),
    }
}
