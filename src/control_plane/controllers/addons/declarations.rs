//! What the files of all servers declare, and what follows for one object. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::Role;
use super::object_id::ObjectId;
use super::record::{Outcome, Record};

/// An index of the records of all servers that are members, whether they are running or not.
pub(super) struct Declarations<'a> {
    declared: BTreeMap<&'a ObjectId, Vec<&'a Record>>,
    removed: BTreeSet<&'a ObjectId>,
    held: BTreeMap<&'a ObjectId, &'a Record>,
    /// A file that has never been read, and so may declare anything.
    unread: Option<&'a Record>,
}

/// What to do with a declared object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Apply,
    /// Apply, although a server is about to delete it. That server may not see this declaration in time, so the object
    /// is applied once more when the action changes.
    Rescue,
    /// Create it only if it is missing: the file at this location declares it differently.
    Conflict(String),
    /// Create it only if it is missing: the leader's version of a packaged object counts, as it runs the controllers.
    LeaveToLeader,
}

/// Whether a removed object is still wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// The file at this location declares it.
    Declared(String),
    /// The file at this location is faulty, and may be meant to declare it.
    Held(String),
    Unclaimed,
}

impl<'a> Declarations<'a> {
    pub fn new(records: impl Iterator<Item = &'a Record>) -> Self {
        let mut index =
            Self { declared: BTreeMap::new(), removed: BTreeSet::new(), held: BTreeMap::new(), unread: None };
        for record in records {
            for id in record.objects.keys() {
                index.declared.entry(id).or_default().push(record);
            }
            index.removed.extend(&record.removed);
            index.held.extend(record.held.iter().map(|id| (id, record)));
            if record.outcome == Outcome::Failed && record.checksum.is_empty() {
                index.unread = Some(record);
            }
        }
        index
    }

    /// The action for an object that `own` declares.
    pub fn action(&self, own: &Record, id: &ObjectId, role: Role) -> Action {
        let declaring = self.declared.get(id).into_iter().flatten();
        let differing: Vec<&&Record> =
            declaring.filter(|other| other.outcome != Outcome::Skipped && !agree(own, other, id)).collect();

        // Packaged manifests differ during every rolling upgrade, which is no conflict.
        match differing.iter().find(|other| !(own.is_packaged && other.is_packaged)) {
            Some(other) => Action::Conflict(other.location()),
            None if !differing.is_empty() && role == Role::Follower => Action::LeaveToLeader,
            None if self.is_removed(id) => Action::Rescue,
            None => Action::Apply,
        }
    }

    /// Whether a file that exists declares the object differently from `own`.
    pub fn is_contested(&self, own: &Record, id: &ObjectId) -> bool {
        let mut declaring = self.declared.get(id).into_iter().flatten();
        declaring.any(|other| !matches!(other.outcome, Outcome::Skipped | Outcome::Removed) && !agree(own, other, id))
    }

    pub fn claim(&self, id: &ObjectId) -> Claim {
        if let Some(record) = self.declared.get(id).and_then(|records| records.first()) {
            return Claim::Declared(record.location());
        }
        match self.held.get(id).copied().or(self.unread) {
            Some(record) => Claim::Held(record.location()),
            None => Claim::Unclaimed,
        }
    }

    pub fn is_declared(&self, id: &ObjectId) -> bool {
        self.declared.contains_key(id)
    }

    pub fn is_removed(&self, id: &ObjectId) -> bool {
        self.removed.contains(id)
    }

    pub fn declared(&self) -> impl Iterator<Item = &ObjectId> {
        self.declared.keys().copied()
    }

    pub fn removed(&self) -> impl Iterator<Item = &ObjectId> {
        self.removed.iter().copied()
    }
}

/// Without a digest, only equal files are known to agree.
fn agree(one: &Record, other: &Record, id: &ObjectId) -> bool {
    one.objects.get(id) == other.objects.get(id) || one.checksum == other.checksum
}
