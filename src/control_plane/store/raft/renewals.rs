//! Volatile writes (lease renewals) that the leader sends to the other servers' memory.
//!
//! ```text
//! renewals = term index index's term entry             the entry holds only the writes to restore
//!          | 0 index index's term entry after          only the writes above a revision
//! receipt  = 1:u8 (confirmed) | 0:u8 (elsewhere)
//! ```
//! A message contains the volatile writes since the entry at `index` whose revision is above `after`. The periodic
//! message contains all of them, so a lost one does not matter. They are not written to disk; the next log entry starts
//! with the same writes.

use bytes::Bytes;

use crate::Role;
use crate::entry::{Entry, EntryBuilder, Op, encode_op};
use crate::network::NetworkError;
use crate::state::{Position, State};
use crate::wire::{Reader, WireError, put_bytes, put_u64};
use skiff_object::Revision;

/// Larger amounts go through the log.
pub(super) const RENEWALS_BYTES_MAX: usize = 256 << 10;

pub(crate) struct Renewals {
    pub term: u64,
    /// The last entry that the leader had applied.
    pub position: Position,
    pub restores: Vec<Op>,
    /// The receiver must already have the writes up to this revision.
    pub after: Revision,
}

/// A server's answer to [`Renewals`], from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Receipt {
    /// The server is in the leader's term, takes the renewals, and would hold their leases after an election.
    Confirmed,
    /// The server is in another term or at another entry.
    Elsewhere,
    /// The server has not answered.
    Unable,
}

impl Receipt {
    pub fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Confirmed => &[1],
            Self::Elsewhere => &[0],
            Self::Unable => &[],
        })
    }

    pub fn of(answer: &Result<Bytes, NetworkError>) -> Self {
        match answer.as_deref() {
            Ok([1]) => Self::Confirmed,
            Ok([0]) => Self::Elsewhere,
            _ => Self::Unable,
        }
    }
}

impl Renewals {
    /// Whether a server with this role and state can apply the renewals.
    pub fn continues(&self, role: Role, state: &State) -> bool {
        matches!(role, Role::Follower { term, .. } if term == self.term)
            && state.position() == self.position
            && state.revision() >= self.after
    }

    pub fn encode(&self) -> Bytes {
        let mut entry = EntryBuilder::new(Revision::ZERO);
        self.restores.iter().for_each(|op| entry.push(&encode_op(op)));
        let mut out = Vec::new();
        let is_partial = self.after > Revision::ZERO;
        let term = if is_partial { 0 } else { self.term };
        [term, self.position.index, self.position.term].into_iter().for_each(|number| put_u64(&mut out, number));
        put_bytes(&mut out, &entry.finish());
        if is_partial {
            put_u64(&mut out, self.after.0);
        }
        out.into()
    }

    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new("renewals", bytes);
        let (term, index, index_term) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let entry = Entry::decode(&bytes.slice_ref(reader.bytes()?))?;
        // A leader has volatile writes only after an entry of its own term.
        let (term, after) = if term == 0 { (index_term, Revision(reader.u64()?)) } else { (term, Revision::ZERO) };
        let position = Position { index, term: index_term };
        let is_restore = |op: &Op| matches!(op, Op::Restore(..));
        match entry.ops.iter().all(is_restore) {
            true => Ok(Self { term, position, restores: entry.ops, after }),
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
        for (after, first_byte) in [(Revision::ZERO, 2), (Revision(5), 0)] {
            let sent = Renewals { term: 2, position, restores: vec![restore.clone()], after }.encode();
            let read = Renewals::decode(&sent).unwrap();
            assert_eq!(
                (read.term, read.position, read.restores, read.after),
                (2, position, vec![restore.clone()], after)
            );
            assert_eq!(sent[0], first_byte);
        }

        let wrong = Renewals { term: 3, position, restores: vec![Op::Resume], after: Revision::ZERO };
        assert!(Renewals::decode(&wrong.encode()).is_err());
    }
}
