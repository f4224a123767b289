//! The backup that a restore takes unless it names one, from a repository and the objects that show it. Pure.
//!
//! restic lists only what it can read. So the files without an entry, and the objects without a file, compete too.

use crate::catalog::{Entry, Listing, spare_name};
use crate::record::Record;
use skiff_client::identity::{Identity, Kinship};
use skiff_object::{Meta, Timestamp};
use skiff_volume_api::newest::{Candidate, Doubt, Flaw, Rank, default_source};

/// What is known of the backups of one claim.
pub struct Evidence<'a> {
    pub listing: &'a Listing,
    /// The objects of the listing's repository. They were read first, or a new backup would seem to be missing.
    pub records: &'a [Record],
    pub identity: &'a Identity,
    pub now: Timestamp,
}

impl<'a> Evidence<'a> {
    /// `None` if the cluster has no backup of its own that is not being forgotten.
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

        // Two ancestors have run side by side. Only a backup of its own shows which of the two this cluster continues.
        let is_foreign = self.listing.is_foreign(entry, self.identity);
        let is_of = |entry: &Entry, kinship| entry.kinship(self.identity) == Some(kinship);
        let is_contested = is_foreign
            && is_of(entry, Kinship::Ancestor)
            && !self.listing.entries.iter().any(|other| is_of(other, Kinship::Same));

        Some(Candidate {
            name: record.map_or(entry.name.as_str(), Record::name).to_owned(),
            backup: entry.flaw().or(is_contested.then_some(Flaw::Contested)).map_or(Ok(entry), Err),
            rank: entry.rank(self.now),
            consistency: entry.consistency,
            is_foreign: (is_foreign || record.is_some_and(Record::is_foreign)) && !is_contested,
        })
    }

    /// A backup that has an object, but that restic does not list.
    fn only_recorded(&self, record: &Record) -> Option<Candidate<&'a Entry>> {
        let id = &record.status.snapshot_id;
        if id.is_empty() || record.spec.forget || self.listing.parents.contains_key(id) {
            return None;
        }
        Some(Candidate {
            name: record.name().to_owned(),
            backup: Err(if self.listing.ids.contains(id) { Flaw::Unreadable } else { Flaw::Missing }),
            rank: record.rank(self.now),
            consistency: record.status.consistency,
            is_foreign: record.is_foreign(),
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

        let evidence = Evidence { listing: &listing, records: &records, identity: &identity(""), now: hour(2) };
        match evidence.default_backup(&serde_json::from_str("{}").unwrap()) {
            Ok(entry) => entry.unwrap().name.clone(),
            Err(Doubt { flawed, .. }) => format!("{flawed:?}"),
        }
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
