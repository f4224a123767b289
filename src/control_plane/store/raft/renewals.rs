//! Volatile writes (lease renewals) that the leader sends to the other servers' memory.
//!
//! ```text
//! renewals = term index index's term entry      the entry holds only the writes to restore
//! ```
//! Each message contains all volatile writes since the entry at `index`, so a lost one does not matter. They are not
//! written to disk; the next log entry starts with the same writes.

use bytes::Bytes;

use crate::entry::{Entry, EntryBuilder, Op, encode_op};
use crate::state::Position;
use crate::wire::{Reader, WireError, put_bytes, put_u64};
use skiff_object::Revision;

/// Larger amounts go through the log.
pub(super) const RENEWALS_BYTES_MAX: usize = 256 << 10;

pub(crate) struct Renewals {
    pub term: u64,
    /// The last entry that the leader had applied.
    pub position: Position,
    pub restores: Vec<Op>,
}

impl Renewals {
    pub fn encode(&self) -> Bytes {
        let mut entry = EntryBuilder::new(Revision::ZERO);
        self.restores.iter().for_each(|op| entry.push(&encode_op(op)));
        let mut out = Vec::new();
        [self.term, self.position.index, self.position.term].into_iter().for_each(|number| put_u64(&mut out, number));
        put_bytes(&mut out, &entry.finish());
        out.into()
    }

    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new("renewals", bytes);
        let (term, index, index_term) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let entry = Entry::decode(&bytes.slice_ref(reader.bytes()?))?;
        let position = Position { index, term: index_term };
        let is_restore = |op: &Op| matches!(op, Op::Restore(..));
        match entry.ops.iter().all(is_restore) {
            true => Ok(Self { term, position, restores: entry.ops }),
            false => Err(reader.value(entry.ops.len() as u64)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Payload;
    use skiff_object::Key;

    #[test]
    fn renewals_round_trip_and_reject_other_operations() {
        let payload = Payload { bytes: Bytes::from_static(b"{}"), revision_at: 1 };
        let restore = Op::Restore(Key::of("leases", "n", "a"), Revision(7), payload);
        let position = Position { index: 4, term: 2 };
        let sent = Renewals { term: 3, position, restores: vec![restore.clone()] };
        let read = Renewals::decode(&sent.encode()).unwrap();
        assert_eq!((read.term, read.position, read.restores), (3, position, vec![restore]));
        let wrong = Renewals { term: 3, position, restores: vec![Op::Resume] };
        assert!(Renewals::decode(&wrong.encode()).is_err());
    }
}
