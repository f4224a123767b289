//! Which backups of its ancestors each incarnation has found in the repository of a volume. Pure.
//!
//! A restore leaves no trace in a repository, so the backups cannot tell whether an ancestor has made one before the
//! restore or beside the restored cluster. The restored cluster therefore notes what it has found, in an annotation of
//! the PersistentVolume, and its snapshots pass that note on.

use std::fmt;

use crate::catalog::{Entry, Listing};
use crate::record::Record;
use skiff_client::identity::Identity;
use skiff_object::Meta;
use skiff_volume_api::newest::Provenance;

/// This annotation of a PersistentVolume has the notes as `INCARNATION=SEQUENCE`, separated by commas.
pub const INHERITED: &str = "volume.skiff.io/inherited-backups";
/// The oldest notes are dropped. They matter only until a later incarnation has made a backup.
const NOTES_MAX: usize = 32;

/// For each incarnation, the highest sequence number that the repository had when the incarnation began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inheritance(Vec<(String, i64)>);

impl Inheritance {
    pub fn of(volume: &Meta) -> Self {
        let notes = volume.annotation(INHERITED).unwrap_or_default().split(',').filter_map(|note| {
            let (incarnation, sequence) = note.split_once('=')?;
            Some((incarnation.to_owned(), sequence.parse().ok()?))
        });
        Self(notes.take(NOTES_MAX).collect())
    }

    /// Whether the present incarnation has its note. The first incarnation of a cluster inherits nothing.
    pub(crate) fn is_settled(&self, identity: &Identity) -> bool {
        identity.restores().last().is_none_or(|own| self.has(own))
    }

    /// Adds the note of the present incarnation, which has found the backups in `listing`.
    ///
    /// The incarnation before it may have saved its snapshot before it had a note. All that it is known to have found
    /// then are the `restored` objects, which have come with that snapshot.
    pub fn settle<'a>(&mut self, identity: &Identity, restored: impl Iterator<Item = &'a Record>, listing: &Listing) {
        let mut newest_first = identity.restores().iter().rev();
        let Some(own) = newest_first.next().filter(|own| !self.has(own)) else { return };

        if let Some(previous) = newest_first.next().filter(|previous| !self.has(previous)) {
            let known = restored.filter(|record| !record.is_foreign()).filter_map(|record| record.provenance.as_ref());
            self.0.push((previous.clone(), highest(known)));
        }
        self.0.push((own.clone(), highest(listing.entries.iter().map(|entry| &entry.provenance))));
        self.0.drain(..self.0.len().saturating_sub(NOTES_MAX));
    }

    /// The incarnations of this cluster that had already begun when their ancestor made `entry`.
    pub(crate) fn begun_before<'a>(
        &'a self,
        entry: &'a Entry,
        identity: &'a Identity,
    ) -> impl Iterator<Item = &'a str> {
        let generation = |incarnation: &str| identity.restores().iter().position(|restore| restore == incarnation);
        let has_missed = move |(incarnation, sequence): &&(String, i64)| {
            generation(incarnation) > generation(&entry.provenance.incarnation)
                && entry.provenance.sequence > Some(*sequence)
        };
        self.0.iter().filter(has_missed).map(|(incarnation, _)| incarnation.as_str())
    }

    fn has(&self, incarnation: &str) -> bool {
        self.0.iter().any(|(noted, _)| noted == incarnation)
    }
}

impl fmt::Display for Inheritance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let notes: Vec<String> = self.0.iter().map(|(incarnation, last)| format!("{incarnation}={last}")).collect();
        f.write_str(&notes.join(","))
    }
}

fn highest<'a>(backups: impl Iterator<Item = &'a Provenance>) -> i64 {
    backups.filter_map(|backup| backup.sequence).max().unwrap_or(0)
}
