//! What the objects of one namespace may cost, in every node and in the controller.
//!
//! The limits are for namespaces, because objects are cheap to repeat, and are checked before the work is done. They
//! apply in the translation and not in the API: stored objects need them too, and other controllers may serve more.

use std::collections::HashMap;

use super::Problem;
use crate::rule::Source;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Limit {
    /// Entries of the routing table.
    Routes,
    /// Entries that close the hosts of objects which exceed [`Limit::Routes`].
    ClosedHosts,
    /// Of different combinations of CA certificates.
    AuthorityBytes,
    /// Of different regular expressions.
    Instructions,
}

/// What each namespace has used in one translation. The oldest objects come first.
#[derive(Default)]
pub struct Usage(HashMap<(String, Limit), usize>);

impl Limit {
    /// The maximum, and its unit.
    fn maximum(self) -> (usize, &'static str) {
        match self {
            Self::Routes => (20_000, "routes"),
            Self::ClosedHosts => (20_000, "closed hosts"),
            Self::AuthorityBytes => (16 << 20, "bytes of CA certificates"),
            Self::Instructions => (250_000, "instructions in regular expressions"),
        }
    }
}

impl Usage {
    /// Counts `amount` for the namespace of `source`, unless that exceeds the limit.
    pub fn reserve(&mut self, source: &Source, limit: Limit, amount: usize) -> Result<(), Problem> {
        let (maximum, unit) = limit.maximum();
        let used = self.0.entry((source.namespace().to_owned(), limit)).or_default();
        if amount > maximum.saturating_sub(*used) {
            return Err(Problem("LimitExceeded", format!("the objects of a namespace can have {maximum} {unit}")));
        }
        *used += amount;
        Ok(())
    }

    /// Counts work that is already done.
    pub fn add(&mut self, source: &Source, limit: Limit, amount: usize) {
        *self.0.entry((source.namespace().to_owned(), limit)).or_default() += amount;
    }
}
