//! The keys and values in etcd.
//!
//! ```text
//! PREFIX/head                  empty; written by every command, so its revision is that of the last command
//! PREFIX/headroom              empty; missing if later commands deleted without writing `head`
//! PREFIX/notes/NAME            data that servers share before they can read the state
//! PREFIX/state/leader          ID INSTANCE of the leader, on its lease; created at the start of its term
//! PREFIX/state/servers/ID      INSTANCE of a running server, on its lease
//! PREFIX/state/objects/KEY     an object: format:u8=1, LEB128 position of its revision, JSON
//! ```
//!
//! The JSON lacks the object's revision, which etcd assigns on writing; readers insert it. Servers watch everything
//! below `state/`.

use bytes::Bytes;

use super::proto::{Compare, DeleteRequest, KeyValue, PutRequest, RangeRequest, Relation, Request, RequestOp};
use super::proto::{Subject, Value};
use crate::command::Payload;
use crate::wire::{Reader, WireError, put_u64};
use skiff_object::{Key, Object, ObjectRef, Revision};

const WHAT: &str = "an object in etcd";
const FORMAT: u8 = 1;

/// The keys of a cluster.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    prefix: String,
}

/// The meaning of a key below `state/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Object(Key),
    Leader,
    Server(u64),
}

impl Layout {
    /// The keys below `prefix`, which has no trailing slash.
    pub fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned() }
    }

    pub fn head(&self) -> Bytes {
        format!("{}/head", self.prefix).into()
    }

    pub(crate) fn headroom(&self) -> Bytes {
        format!("{}/headroom", self.prefix).into()
    }

    /// `head` and `headroom`.
    pub fn heads(&self) -> RangeRequest {
        let range_end = format!("{}/headroom\0", self.prefix).into();
        RangeRequest { key: self.head(), range_end, ..RangeRequest::default() }
    }

    /// Counts the objects.
    pub fn object_count(&self) -> RangeRequest {
        let (key, range_end) =
            (format!("{}/state/objects/", self.prefix).into(), format!("{}/state/objects0", self.prefix).into());
        RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() }
    }

    pub fn note(&self, name: &str) -> Bytes {
        format!("{}/notes/{name}", self.prefix).into()
    }

    pub fn leader(&self) -> Bytes {
        format!("{}/state/leader", self.prefix).into()
    }

    pub fn server(&self, id: u64) -> Bytes {
        format!("{}/state/servers/{id:016x}", self.prefix).into()
    }

    pub fn object(&self, key: &Key) -> Bytes {
        format!("{}/state/objects/{key}", self.prefix).into()
    }

    /// The watched range: first key, and the key after the last one.
    pub fn state(&self) -> (Bytes, Bytes) {
        (format!("{}/state/", self.prefix).into(), format!("{}/state0", self.prefix).into())
    }

    /// The meaning of `key`; `None` if skiff does not use it.
    pub fn place(&self, key: &[u8]) -> Option<Place> {
        let text = std::str::from_utf8(key).ok()?.strip_prefix(self.prefix.as_str())?.strip_prefix("/state/")?;
        match text.split_once('/') {
            None if text == "leader" => Some(Place::Leader),
            Some(("objects", key)) => Key::parse(key).map(Place::Object),
            Some(("servers", id)) => u64::from_str_radix(id, 16).ok().map(Place::Server),
            _ => None,
        }
    }
}

pub(super) fn encode(payload: &Payload) -> Bytes {
    let mut value = Vec::with_capacity(payload.bytes.len() + 6);
    value.push(FORMAT);
    put_u64(&mut value, payload.revision_at.into());
    value.extend_from_slice(&payload.bytes);
    value.into()
}

/// Decodes the object at `key` and inserts its revision.
pub(super) fn decode(key: Key, kv: &KeyValue) -> Result<ObjectRef, WireError> {
    let mut reader = Reader::new(WHAT, &kv.value);
    let format = reader.byte()?;
    if format != FORMAT {
        return Err(WireError::Version { what: WHAT, found: format.into(), known: FORMAT.into() });
    }
    let at = reader.u32()?;
    let json = reader.take(reader.remaining())?;
    if at as usize > json.len() {
        return Err(WireError::Value { what: WHAT, value: at.into() });
    }
    Ok(Object::spliced(key, modified(kv), json, at).compacted())
}

/// The revision of the last write.
pub(super) fn modified(kv: &KeyValue) -> Revision {
    Revision(u64::try_from(kv.mod_revision).unwrap_or(0))
}

/// Converts a number for etcd; numbers beyond its range match nothing.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn get(key: Bytes) -> RequestOp {
    read(RangeRequest { key, ..RangeRequest::default() })
}

pub(super) fn read(request: RangeRequest) -> RequestOp {
    op(Request::Range(request))
}

pub(super) fn put(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    op(Request::Put(PutRequest { key, value, lease }))
}

pub(super) fn delete(key: Bytes) -> RequestOp {
    op(Request::Delete(DeleteRequest { key, prev_kv: true }))
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Compares the creation revision: `Relation::Equal` to 0 means that the key does not exist, `Greater` that it does.
pub(super) fn created(key: Bytes, relation: Relation, revision: u64) -> Compare {
    let value = Some(Value::Create(signed(revision)));
    Compare { result: relation.into(), target: Subject::Create.into(), key, value }
}

/// Compares the revision of the last write.
pub(super) fn written(key: Bytes, revision: Revision) -> Compare {
    let value = Some(Value::Mod(signed(revision.0)));
    Compare { result: Relation::Equal.into(), target: Subject::Mod.into(), key, value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_keys_are_parsed_and_foreign_keys_ignored() {
        let layout = Layout::new("/skiff");
        let key = Key::of("pods", "a", "x");
        let place = |key: &[u8]| layout.place(key);
        assert_eq!(place(&layout.object(&key)), Some(Place::Object(key)));
        assert_eq!(place(&layout.server(7)), Some(Place::Server(7)));
        assert_eq!(place(&layout.leader()), Some(Place::Leader));
        for strange in ["/skiff/head", "/skiff/state/objects/a", "/skiff/state/x", "/skiffs/state/leader", "\u{1}"] {
            assert_eq!(place(strange.as_bytes()), None, "{strange}");
        }
        let (first, end) = layout.state();
        let followed = [layout.object(&Key::of("zz", "z", "z")), layout.leader(), layout.server(u64::MAX)];
        assert!(followed.iter().all(|key| (&first..&end).contains(&key)));
        assert!(!(first..end).contains(&layout.head()));
    }

    #[test]
    fn decoded_objects_carry_the_etcd_revision() {
        let payload = Payload::find(r#"{"metadata":{"resourceVersion":""},"v":1}"#).unwrap();
        let kv = KeyValue { value: encode(&payload), mod_revision: 41, ..KeyValue::default() };
        let object = decode(Key::of("pods", "a", "x"), &kv).unwrap();
        assert_eq!(object.bytes(), &br#"{"metadata":{"resourceVersion":"41"},"v":1}"#[..]);
        for (bad, error) in [
            (&b""[..], "an object in etcd is truncated"),
            (b"\x02\x01{}", "an object in etcd has format 2, this version supports up to 1"),
            (b"\x01\x09{}", "an object in etcd contains the invalid value 9"),
        ] {
            let kv = KeyValue { value: bad.into(), ..kv.clone() };
            assert_eq!(decode(Key::of("pods", "a", "x"), &kv).unwrap_err().to_string(), error);
        }
    }
}
