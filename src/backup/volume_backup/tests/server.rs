//! A server and its destination without IO. It calls the production code in the order in which a real server does.

use std::rc::Rc;

use super::judge::{Author, Version};
use crate::catalog::{Entry, Listing};
use crate::choice::{Chooser, Evidence};
use crate::inheritance::Inheritance;
use crate::record::{RECOVERED, Record};
use crate::retention;
use crate::testing::object;
use skiff_backup::journal::{Distance, Journal};
use skiff_backup::lineage::{Header, Lineage, Saved};
use skiff_backup::repositories::Retention;
use skiff_backup::retention::Rule;
use skiff_backup::selection::{self, Candidate};
use skiff_backup::survey::{Observer, Order, Survey};
use skiff_backup::{Ledger, Place};
use skiff_client::identity::Identity;
use skiff_object::tree::json;
use skiff_object::{Meta, ObjectRef, Revision, Timestamp};
use skiff_volume_api::backups::{BackupPhase, BackupSpec, BackupStatus, Consistency, VOLUME_BACKUP};
use skiff_volume_api::newest::{FOREIGN, Provenance};

const RESTORE_JUMP: u64 = 1_000_000_000;

thread_local! {
    /// Most records differ only outside of their object, and parsing one would take most of the time.
    static OWN: ObjectRef = object(VOLUME_BACKUP.key("shop", "own"), json!({}));
    static FOUND: ObjectRef =
        object(VOLUME_BACKUP.key("shop", "found"), json!({"metadata": {"annotations": {RECOVERED: "id"}}}));
    static CLAIM: Meta = serde_json::from_str("{}").unwrap();
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    Present,
    /// As in version 0.4.0, a server does not look at its destination, and the highest revision wins.
    RevisionAlone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Schedule,
    Request,
    VolumeChange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    Start,
    End,
}

/// The content of a store.
#[derive(Clone)]
pub struct State {
    pub identity: Rc<Identity>,
    pub revision: u64,
    pub records: Rc<Vec<Record>>,
    pub inheritance: Inheritance,
    /// The IDs of the backups that the objects of restores name.
    pub used: Vec<String>,
    pub version: Version,
}

/// An image of a server's disk has all of this.
#[derive(Clone)]
pub struct Disk {
    pub state: State,
    pub member: u64,
    pub node: &'static str,
    pub ledger: Ledger,
    pub journal: Journal,
    /// Only the judge reads this number of the last backup of the data in the volume.
    pub last_backup: Option<u64>,
}

pub struct SnapshotFile {
    pub saved: Saved,
    pub state: State,
    pub reason: Reason,
    pub damage: Option<Damage>,
    /// Only the judge reads this and `author`. Files are numbered in the order in which they were written.
    pub number: u64,
    pub author: Author,
}

/// Only the judge knows these facts about a backup.
#[derive(Clone, Debug)]
pub struct BackupFile {
    pub id: String,
    pub number: u64,
    pub author: Author,
    pub incarnation: String,
    pub version: Version,
}

pub struct Destination {
    pub rules: Rules,
    pub keep: usize,
    pub retention: Retention,
    pub snapshots: Vec<SnapshotFile>,
    pub listing: Listing,
    /// This list includes the backups that are gone.
    pub backups: Vec<BackupFile>,
    /// Stands for the random numbers of production.
    pub counter: u64,
}

/// A running server during one event.
pub struct Server<'a> {
    pub disk: &'a mut Disk,
    pub destination: &'a mut Destination,
    pub author: Author,
    pub now: Timestamp,
    /// The value of the counter when the process started.
    pub started: u64,
}

impl Reason {
    fn prefix(self) -> &'static str {
        match self {
            Self::Schedule => "scheduled",
            Self::Request => "on-demand",
            Self::VolumeChange => "volume-change",
        }
    }
}

impl State {
    pub(crate) fn lineage(&self) -> Lineage {
        Lineage::at(&self.identity, Revision(self.revision))
    }

    /// The leader does this soon after each incarnation has begun.
    pub fn settle(&mut self, listing: &Listing) {
        self.inheritance.settle(&self.identity, self.records.iter(), listing);
    }

    fn ended(&self) -> Identity {
        Identity::clone(&self.identity).ended_at(Revision(self.revision))
    }
}

impl Disk {
    pub fn new(state: State, member: u64) -> Self {
        let ledger = Ledger::default().continued_by(&state.lineage());
        Self { state, member, node: "a", ledger, journal: Journal::default(), last_backup: None }
    }

    /// `skiff snapshot restore` into this disk.
    pub fn restore(&mut self, given: &State, id: u64) {
        let mut identity = given.ended();
        identity.inherit(self.state.ended());

        self.state = State { revision: given.revision.max(self.state.revision) + RESTORE_JUMP, ..given.clone() };
        self.member = id;
        self.begin_incarnation(&identity, id);
        self.journal = self.journal.restarted(self.state.lineage());
    }

    pub fn reset(&mut self, id: u64) {
        let own = self.state.clone();
        self.restore(&own, id);
    }

    fn begin_incarnation(&mut self, ended: &Identity, id: u64) {
        let record = object(Identity::record_key(), ended.record_of_next(&format!("r{id}"), Timestamp::UNIX_EPOCH));
        self.state.identity = Rc::new(Identity::read(record.meta()));
        self.ledger = std::mem::take(&mut self.ledger).continued_by(&self.state.lineage());
    }

    fn observe<T>(&self, conclude: impl FnOnce(Observer<'_>) -> T) -> T {
        let Self { member, ledger, journal, .. } = self;
        conclude(Observer {
            id: *member,
            others: &[],
            lineage: &self.state.lineage(),
            ledger,
            journal,
            distance: Distance::Away,
        })
    }
}

impl Destination {
    pub(crate) fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// The snapshot that `skiff restore` takes, or `None` if it asks.
    pub(crate) fn choose_snapshot(&self) -> Option<&SnapshotFile> {
        let candidate = |file: &SnapshotFile| match file.damage {
            Some(Damage::Start) => Candidate::Unreadable { name: file.saved.name.clone(), why: String::new() },
            _ => Candidate::Unlocked(file.saved.clone()),
        };
        let chosen = match self.rules {
            Rules::Present => {
                &self.snapshots[selection::choose(&self.snapshots.iter().map(candidate).collect::<Vec<_>>()).ok()?]
            }
            Rules::RevisionAlone => self.snapshots.iter().max_by_key(|file| file.state.revision)?,
        };
        chosen.damage.is_none().then_some(chosen)
    }

    /// The backup that a restore takes in a cluster with `state`, or `None` if it asks.
    pub(crate) fn choose_backup(&self, state: &State, chooser: Chooser, now: Timestamp) -> Option<&BackupFile> {
        let State { identity, records, inheritance, used, .. } = state;
        let evidence = Evidence { listing: &self.listing, records, identity, inheritance, chooser, used, now };
        let entry = CLAIM.with(|claim| evidence.default_backup(claim)).ok()??;
        Some(self.backup(&entry.id))
    }

    pub fn backup(&self, id: &str) -> &BackupFile {
        self.backups.iter().find(|backup| backup.id == id).unwrap()
    }

    fn survey(&self, cluster: &str) -> Survey {
        let read = |file: &SnapshotFile| {
            let header = Header { lineage: Some(file.saved.lineage.clone()), stamp: file.saved.stamp.clone() };
            (file.saved.name.clone(), (file.damage != Some(Damage::Start)).then_some(header))
        };
        Survey::of(cluster, self.snapshots.iter().map(read))
    }

    fn delete(&mut self, names: &[String]) {
        self.snapshots.retain(|file| !names.contains(&file.saved.name));
    }
}

impl Server<'_> {
    /// Mirrors `Backup::look`.
    pub(crate) fn look(&mut self) -> Survey {
        if self.destination.rules == Rules::RevisionAlone {
            return Survey::default();
        }

        let survey = self.destination.survey(self.disk.state.identity.cluster());
        if let Some(shared) = self.disk.observe(|server| survey.split_at(server)) {
            let ended = Identity::clone(&self.disk.state.identity).ended_at(shared);
            self.disk.begin_incarnation(&ended, self.destination.next_number());
            self.disk.state.revision += 1;
        }
        survey.witness(&self.disk.state.lineage(), self.disk.member, &mut self.disk.journal);
        survey
    }

    /// Mirrors `Backup::take_into`, with the retention that follows it.
    pub(crate) fn save(&mut self, reason: Reason) {
        let survey = self.look();
        let Self { disk, destination, author, now, .. } = self;

        let number = destination.next_number();
        let tag = format!("t{number}");
        let order = Order {
            prefix: reason.prefix(),
            node: disk.node,
            tag: &tag,
            is_compressed: true,
            is_scheduled: reason != Reason::Request,
            server: disk.member,
            now: *now,
        };
        let stamp = survey.enter(&order, &mut disk.ledger, &mut disk.journal);
        let name = stamp.file.clone();
        disk.journal.count_delivery(disk.state.identity.incarnation(), &stamp, Some(Distance::Away), *now);

        let stamp = (destination.rules == Rules::Present).then_some(stamp);
        let saved = Saved { name, lineage: disk.state.lineage(), stamp };
        let state = disk.state.clone();
        destination.snapshots.push(SnapshotFile { saved, state, reason, damage: None, number, author: *author });

        let keep = match reason {
            Reason::Schedule => destination.keep,
            Reason::VolumeChange => 1,
            Reason::Request => return,
        };
        let rule = Rule { prefix: reason.prefix(), keep, keep_bytes: u64::MAX };
        let there = destination.snapshots.iter().map(|file| (file.saved.name.clone(), 0)).collect();
        destination.delete(&skiff_backup::retention::expired(&disk.ledger, rule, Place::Destination, there));

        if reason == Reason::Schedule {
            let survey = destination.survey(disk.state.identity.cluster());
            destination.delete(&disk.observe(|server| survey.orphans(server, Place::Destination)));
        }
    }

    /// Mirrors the runner and the maintenance of the leader. `node_time` is by the clock of the volume's node.
    pub fn back_up(&mut self, node_time: Timestamp) {
        let survey = self.look();
        if self.destination.rules == Rules::Present && !survey.records(&self.disk.state.lineage()) {
            self.save(Reason::VolumeChange);
        }
        self.disk.state.settle(&self.destination.listing);

        let number = self.destination.next_number();
        let State { identity, records, version, .. } = &mut self.disk.state;
        let listing = &mut self.destination.listing;
        let earlier = listing.entries.iter().map(|entry| entry.rank(self.now));
        let entry = Entry {
            id: number.to_string(),
            time: node_time,
            bytes: 1,
            name: String::new(),
            job: String::new(),
            is_scheduled: true,
            consistency: Some(Consistency::Frozen),
            provenance: Provenance::next(identity.incarnation(), earlier, self.now),
        };

        let own = records.iter().filter(|record| !record.is_foreign());
        let parent = own.max_by_key(|record| record.rank(self.now)).map(|record| record.status.snapshot_id.clone());
        Rc::make_mut(records).push(record_of(&entry, OWN.with(ObjectRef::clone), self.now));
        let id = entry.id.clone();
        listing.ids.insert(id.clone());
        listing.parents.insert(id.clone(), parent);
        listing.entries.push(entry);

        let incarnation = identity.incarnation().to_owned();
        self.destination.backups.push(BackupFile { id, number, author: self.author, incarnation, version: *version });
        self.disk.last_backup = Some(number);
        self.update_records();
        self.apply_retention();
    }

    /// Mirrors `Maintenance::update_objects`.
    pub(crate) fn update_records(&mut self) {
        let State { identity, records, .. } = &mut self.disk.state;
        let listing = &self.destination.listing;
        let records = Rc::make_mut(records);
        records.retain(|record| listing.ids.contains(&record.status.snapshot_id));

        for entry in &listing.entries {
            if entry.record(records).is_some() {
                continue;
            }
            let has_appeared = self.destination.backup(&entry.id).number > self.started;
            let found = if has_appeared || listing.is_foreign(entry, identity) {
                let metadata = json!({"creationTimestamp": self.now, "labels": {FOREIGN: "true"}, "annotations": {RECOVERED: "id"}});
                object(VOLUME_BACKUP.key("shop", "foreign"), json!({"metadata": metadata}))
            } else {
                FOUND.with(ObjectRef::clone)
            };
            records.push(record_of(entry, found, entry.time));
        }
    }

    fn apply_retention(&mut self) {
        let State { identity, records, .. } = &mut self.disk.state;
        if retention::is_shared(records, self.now) {
            return;
        }

        let candidates = retention::candidates(&self.destination.listing, records, identity);
        let expired = retention::expired(candidates, &self.destination.retention, self.now);
        self.destination.listing.remove(&expired);
        Rc::make_mut(records).retain(|record| !expired.contains(&record.status.snapshot_id));
    }
}

fn record_of(entry: &Entry, object: ObjectRef, end: Timestamp) -> Record {
    let status = BackupStatus {
        phase: BackupPhase::Completed,
        snapshot_id: entry.id.clone(),
        consistency: entry.consistency,
        start_time: Some(entry.time),
        completion_time: Some(end),
        ..BackupStatus::default()
    };
    Record { object, spec: BackupSpec::default(), status, provenance: Some(entry.provenance.clone()) }
}
