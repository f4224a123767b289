//! What the cluster stores of its settings, and the rule by which files, commands and restores change it. Pure.
//!
//! The latest change wins. A server's file counts as a change when the server first starts with it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::values::{Definition, Values, fingerprint, group};
use skiff_object::Timestamp;

/// An entry remembers this many former values.
const FORMER_MAX: usize = 16;
/// These settings say where snapshots and backups are.
pub const PLACE: [&str; 5] = ["volume-backups", "s3", "s3-endpoint", "s3-bucket", "s3-folder"];

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub entries: BTreeMap<String, Entry>,
    /// Maps each server and the name of each setting in its flags, variables and files to the value's fingerprint.
    files: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// The list is empty after a reset.
    pub values: Vec<String>,
    pub origin: Origin,
    pub time: Timestamp,
    /// The number of changes that the entry has had.
    serial: u64,
    /// The fingerprints of its former values, by which an outdated file is known.
    former: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Origin {
    /// The value has come from a server's flags, variables or files.
    Files,
    /// This user has run `skiff config`.
    User(String),
    /// `skiff restore` has taken the value from its flags. The snapshot had `replaced`, or nothing if that is empty.
    Restore { replaced: Vec<String> },
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Change {
    Command { user: String, values: Values },
    Start(Start),
}

/// What a server has found at its start.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Start {
    pub server: String,
    /// The destination from which `skiff restore` has just restored it.
    pub restored: Values,
    pub given: Values,
    /// What it was given at its last start. This is `None` if the server is new, or new to this release.
    pub before: Option<Values>,
}

/// The state of each group of settings in which a server goes on with its own values.
pub type Kept = BTreeMap<String, u64>;

impl Record {
    pub fn values(&self) -> Values {
        let set = self.entries.iter().filter(|(_, entry)| !entry.values.is_empty());
        Values(set.map(|(name, entry)| (name.clone(), entry.values.clone())).collect())
    }

    /// Returns the record after `change`, in a cluster whose servers are `members`.
    pub fn after(&self, change: &Change, members: &[String], now: Timestamp) -> Self {
        let mut next = self.clone();
        match change {
            Change::Command { user, values } => {
                for (name, values) in &values.0 {
                    next.put(name, values, Origin::User(user.clone()), now);
                }
            }
            Change::Start(start) => {
                next.note_files(start, members);
                next.restore(&start.restored, now);
                let taken = next.take(start, now);
                next.release(start, &taken, now);
            }
        }
        next
    }

    /// Lists the servers whose flags, variables or files have the present value of `name`.
    pub fn holders(&self, name: &str) -> Vec<&str> {
        let wanted = fingerprint(&self.stored(name));
        let holders = self.files.iter().filter(|(_, given)| given.get(name) == Some(&wanted));
        holders.map(|(server, _)| server.as_str()).collect()
    }

    /// Names the values in `given` that the cluster does not use.
    pub fn overrides(&self, given: &Values) -> Vec<String> {
        let differing = given.0.iter().filter(|(name, values)| !self.uses(name, values));
        differing.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the groups in which a server that is new to this release would lose the values that it has worked with.
    pub fn to_keep(&self, given: &Values) -> Kept {
        self.overrides(given).iter().map(|name| (group(name).to_owned(), self.serial_of(group(name)))).collect()
    }

    /// Returns those of `given` with which a server goes on, because nobody has changed their group since its upgrade.
    pub fn still_kept(&self, given: &Values, kept: &Kept) -> Values {
        given.filtered(|name| kept.get(group(name)) == Some(&self.serial_of(group(name))))
    }

    fn serial_of(&self, wanted: &str) -> u64 {
        self.in_group(wanted).map(|entry| entry.serial).sum()
    }

    fn in_group(&self, wanted: &str) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |(name, _)| group(name) == wanted).map(|(_, entry)| entry)
    }

    fn stored(&self, name: &str) -> &[String] {
        self.entries.get(name).map_or(&[], |entry| &entry.values)
    }

    fn uses(&self, name: &str, values: &[String]) -> bool {
        Definition::are_same(name, self.stored(name), values)
    }

    fn put(&mut self, name: &str, values: &[String], origin: Origin, time: Timestamp) {
        let old = self.entries.remove(name);
        let serial = old.as_ref().map_or(0, |old| old.serial) + 1;
        let mut former = old.map_or_else(Vec::new, |old| [old.former, vec![fingerprint(&old.values)]].concat());
        former.retain(|other| *other != fingerprint(&values));
        former.drain(..former.len().saturating_sub(FORMER_MAX));
        self.entries.insert(name.to_owned(), Entry { values: values.to_vec(), origin, time, serial, former });
    }

    fn note_files(&mut self, start: &Start, members: &[String]) {
        self.files.retain(|server, _| *server != start.server && members.contains(server));
        if !start.given.0.is_empty() {
            let given = start.given.0.iter().map(|(name, values)| (name.clone(), fingerprint(values)));
            self.files.insert(start.server.clone(), given.collect());
        }
    }

    fn restore(&mut self, restored: &Values, now: Timestamp) {
        for (name, values) in &restored.0 {
            if !self.uses(name, values) {
                self.put(name, values, Origin::Restore { replaced: self.stored(name).to_vec() }, now);
            }
        }
    }

    /// Takes the values of a server that count as changes, and returns their groups.
    fn take<'a>(&mut self, start: &'a Start, now: Timestamp) -> BTreeSet<&'a str> {
        // The first value of a group must not make the group look occupied to the second.
        let found = self.clone();
        let mut taken = BTreeSet::new();
        for (name, values) in &start.given.0 {
            if self.stored(name) != values && found.yields(name, start) {
                self.put(name, values, Origin::Files, now);
                taken.insert(group(name));
            } else if let Some(entry) = self.entries.get_mut(name).filter(|entry| entry.values == *values)
                && let Origin::Restore { .. } = entry.origin
            {
                entry.origin = Origin::Files;
            }
        }
        taken
    }

    /// Whether the server's value of `name` replaces that of the cluster.
    fn yields(&self, name: &str, start: &Start) -> bool {
        let entry = self.entries.get(name);
        let given = start.given.get(name);
        let is_former = entry.is_some_and(|entry| entry.former.contains(&fingerprint(&given)));
        let is_decided = |entry: &Entry| !entry.values.is_empty() || matches!(entry.origin, Origin::User(_));

        let is_of_restore = |entry: &Entry| matches!(entry.origin, Origin::Restore { .. });
        let names_other_place = self.overrides(&start.given).iter().any(|name| PLACE.contains(&name.as_str()));

        match start.before.as_ref().map(|before| before.get(name)) {
            // The flags of a restore may only say where a copy was. For the same place, they have the newer credentials.
            _ if names_other_place && self.in_group(group(name)).any(is_of_restore) => true,
            // An edit that other servers got long ago may arrive here after a later change.
            Some(before) if before != given => {
                let has_moved_on =
                    entry.is_some_and(|entry| is_decided(entry) && (before.is_empty() || entry.values != before));
                !(has_moved_on && is_former)
            }
            Some(_) | None => !is_former && !self.in_group(group(name)).any(is_decided),
        }
    }

    /// Resets what the last server has removed. With an edit in the same group, one server is enough.
    fn release(&mut self, start: &Start, taken: &BTreeSet<&str>, now: Timestamp) {
        let before = start.before.iter().flat_map(|before| &before.0);
        for (name, values) in before.filter(|(name, _)| start.given.get(name).is_empty()) {
            let was_used = self.entries.get(name).is_some_and(|it| it.origin == Origin::Files && it.values == *values);
            if was_used && (taken.contains(group(name)) || self.holders(name).is_empty()) {
                self.put(name, &[], Origin::Files, now);
            }
        }
    }
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
