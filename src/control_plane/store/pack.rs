//! Compressed watch history: older events are seldom read and take a tenth of the space when compressed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::event::{Event, EventRef};
use super::ring::Record;
use super::snapshot_state::{decode_object, encode_object};
use super::state::Position;
use super::topic::Tag;
use super::wire::{Reader, WireError, put_bytes, put_u64};
use skiff_object::{Key, ObjectRef, Revision};

const WHAT: &str = "packed history";

/// Approximate size of a compressed block; LZ4 does not look back further.
pub(super) const PACK_BYTES: usize = 256 << 10;

/// The events of consecutive log entries.
#[derive(Debug)]
pub(super) struct Pack {
    bytes: Box<[u8]>,
    /// The tags of the events, sorted, each with its last revision.
    tags: Box<[(Tag, Revision)]>,
    /// Of the last event.
    pub revision: Revision,
    pub position: Position,
    /// When the first and the last event were recorded.
    pub since: Duration,
    pub until: Duration,
    pub events: usize,
    /// The memory cost of the events before compression.
    pub cost: usize,
}

impl Pack {
    /// Compresses `records`; `None` if there are none.
    pub fn of(records: &[Record]) -> Option<Self> {
        let (first, last) = (records.first()?, records.last()?);
        let mut out = Vec::with_capacity(PACK_BYTES);
        let mut here = BTreeMap::new();
        records.iter().for_each(|record| encode(&mut out, record, &mut here));

        let mut tags = BTreeMap::new();
        for Record { event, .. } in records {
            tags.extend(Tag::all_of(event).map(|tag| (tag, event.revision())));
        }
        Some(Self {
            tags: tags.into_iter().collect(),
            bytes: lz4_flex::block::compress_prepend_size(&out).into(),
            revision: last.event.revision(),
            position: last.position,
            since: first.at,
            until: last.at,
            events: records.len(),
            cost: records.iter().map(|record| record.event.cost()).sum(),
        })
    }

    /// Size in memory.
    pub fn len(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.tags)
    }

    /// Whether an event after `revision` has `tag`.
    pub fn has(&self, tag: Tag, revision: Revision) -> bool {
        self.tags.binary_search_by_key(&tag, |(tag, _)| *tag).is_ok_and(|at| self.tags[at].1 > revision)
    }

    pub fn events(&self) -> Result<Vec<EventRef>, WireError> {
        let raw =
            lz4_flex::block::decompress_size_prepended(&self.bytes).map_err(|_| WireError::Short { what: WHAT })?;
        let mut reader = Reader::new(WHAT, &raw);
        let mut here = BTreeMap::new();
        (0..self.events).map(|_| decode(&mut reader, &mut here)).collect()
    }
}

/// Flags of an encoded event: whether it is a put, and where the previous object is.
mod flag {
    pub(super) const PUT: u8 = 1;
    /// The previous object is included.
    pub(super) const BEFORE: u8 = 2;
    /// The previous object is that of an earlier event in the same block.
    pub(super) const HERE: u8 = 4;
}

/// Approximate number of bytes that [`Pack::of`] encodes for `event`.
pub(super) fn raw_len(event: &Event) -> usize {
    let object = if event.is_delete() { 0 } else { event.object().bytes_len() };
    object + event.previous().map_or(0, |before| before.bytes_len())
}

fn encode<'a>(out: &mut Vec<u8>, record: &'a Record, here: &mut BTreeMap<&'a Key, Revision>) {
    let event = &record.event;
    let known = event.previous().is_some_and(|before| here.get(before.key()) == Some(&before.revision()));
    let before = event.previous().filter(|_| !known);
    let object = (!event.is_delete()).then(|| event.object());
    let flags = [(object.is_some(), flag::PUT), (before.is_some(), flag::BEFORE), (known, flag::HERE)];
    out.push(flags.iter().filter(|(is, _)| *is).map(|(_, flag)| flag).sum());
    put_bytes(out, event.key().as_str().as_bytes());
    put_u64(out, event.revision().0);
    before.into_iter().chain(object).for_each(|object| put_bytes(out, &encode_object(object)));
    match object {
        Some(object) => here.insert(object.key(), object.revision()),
        None => here.remove(event.key()),
    };
}

fn decode(reader: &mut Reader<'_>, here: &mut BTreeMap<Key, ObjectRef>) -> Result<EventRef, WireError> {
    let flags = reader.byte()?;
    let text = reader.text()?;
    let key = Key::parse(text).ok_or_else(|| reader.value(text.len() as u64))?;
    let revision = Revision(reader.u64()?);
    let known = here.remove(&key).filter(|_| flags & flag::HERE != 0);
    let before = match flags & flag::BEFORE {
        0 => known,
        _ => Some(decode_object(reader.bytes()?)?),
    };
    if flags & flag::PUT == 0 {
        let before = before.ok_or_else(|| reader.value(flags.into()))?;
        return Ok(Event::delete(revision, before));
    }
    let object = decode_object(reader.bytes()?)?;
    here.insert(key, object.clone());
    Ok(Event::put(object, before))
}
