//! Checkers for observed histories. They share no code with the store.
//!
//! - [`linear`]: is every key linearizable?
//! - [`order`]: do revisions increase with time, and does every list equal the state at its revision?
//! - [`watches`]: did every watcher receive each change once, in order and without gaps?
//! - [`replicas`]: do servers that applied the same entries have the same bytes?
//! - `elections`: does a lease have one holder at a time, and a revision one record?

#[cfg(test)]
pub(crate) mod elections;
pub mod history;
pub(crate) mod linear;
pub(crate) mod order;
pub(crate) mod replicas;
pub(crate) mod watches;

use history::{Changes, Fault, Item, Op, Session};

/// Runs all checkers on the observations of clients and watchers. `skip` selects keys with weaker guarantees; unless
/// `reads_rise`, servers may return older revisions than others.
pub fn judge(ops: &[Op], sessions: &[Session], skip: impl Fn(&str) -> bool, reads_rise: bool) -> Result<(), Fault> {
    let observed = sessions.iter().flat_map(|session| &session.items).filter_map(|(_, item)| match item {
        Item::Event(observed) => Some(observed),
        Item::Bookmark(_) => None,
    });
    let changes = Changes::gather(observed, ops)?;
    order::check(ops, &changes, &skip, reads_rise)?;
    linear::check(ops, &changes, &skip)?;
    watches::check(sessions, &changes, skip)
}
