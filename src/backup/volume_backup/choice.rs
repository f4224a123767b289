//! The backup that a restore takes unless it names one, from a repository and the objects that show it. Pure.
//!
//! restic lists only what it can read. So the files without an entry, and the objects without a file, compete too.

use crate::catalog::{Entry, Listing, spare_name};
use crate::inheritance::Inheritance;
use crate::record::Record;
use skiff_client::identity::{Identity, Kinship};
use skiff_object::{Meta, Timestamp};
use skiff_volume_api::newest::{Candidate, Doubt, Flaw, Rank, default_source};

/// Who has chosen which copy of the cluster goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chooser {
    /// A person has named the snapshot or works with this copy, and has thereby decided against all others.
    Person,
    /// `skiff restore` has just found a single newest snapshot, and has asked nobody.
    Command,
}

/// This is all that is known of the backups of one claim.
pub struct Evidence<'a> {
    pub listing: &'a Listing,
    /// The objects of the listing's repository. They were read first, or a new backup would seem to be missing.
    pub records: &'a [Record],
    pub identity: &'a Identity,
    pub inheritance: &'a Inheritance,
    pub chooser: Chooser,
    /// The IDs of the backups from which the cluster is known to have restored the volume.
    pub used: &'a [String],
    pub now: Timestamp,
}

impl<'a> Evidence<'a> {
    /// Returns `None` if the cluster has no backup of its own that is not being forgotten.
    pub fn default_backup(&self, claim: &Meta) -> Result<Option<&'a Entry>, Doubt> {
        let listed = self.listing.entries.iter().filter_map(|entry| self.listed(entry));
        let recorded = self.records.iter().filter_map(|record| self.only_recorded(record));
        let unknown = self.listing.unreadable().filter_map(|id| self.unknown(id));
        default_source(listed.chain(recorded).chain(unknown), claim)
    }

    fn listed(&self, entry: &'a Entry) -> Option<Candidate<&'a Entry>> {
        let record = entry.record(self.records);
        if record.is_some_and(|record| record.spec.forget) {
            return None;
        }

        let is_foreign = self.listing.is_foreign(entry, self.identity) || record.is_some_and(Record::is_foreign);
        let is_contested = self.is_contested(entry, record);
        Some(Candidate {
            name: record.map_or(entry.name.as_str(), Record::name).to_owned(),
            backup: entry.flaw().or(is_contested.then_some(Flaw::Contested)).map_or(Ok(entry), Err),
            rank: entry.rank(self.now),
            consistency: entry.consistency,
            is_foreign: is_foreign && !is_contested,
        })
    }

    /// Whether `entry` is of one of two copies that have run side by side, and either may have had the site's data.
    fn is_contested(&self, entry: &Entry, record: Option<&Record>) -> bool {
        let Self { listing, identity, .. } = *self;
        let is_in_doubt = match entry.kinship(identity) {
            None | Some(Kinship::Same) => false,
            Some(Kinship::Other) => self.may_have_been_the_site(&entry.provenance.incarnation),
            Some(Kinship::Ancestor) => {
                // A copy that has watched its original make the backup knows that it has other data itself.
                let has_watched = record.is_some_and(Record::is_foreign);
                let mut begun = self.inheritance.begun_before(entry, identity);
                listing.is_foreign(entry, identity)
                    || begun.any(|it| it != identity.incarnation() || !has_watched)
                    || self.may_have_kept_other_data(entry, record)
            }
        };
        is_in_doubt && self.is_undecided()
    }

    /// Only a backup of its own shows whose data this incarnation continues.
    fn is_undecided(&self) -> bool {
        self.listing.entries.iter().all(|entry| entry.kinship(self.identity) != Some(Kinship::Same))
    }

    /// Whether nobody has decided against the data of `stranger`, which is no ancestor.
    fn may_have_been_the_site(&self, stranger: &str) -> bool {
        // The stranger has no readable snapshot then, or the restore would have asked which copy to continue.
        self.chooser == Chooser::Command || self.was_replaced_earlier(stranger)
    }

    /// Whether a restore before the last one has replaced the objects of `stranger`. That has kept its directories.
    fn was_replaced_earlier(&self, stranger: &str) -> bool {
        let ancestors = self.identity.ancestors();
        ancestors.get(stranger).is_some_and(|end| Some(end) < ancestors.get(self.parent()))
    }

    /// Whether an earlier restore has brought only the objects of the maker of `entry` to a machine with other data.
    fn may_have_kept_other_data(&self, entry: &Entry, record: Option<&Record>) -> bool {
        let Self { listing, identity, .. } = *self;
        let maker = &entry.provenance.incarnation;
        let is_only_found = record.is_none_or(|record| record.recovered_snapshot().is_some());
        if maker == self.parent() || !is_only_found || self.used.contains(&entry.id) {
            return false;
        }

        // Every disk has the past of the first incarnation, unless a copy has run on it.
        let mut strangers = listing.entries.iter().filter(|other| other.kinship(identity) == Some(Kinship::Other));
        maker != identity.cluster() || strangers.any(|other| self.was_replaced_earlier(&other.provenance.incarnation))
    }

    fn parent(&self) -> &str {
        self.identity.restores().iter().nth_back(1).map_or(self.identity.cluster(), String::as_str)
    }

    /// A backup that has an object, but that restic does not list.
    fn only_recorded(&self, record: &Record) -> Option<Candidate<&'a Entry>> {
        let id = &record.status.snapshot_id;
        if id.is_empty() || record.spec.forget || self.listing.parents.contains_key(id) {
            return None;
        }

        // The other copy erases its own old backups, so only a damaged one can be contested.
        let has_file = self.listing.ids.contains(id);
        let maker = record.provenance.as_ref().map_or("", |provenance| provenance.incarnation.as_str());
        let is_in_doubt = self.identity.kinship(maker) == Kinship::Ancestor || self.may_have_been_the_site(maker);
        Some(Candidate {
            name: record.name().to_owned(),
            backup: Err(if has_file { Flaw::Unreadable } else { Flaw::Missing }),
            rank: record.rank(self.now),
            consistency: record.status.consistency,
            is_foreign: record.is_foreign() && !(has_file && is_in_doubt && self.is_undecided()),
        })
    }

    /// An unreadable file without an object, such as that of a backup that is newer than the cluster's snapshot.
    fn unknown(&self, id: &str) -> Option<Candidate<&'a Entry>> {
        if self.records.iter().any(|record| record.status.snapshot_id == id) {
            return None;
        }

        // It is no newer than a backup whose parent it was.
        let parent_of = |entry: &Entry| self.listing.parents.get(&entry.id).and_then(Option::as_deref);
        let children = self.listing.entries.iter().filter(|entry| parent_of(entry) == Some(id));
        let rank = children.map(|child| child.rank(self.now)).min().unwrap_or(Rank::UNKNOWN);

        let name = spare_name(id);
        Some(Candidate { name, backup: Err(Flaw::Unreadable), rank, consistency: None, is_foreign: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{hour, identity, record, snapshot_id};
    use skiff_object::tree::json;
    use skiff_restic::Snapshot;

    /// Each word is the sequence number of a backup, and letters: `d`amaged, `m`issing, `r`ewritten, with an `o`bject,
    /// with the backup before it as its `p`arent.
    fn check(backups: &str) -> String {
        let mut listing = Listing::default();
        let mut records = Vec::new();
        let mut previous = None;
        for (word, digit) in backups.split(' ').zip('1'..) {
            let id = snapshot_id(digit);
            let sequence: i64 = word[..1].parse().unwrap();
            if word.contains('o') {
                let status = json!({
                    "phase": "Completed", "snapshotId": id, "consistency": "Frozen", "provenance": {"sequence": sequence},
                });
                records.push(record(word, status));
            }

            if word.contains('d') {
                listing.ids.insert(id.clone());
            } else if !word.contains('m') {
                let tags = format!("skiff name={word} sequence={sequence} consistency=Frozen");
                listing.add_snapshot(&Snapshot {
                    id: id.clone(),
                    time: hour(1),
                    tags: tags.split(' ').map(String::from).collect(),
                    bytes: 1,
                    is_of_volume: true,
                    parent: previous.filter(|_| word.contains('p')),
                    is_rewritten: word.contains('r'),
                });
            }
            previous = Some(id);
        }

        choice(&listing, &records, "", &Inheritance::default(), Chooser::Person)
    }

    fn choice(listing: &Listing, records: &[Record], restores: &str, notes: &Inheritance, chooser: Chooser) -> String {
        let identity = &identity(restores);
        let evidence = Evidence { listing, records, identity, inheritance: notes, chooser, used: &[], now: hour(2) };
        match evidence.default_backup(&serde_json::from_str("{}").unwrap()) {
            Ok(entry) => entry.unwrap().name.clone(),
            Err(Doubt { flawed, .. }) => format!("{flawed:?}"),
        }
    }

    /// Each word is an event: `+ID` begins an incarnation, and `ID` is a backup of that incarnation.
    fn after(events: &str, chooser: Chooser) -> String {
        let mut listing = Listing::default();
        let mut inheritance = Inheritance::default();
        let mut restores = String::new();
        for (event, digit) in events.split(' ').zip('1'..) {
            if let Some(id) = event.strip_prefix('+') {
                restores = format!("{restores},{id}");
                inheritance.settle(&identity(&restores), std::iter::empty(), &listing);
            } else {
                let tags = format!("skiff name=b{digit} incarnation={event} sequence={digit} consistency=Frozen");
                listing.add(&snapshot_id(digit), hour(1), &tags.split(' ').map(String::from).collect::<Vec<_>>(), 1);
            }
        }
        choice(&listing, &[], &restores, &inheritance, chooser)
    }

    #[test]
    fn the_backup_of_an_ancestor_that_has_run_on_is_asked_about() {
        assert_eq!(after("c1 c1 +r1 +r2", Chooser::Command), "b2");
        assert_eq!(after("c1 +r1 c1 +r2", Chooser::Person), r#"[("b3", Contested)]"#);
        assert_eq!(after("c1 +r1 c1", Chooser::Person), r#"[("b3", Contested)]"#);
        assert_eq!(after("c1 +r1 c1 r1 +r2", Chooser::Command), "b4");
    }

    #[test]
    fn the_newer_backup_of_a_stranger_is_passed_over_only_after_a_person_has_chosen() {
        assert_eq!(after("c1 x +r1", Chooser::Person), "b1");
        assert_eq!(after("c1 x +r1", Chooser::Command), r#"[("b2", Contested)]"#);
        assert_eq!(after("x c1 +r1", Chooser::Command), "b2");
    }

    #[test]
    fn a_newest_backup_that_restic_does_not_list_is_named() {
        assert_eq!(check("1o 2od"), r#"[("2od", Unreadable)]"#);
        assert_eq!(check("1o 2om"), r#"[("2om", Missing)]"#);
        assert_eq!(check("1om"), r#"[("1om", Missing)]"#);
        assert_eq!(check("1o 2d"), r#"[("backup-2222222222222222", Unreadable)]"#);
    }

    #[test]
    fn damage_that_is_known_to_be_older_stops_no_restore() {
        assert_eq!(check("1od 2om 3"), "3");
        assert_eq!(check("1d 2p"), "2p");
        assert_eq!(check("1d 2"), r#"[("backup-1111111111111111", Unreadable)]"#);
    }

    #[test]
    fn a_rewritten_backup_is_never_the_default() {
        assert_eq!(check("1 2 2r"), "2");
        assert_eq!(check("1r 2"), "2");
        assert_eq!(check("1 2r"), r#"[("2r", Altered)]"#);
    }
}
