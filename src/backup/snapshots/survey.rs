//! What a server concludes from the snapshots at its destination. Pure.
//!
//! Within one incarnation, each snapshot must contain all earlier ones. A server whose disk was put back from an image,
//! or cloned, would break that rule. So it looks first, and begins a new incarnation if the destination is ahead.

use std::cmp::Reverse;

use crate::journal::{Distance, Ending, Journal};
use crate::ledger::{Ledger, Place};
use crate::lineage::{Header, Lineage, Saved, Stamp};
use crate::name::Name;
use skiff_object::{Revision, Timestamp};

/// The snapshots of one cluster in one place.
#[derive(Debug, Default)]
pub struct Survey {
    snapshots: Vec<Saved>,
    /// The highest sequence number among them, and among the files that may be of any cluster.
    sequence: i64,
    /// A file that may be a snapshot of this cluster has told no lineage.
    has_unknown: bool,
}

/// A server, with all that it knows without the destination.
#[derive(Clone, Copy)]
pub struct Observer<'a> {
    pub id: u64,
    /// The member IDs of the other servers.
    pub others: &'a [u64],
    /// This is the lineage of a state that is at least as new as the survey.
    pub lineage: &'a Lineage,
    pub ledger: &'a Ledger,
    pub journal: &'a Journal,
    pub distance: Distance,
}

/// A snapshot that is about to be saved.
pub struct Order<'a> {
    pub prefix: &'a str,
    pub node: &'a str,
    /// Random digits for the name.
    pub tag: &'a str,
    pub is_compressed: bool,
    pub is_scheduled: bool,
    pub server: u64,
    pub now: Timestamp,
}

impl Survey {
    /// A file without a header is damaged, or was not read.
    pub fn of(cluster: &str, files: impl IntoIterator<Item = (String, Option<Header>)>) -> Self {
        let mut survey = Self::default();
        for (name, header) in files {
            let sequence = match header {
                Some(Header { lineage: Some(lineage), .. }) if lineage.cluster != cluster => None,
                Some(Header { lineage: Some(lineage), stamp }) => {
                    let saved = Saved { name, lineage, stamp };
                    let sequence = saved.sequence();
                    survey.snapshots.push(saved);
                    sequence
                }
                _ => {
                    survey.has_unknown = true;
                    Name::sequence_of(&name)
                }
            };
            survey.sequence = survey.sequence.max(sequence.unwrap_or(0));
        }
        survey.snapshots.sort_by_cached_key(|saved| Reverse(saved.sequence()));
        survey
    }

    /// Returns the lowest revision that a restore could bring back, if all snapshots have told theirs.
    pub fn earliest_revision(&self) -> Option<Revision> {
        self.snapshots.iter().map(|saved| saved.lineage.revision).min().filter(|_| !self.has_unknown)
    }

    /// If the destination is ahead of the server, returns the last revision that the two are known to share.
    pub fn split_at(&self, server: Observer<'_>) -> Option<Revision> {
        let own = server.lineage;
        let kin = self.snapshots.iter().filter(|saved| saved.lineage.incarnation == own.incarnation);
        let (unknown, known): (Vec<&Saved>, Vec<&Saved>) = kin.partition(|saved| server.lacks(saved));

        let first_unknown = unknown.iter().map(|saved| saved.lineage.revision).min();
        let revisions = known.iter().map(|saved| saved.lineage.revision);
        let shared = revisions.filter(|revision| first_unknown.is_none_or(|unknown| *revision <= unknown)).max();

        // A restore or a reset has ended this incarnation at a revision that this disk has yet to reach.
        let mut ends = self.snapshots.iter().filter_map(|saved| saved.lineage.ancestors.get(&own.incarnation));
        let has_ended_later = ends.any(|end| *end >= own.revision && Some(*end) != shared);
        (first_unknown.is_some() || has_ended_later).then(|| shared.unwrap_or_default())
    }

    /// Notes what the incarnation of `own` has found at its beginning. `server` is the member ID.
    pub fn witness(&self, own: &Lineage, server: u64, journal: &mut Journal) {
        journal.surveyor = Some((own.incarnation.clone(), server));
        journal.began.take_if(|(incarnation, _)| *incarnation != own.incarnation);
        // An empty place may not be the destination yet.
        if journal.began.is_none() && self.sequence > 0 {
            // A snapshot that this disk has forgotten counts as one that was saved beside this incarnation.
            journal.endings.retain(|ending| self.first_forgotten(ending, own).is_some());
            let forgotten = journal.endings.iter().filter_map(|ending| self.first_forgotten(ending, own)).min();
            let began = forgotten.map_or(self.sequence.max(journal.sequence), |first| first - 1);
            journal.began = Some((own.incarnation.clone(), began));
        }
    }

    /// Returns the first sequence number that an older image of the disk did not know when a restore or a reset ended
    /// its incarnation. The revisions of that image may have caught up, so they do not show the loss.
    fn first_forgotten(&self, ending: &Ending, own: &Lineage) -> Option<i64> {
        let is_later = |stamp: &Stamp| stamp.server == ending.server && stamp.sequence > ending.sequence;
        let kin = self.snapshots.iter().filter(|saved| saved.lineage.incarnation == ending.incarnation);
        let forgotten: Vec<&Saved> = kin.filter(|saved| saved.own_stamp().is_some_and(is_later)).collect();

        // The restore may have brought back the last of these very snapshots.
        let last = forgotten.first()?;
        let is_restored = own.ancestors.values().max() == Some(&last.lineage.revision);
        forgotten.last()?.sequence().filter(|_| !is_restored)
    }

    /// The snapshots with changes that the server's state does not have, the newest first.
    pub fn diverged(&self, server: Observer<'_>) -> Vec<&Saved> {
        let is_diverged = |saved: &&Saved| !server.lineage.continues(&saved.lineage) || server.lacks(saved);
        self.snapshots.iter().filter(is_diverged).collect()
    }

    /// Whether a restore would know of `own` as the incarnation that was last at work.
    ///
    /// Otherwise it would take the backups that `own` makes for those of a stranger, or go on with another copy.
    pub fn records(&self, own: &Lineage) -> bool {
        self.snapshots.first().is_some_and(|last| last.lineage.incarnation == own.incarnation)
    }

    pub fn is_empty(&self) -> bool {
        self.snapshots.is_empty()
    }

    /// The scheduled snapshots that nobody else will delete: of ancestors, of other copies and of servers that have left.
    ///
    /// They expire when their authors have long been quiet. The last one of a diverged copy has changes that no other
    /// snapshot has, so only a person deletes it.
    pub fn orphans(&self, server: Observer<'_>, place: Place) -> Vec<String> {
        let Some(quiet_before) = server.journal.quiet_before() else { return Vec::new() };
        let is_old = |saved: &Saved| saved.sequence() < Some(quiet_before);

        let is_orphan = |saved: &&Saved| {
            let Some(stamp) = saved.own_stamp().filter(|stamp| stamp.is_scheduled) else { return false };
            if !is_old(saved) || server.ledger.owns(&saved.name, place) {
                return false;
            }
            if saved.lineage.incarnation == server.lineage.incarnation {
                return !server.others.contains(&stamp.server) && !server.lacks(saved);
            }

            let mut kin = self.snapshots.iter().filter(|other| other.lineage.incarnation == saved.lineage.incarnation);
            let is_replaced = |other: &Saved| {
                other.follows(saved) || (other.lineage == saved.lineage && other.sequence() > saved.sequence())
            };
            kin.all(is_old) && (server.lineage.continues(&saved.lineage) || self.snapshots.iter().any(is_replaced))
        };
        self.snapshots.iter().filter(is_orphan).map(|saved| saved.name.clone()).collect()
    }

    /// Names and numbers a new snapshot, and lists it in `ledger`.
    pub fn enter(&self, order: &Order<'_>, ledger: &mut Ledger, journal: &mut Journal) -> Stamp {
        let mut name = Name::new(order.prefix, order.node, order.now.as_secs(), order.is_compressed);
        while ledger.series(order.prefix).filter_map(|file| Name::parse(file)).any(|other| other.is_like(&name)) {
            name.secs += 1; // the names of one series sort in the order in which they were saved
        }

        let sequence = self.sequence.max(journal.sequence).saturating_add(1).max(name.secs);
        let tag = if sequence == name.secs { order.tag.to_owned() } else { format!("{}.{sequence}", order.tag) };
        let file = name.with_tag(tag).file();

        journal.sequence = sequence;
        ledger.add(order.prefix, file.clone());
        let began = journal.began.as_ref().map(|(_, began)| *began);
        Stamp { sequence, began, server: order.server, is_scheduled: order.is_scheduled, file }
    }
}

impl Observer<'_> {
    /// Whether `saved` is of this incarnation, and yet not of this server's past.
    fn lacks(&self, saved: &Saved) -> bool {
        if saved.lineage.incarnation != self.lineage.incarnation {
            return false;
        }

        // The revision may have caught up since. A server with peers gets from them what its disk has lost.
        let is_forgotten = saved.own_stamp().is_some_and(|stamp| {
            self.others.is_empty() && stamp.server == self.id && stamp.sequence > self.journal.surveyed(self.distance)
        });
        saved.lineage.revision > self.lineage.revision
            || (is_forgotten && !self.ledger.owns(&saved.name, Place::Folder))
    }
}
