//! The backups in a repository, and how the objects have to change to show them. Pure.
//!
//! Nodes write the tags. So a tag only ever affects the backups of its own repository, and a name in that namespace.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::record::Record;
use skiff_client::identity::{Identity, Kinship};
use skiff_object::Timestamp;
use skiff_object::names::is_dns1123_subdomain;
use skiff_restic::{DRAFT_TAG, Snapshot};
use skiff_volume_api::backups::{BackupPhase, BackupStatus, Consistency, RepositoryId};
use skiff_volume_api::jobs::LINKS_TAG;
use skiff_volume_api::newest::{Flaw, Provenance, Rank};

const BACKUP_TAG: &str = "skiff";
const SCHEDULED_TAG: &str = "scheduled";

/// A snapshot that is a backup.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub id: String,
    pub time: Timestamp,
    pub bytes: u64,
    /// A valid name for its object.
    pub name: String,
    pub job: String,
    pub is_scheduled: bool,
    /// This is `None` if another program has written the snapshot.
    pub consistency: Option<Consistency>,
    pub provenance: Provenance,
}

#[derive(Debug, Default)]
pub struct Listing {
    /// Of all snapshots, also of those that somebody has made by hand.
    pub ids: BTreeSet<String>,
    pub entries: Vec<Entry>,
    pub drafts: Vec<String>,
    /// The snapshots that restic could read, each with its parent.
    pub parents: BTreeMap<String, Option<String>>,
}

pub enum Correction<'a> {
    Create {
        name: String,
        entry: &'a Entry,
    },
    Complete {
        record: &'a Record,
        entry: &'a Entry,
    },
    /// An earlier version has recovered the object, and has not told who made the backup or that it was rewritten.
    Attribute {
        record: &'a Record,
        entry: &'a Entry,
    },
    MarkGone(&'a Record),
}

impl Entry {
    pub fn status(&self, repository: &RepositoryId) -> BackupStatus {
        BackupStatus {
            phase: BackupPhase::Completed,
            message: self.flaw().map(|flaw| format!("it {flaw}")).unwrap_or_default(),
            repository: Some(repository.clone()),
            snapshot_id: self.id.clone(),
            consistency: self.consistency,
            start_time: Some(self.time),
            completion_time: Some(self.time),
            bytes: self.bytes,
            ..BackupStatus::default()
        }
    }

    pub(crate) fn flaw(&self) -> Option<Flaw> {
        self.consistency.is_none().then_some(Flaw::Altered)
    }

    pub(crate) fn rank(&self, now: Timestamp) -> Rank {
        self.provenance.rank(self.time, now)
    }

    /// `None` for a backup of a version before 0.4.
    pub(crate) fn kinship(&self, identity: &Identity) -> Option<Kinship> {
        let incarnation = &self.provenance.incarnation;
        (!incarnation.is_empty()).then(|| identity.kinship(incarnation))
    }

    pub fn record<'a>(&self, records: &'a [Record]) -> Option<&'a Record> {
        records.iter().find(|record| record.status.snapshot_id == self.id)
    }
}

impl Listing {
    pub(crate) fn add_snapshot(&mut self, snapshot: &Snapshot) {
        if snapshot.is_of_volume {
            self.add(&snapshot.id, snapshot.time, &snapshot.tags, snapshot.bytes);
        }
        self.parents.insert(snapshot.id.clone(), snapshot.parent.clone());

        // restic copies the tags to a rewritten snapshot, whatever it has cut from the files.
        if snapshot.is_rewritten
            && let Some(entry) = self.entries.iter_mut().rfind(|entry| entry.id == snapshot.id)
        {
            entry.consistency = None;
        }
    }

    pub fn add(&mut self, id: &str, time: Timestamp, tags: &[String], bytes: u64) {
        if !skiff_restic::is_id(id) {
            return;
        }
        self.ids.insert(id.to_owned());
        self.parents.insert(id.to_owned(), None);

        let has = |wanted: &str| tags.iter().any(|tag| tag == wanted);
        let value = |prefix: &str| tags.iter().find_map(|tag| tag.strip_prefix(prefix)).unwrap_or_default();
        if !has(BACKUP_TAG) {
            self.drafts.extend(has(DRAFT_TAG).then(|| id.to_owned()));
            return;
        }

        let name = value("name=");
        let bytes = bytes.saturating_sub(value(LINKS_TAG).parse().unwrap_or(0));
        self.entries.push(Entry {
            id: id.to_owned(),
            time: Timestamp::from_secs(time.as_secs()),
            // The API has signed integers.
            bytes: if i64::try_from(bytes).is_ok() { bytes } else { 0 },
            name: if is_dns1123_subdomain(name).is_empty() { name.to_owned() } else { spare_name(id) },
            job: value("id=").chars().take(100).collect(),
            is_scheduled: has(SCHEDULED_TAG),
            consistency: serde_json::from_value(value("consistency=").into()).ok(),
            provenance: Provenance {
                incarnation: value("incarnation=").chars().take(100).collect(),
                sequence: value("sequence=").parse().ok(),
            },
        });
    }

    /// The files that restic has left out of its list.
    pub(crate) fn unreadable(&self) -> impl Iterator<Item = &String> {
        self.ids.iter().filter(|id| !self.parents.contains_key(*id))
    }

    /// Whether the tags show that `entry` has the data of another copy of the cluster.
    pub(crate) fn is_foreign(&self, entry: &Entry, identity: &Identity) -> bool {
        match entry.kinship(identity) {
            None | Some(Kinship::Same) => false,
            Some(Kinship::Other) => true,
            // It has gone on running beside a copy from which this cluster descends.
            Some(Kinship::Ancestor) => {
                let generation = |entry: &Entry| {
                    identity.restores().iter().position(|restore| *restore == entry.provenance.incarnation)
                };
                let mut descendants = self.entries.iter().filter(|other| generation(other) > generation(entry));
                descendants.any(|other| other.provenance.sequence <= entry.provenance.sequence)
            }
        }
    }

    pub fn remove(&mut self, ids: &[String]) {
        self.ids.retain(|id| !ids.contains(id));
        self.entries.retain(|entry| !ids.contains(&entry.id));
        self.drafts.retain(|id| !ids.contains(id));
        self.parents.retain(|id, _| !ids.contains(id));
    }

    /// `records` are all of the repository's namespace, and older than the listing.
    pub(crate) fn corrections<'a>(&'a self, repository: &RepositoryId, records: &'a [Record]) -> Vec<Correction<'a>> {
        let mut names: HashSet<&str> = records.iter().map(Record::name).collect();
        let mut adopted: HashSet<&str> = HashSet::new();
        let mut corrections = Vec::new();

        // Otherwise a node could complete the backup of another claim.
        let is_near = |record: &&Record| match &record.status.repository {
            Some(own) => own == repository,
            None => record.spec.claim_name.starts_with(repository.claim()),
        };
        for entry in &self.entries {
            let maker = || {
                records.iter().filter(is_near).find(|record| {
                    let has_made =
                        record.recovered_snapshot() == Some(entry.id.as_str()) || entry.job.starts_with(record.uid());
                    has_made && record.status.snapshot_id.is_empty() && !adopted.contains(record.uid())
                })
            };
            let found =
                records.iter().filter(is_near).find(|record| record.status.snapshot_id == entry.id).or_else(maker);
            if let Some(record) = found {
                adopted.insert(record.uid());
                // A running job reports its result itself.
                if matches!(record.status.phase, BackupPhase::Pending | BackupPhase::Failed) {
                    corrections.push(Correction::Complete { record, entry });
                } else if record.lacks_provenance() || (record.status.consistency.is_some() && entry.flaw().is_some()) {
                    corrections.push(Correction::Attribute { record, entry });
                }
            } else {
                let name = if names.insert(&entry.name) { entry.name.clone() } else { spare_name(&entry.id) };
                corrections.push(Correction::Create { name, entry });
            }
        }

        // An empty destination may be a share that is not mounted.
        if !self.ids.is_empty() {
            let gone = records.iter().filter(|record| {
                record.is_completed()
                    && record.status.repository.as_ref() == Some(repository)
                    && !record.spec.forget
                    && !self.ids.contains(&record.status.snapshot_id)
            });
            corrections.extend(gone.map(Correction::MarkGone));
        }
        corrections
    }
}

/// The tags that the leader gives to the snapshot of `record`.
pub fn tags(record: &Record, job: &str, provenance: &Provenance) -> Vec<String> {
    let mut tags = vec![BACKUP_TAG.to_owned(), format!("name={}", record.name()), format!("id={job}")];
    tags.push(format!("incarnation={}", provenance.incarnation));
    tags.extend(provenance.sequence.map(|sequence| format!("sequence={sequence}")));
    tags.extend(record.is_scheduled().then(|| SCHEDULED_TAG.to_owned()));
    tags
}

/// The name of a backup whose tags give none.
pub fn spare_name(id: &str) -> String {
    format!("backup-{id:.16}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{completed, hour, identity, record, repository, snapshot_id};
    use skiff_object::tree::json;

    fn listing(snapshots: &[(char, &str)]) -> Listing {
        let mut listing = Listing::default();
        for (digit, tags) in snapshots {
            let tags: Vec<String> = tags.split(' ').map(String::from).collect();
            listing.add(&snapshot_id(*digit), hour(1), &tags, 5);
        }
        listing
    }

    fn corrections(snapshots: &[(char, &str)], records: &[Record]) -> Vec<String> {
        let describe = |correction: Correction<'_>| match correction {
            Correction::Create { name, .. } => format!("create {name}"),
            Correction::Complete { record, .. } => format!("complete {}", record.name()),
            Correction::Attribute { record, .. } => format!("attribute {}", record.name()),
            Correction::MarkGone(record) => format!("gone {}", record.name()),
        };
        listing(snapshots).corrections(&repository(), records).into_iter().map(describe).collect()
    }

    #[test]
    fn backups_without_an_object_come_back_under_a_valid_and_free_name() {
        let snapshots = [('1', "skiff name=a"), ('2', "skiff name=a"), ('3', "skiff name=../b"), ('4', "skiff name=c")];
        assert_eq!(
            corrections(&snapshots, &[completed("a", '1')]),
            ["create backup-2222222222222222", "create backup-3333333333333333", "create c"]
        );
    }

    #[test]
    fn drafts_and_snapshots_of_others_are_no_backups() {
        let listing = listing(&[('1', "skiff-draft"), ('2', "mine"), ('3', "skiff scheduled consistency=Frozen")]);
        assert_eq!(listing.drafts, [snapshot_id('1')]);
        assert_eq!(listing.entries.len(), 1);
        assert_eq!(listing.entries[0].consistency, Some(Consistency::Frozen));
    }

    #[test]
    fn a_job_whose_answer_was_lost_is_completed_from_its_snapshot() {
        let records = [record("a", json!({"phase": "Failed"})), record("b", json!({"phase": "Running"}))];
        let snapshots = [('1', "skiff name=a id=uid-a-9"), ('2', "skiff name=b id=uid-b-9")];
        assert_eq!(corrections(&snapshots, &records), ["complete a"]);
    }

    #[test]
    fn the_original_and_its_copy_take_each_others_later_backups_for_foreign() {
        let listing = listing(&[
            ('1', "skiff"),
            ('2', "skiff incarnation=c1 sequence=2"),
            ('3', "skiff incarnation=r1 sequence=3"),
            ('4', "skiff incarnation=c1 sequence=4"),
        ]);
        let foreign = |restores: &str| -> String {
            let entries = listing.entries.iter().filter(|entry| listing.is_foreign(entry, &identity(restores)));
            entries.map(|entry| &entry.id[..1]).collect()
        };
        assert_eq!(foreign(""), "3");
        assert_eq!(foreign("r1"), "4");
        assert_eq!(foreign("r2"), "3");
        assert_eq!(foreign("r1,r2"), "4");
    }

    #[test]
    fn a_missing_snapshot_is_marked_unless_all_are_missing() {
        let records = [completed("a", '1'), completed("b", '2')];
        assert_eq!(corrections(&[('1', "skiff name=a")], &records), ["gone b"]);
        assert!(corrections(&[], &records).is_empty());
    }
}
