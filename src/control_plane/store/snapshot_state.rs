//! The state in a snapshot, and its encoding.
//!
//! A snapshot contains one record per object and a [`Summary`]. The summary's checksum covers all records in any
//! order, so that missing and outdated ones are detected. Of an encrypted object it covers only key and revision, to
//! which the ciphertext is bound, so that it reveals nothing about the content.

use bytes::Bytes;

use super::entry::decode_key;
use super::raft::Members;
use super::state::{Position, State};
use super::wire::{Reader, WireError, checksum, put_bytes, put_u64};
use skiff_base::seal::{NoSeal, Seal, SealError, SealRef};
use skiff_object::{Key, Object, ObjectRef, Revision};

const WHAT: &str = "the summary of a snapshot";
const VERSION: u64 = 1;

/// The state and the cluster members at the same log index.
#[derive(Clone, Debug, Default)]
pub(super) struct SnapshotState {
    pub state: State,
    pub members: Members,
}

/// The metadata of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Summary {
    pub revision: Revision,
    pub position: Position,
    pub reserved: Revision,
    pub members: Members,
    pub objects: u64,
    /// The wrapping sum of the checksums of all records.
    pub sum: u64,
}

impl Summary {
    /// The summary of `base`, whose record checksums add up to `sum`.
    pub fn of(base: &SnapshotState, sum: u64) -> Self {
        let state = &base.state;
        Self {
            revision: state.revision,
            position: state.position,
            reserved: state.reserved,
            members: base.members.clone(),
            objects: state.len() as u64,
            sum,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let numbers = [VERSION, self.revision.0, self.position.index, self.position.term, self.reserved.0];
        numbers.into_iter().chain([self.objects, self.sum]).for_each(|number| put_u64(&mut out, number));
        self.members.encode(&mut out);
        out.extend_from_slice(&checksum(&out).to_le_bytes());
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (body, sum) = bytes.split_last_chunk::<4>().ok_or(WireError::Short { what: WHAT })?;
        if checksum(body).to_le_bytes() != *sum {
            return Err(WireError::Checksum { what: WHAT });
        }
        let mut reader = Reader::new(WHAT, body);
        let version = reader.u64()?;
        if version > VERSION {
            return Err(WireError::Version { what: WHAT, found: version, known: VERSION });
        }
        let revision = Revision(reader.u64()?);
        let position = Position { index: reader.u64()?, term: reader.u64()? };
        let reserved = Revision(reader.u64()?);
        let (objects, sum) = (reader.u64()?, reader.u64()?);
        Ok(Self { revision, position, reserved, objects, sum, members: Members::decode(&mut reader)? })
    }
}

/// Builds a state from records and verifies it against the summary.
pub(super) struct Loader {
    state: State,
    sum: u64,
    seal: SealRef,
}

impl Loader {
    /// Decrypts records with `seal`.
    pub fn new(seal: SealRef) -> Self {
        Self { state: State::default(), sum: 0, seal }
    }

    /// For plaintext records only.
    pub fn of_plain() -> Self {
        Self::new(NoSeal::shared())
    }

    /// Adds a record and returns its object.
    pub fn add(&mut self, record: &[u8]) -> Result<ObjectRef, WireError> {
        let (object, sum) = match record {
            [SEALED, rest @ ..] => open_object(rest, &*self.seal)?,
            plain => (decode_object(plain)?, checksum(plain)),
        };
        self.sum = self.sum.wrapping_add(sum.into());
        let object = object.compacted();
        self.state.put(object.clone());
        Ok(object)
    }

    /// Like [`Loader::finish`], for a summary without a checksum.
    pub fn finish_unsummed(self, summary: Summary) -> Result<SnapshotState, WireError> {
        let sum = self.sum;
        self.finish(Summary { sum, ..summary })
    }

    pub fn finish(mut self, summary: Summary) -> Result<SnapshotState, WireError> {
        if (self.sum, self.state.len() as u64) != (summary.sum, summary.objects) {
            return Err(WireError::Checksum { what: "a snapshot as a whole" });
        }
        self.state.revision = summary.revision;
        self.state.position = summary.position;
        self.state.reserved = summary.reserved;
        Ok(SnapshotState { state: self.state, members: summary.members })
    }
}

/// The first byte of an encrypted record; any other record starts with the length of its key.
const SEALED: u8 = 0;

/// Encodes an object as a record; also returns its part of the summary's checksum.
pub(super) fn encode_record(object: &Object, seal: &dyn Seal) -> Result<(Vec<u8>, u64), SealError> {
    if !seal.covers(object.key().resource()) {
        let record = encode_object(object);
        let sum = checksum(&record).into();
        return Ok((record, sum));
    }
    let context = context_of(object.key(), object.revision());
    let mut plain = Vec::with_capacity(object.bytes_len() + 4);
    put_u64(&mut plain, object.revision_at().into());
    plain.extend_from_slice(&object.bytes());
    let sealed = seal.seal(object.key().resource(), &plain, &context)?;
    let mut record = vec![SEALED];
    record.extend_from_slice(&context);
    put_bytes(&mut record, &sealed);
    Ok((record, checksum(&context).into()))
}

fn context_of(key: &Key, revision: Revision) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.as_str().len() + 12);
    put_bytes(&mut out, key.as_str().as_bytes());
    put_u64(&mut out, revision.0);
    out
}

fn open_object(record: &[u8], seal: &dyn Seal) -> Result<(ObjectRef, u32), WireError> {
    const WHAT: &str = "an encrypted object";
    let mut reader = Reader::new(WHAT, record);
    let (key, revision) = (decode_key(&mut reader)?, Revision(reader.u64()?));
    let context = context_of(&key, revision);
    let plain = seal.open(reader.bytes()?, &context).map_err(|source| WireError::Sealed { what: WHAT, source })?;
    let mut reader = Reader::new(WHAT, &plain);
    let revision_at = reader.u32()?;
    let bytes = Bytes::copy_from_slice(reader.take(reader.remaining())?);
    Ok((Object::with_revision_at(key, revision, bytes, revision_at), checksum(&context)))
}

pub(super) fn encode_object(object: &Object) -> Vec<u8> {
    let mut out = Vec::with_capacity(object.key().as_str().len() + object.bytes_len() + 24);
    put_bytes(&mut out, object.key().as_str().as_bytes());
    put_u64(&mut out, object.revision().0);
    put_u64(&mut out, object.revision_at().into());
    put_bytes(&mut out, &object.bytes());
    out
}

pub(super) fn decode_object(record: &[u8]) -> Result<ObjectRef, WireError> {
    let mut reader = Reader::new("a stored object", record);
    let key = decode_key(&mut reader)?;
    let (revision, revision_at) = (Revision(reader.u64()?), reader.u32()?);
    let bytes = Bytes::copy_from_slice(reader.bytes()?);
    Ok(Object::with_revision_at(key, revision, bytes, revision_at))
}
