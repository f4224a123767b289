//! Finds the directory of a lost node's volume on another node, which has got the disk.
//!
//! The volume then takes that directory as it is. Nothing is copied, and nothing is erased if the move is undone.

use super::Relocator;
use super::admit::{Admission, Directory, Obstacle, Route};
use super::pods::is_lost;
use super::request::{Mode, claim_of};
use super::step::Term;
use crate::staleness::{self, Use, Verdict};
use skiff_controllers::local_path::placement;
use skiff_volume_api::relocation::{EXPECTS_CURRENT, KEEPS_DIRECTORY, PREFERS_DIRECTORY, Place, Record};

impl Relocator {
    /// A result of `None` leaves the request to its ordinary course.
    pub(super) async fn find_survivor(
        &self,
        admission: &Admission<'_>,
        source: &Place,
    ) -> Result<Option<Place>, Obstacle> {
        // What a drill can see of the volumes belongs to the running original.
        if self.ctx.backups.as_ref().is_some_and(|backups| backups.is_read_only()) {
            return Ok(None);
        }

        let mut found = Vec::new();
        for place in admission.survivor_places(source)? {
            if !self.inspect(&place).await?.exists {
                continue;
            }
            // An empty directory may be a mount point, or have been made by hand. It must not displace a backup.
            if admission.request.mode == Mode::Live || self.measure(&place).await != Some(0) {
                found.push(place);
            }
        }
        let Some(place) = admission.choose_survivor(found)? else { return Ok(None) };

        // A move to a named node is the answer to this very question.
        if admission.request.mode == Mode::Live || admission.request.has_flag(KEEPS_DIRECTORY) {
            return Ok(Some(place));
        }

        if let Some(doubt) = self.doubt(admission, &place, Use::Idle).await? {
            let command = format!("skiff volume move {} --to {}", admission.claim_name(), place.node);
            return Err(Obstacle::Refused(format!("{doubt}. To use the directory, run `{command}`")));
        }
        Ok(Some(place))
    }

    /// Fails if the request asks whether the directory that the volume has kept is current, and it may not be.
    pub(super) async fn confirm_current(&self, admission: &Admission<'_>, place: &Place) -> Result<(), Obstacle> {
        if admission.request.object.meta().annotation(EXPECTS_CURRENT).is_none() {
            return Ok(());
        }
        match self.doubt(admission, place, Use::Resumed).await? {
            Some(doubt) => Err(Obstacle::Refused(doubt)),
            None => Ok(()),
        }
    }

    /// Says why the directory at `place` may lack something that the newest backup has.
    async fn doubt(&self, admission: &Admission<'_>, place: &Place, usage: Use) -> Result<Option<String>, Obstacle> {
        let Some(claim) = claim_of(admission.snap, admission.volume) else { return Ok(None) };
        match staleness::judge(&self.ctx, &claim, place, usage, admission.request.uid()).await {
            Verdict::Current => Ok(None),
            Verdict::Pending(why) => Err(Obstacle::Waiting(why)),
            Verdict::Doubtful { backup: None, why } => Ok(Some(format!("{place} may be older than a backup: {why}"))),
            Verdict::Doubtful { backup: Some(backup), why } => Ok(Some(format!(
                "{place} may be older than the backup {backup}, or incomplete: {why}. To take the backup, run `skiff \
                 volume restore {} --backup {backup} --keep-old-data`",
                admission.claim_name()
            ))),
        }
    }
}

impl Admission<'_> {
    fn claim_name(&self) -> String {
        format!("{}/{}", self.request.object.key().namespace(), self.request.claim_name)
    }

    /// Returns the places to look at. Only a person's request looks at all: a failover cannot know that a disk was carried over.
    pub(super) fn survivor_places(&self, source: &Place) -> Result<Vec<Place>, Obstacle> {
        let is_wanted = match self.request.mode {
            Mode::Live => !self.request.node_name.is_empty(),
            Mode::FromBackup => self.request.has_flag(PREFERS_DIRECTORY),
            Mode::Restore { .. } => false,
        };
        if !is_wanted || !is_lost(self.snap, &source.node) {
            return Ok(Vec::new());
        }

        let targets = self.targets(source, Directory::Lost)?;
        Ok(targets.iter().flat_map(|target| self.placement.inherited_places(source, &target.node)).collect())
    }

    /// The first of the directories that were `found`, unless it may not be the volume's.
    pub(super) fn choose_survivor(&self, found: Vec<Place>) -> Result<Option<Place>, Obstacle> {
        let Self { snap, volume, request, .. } = *self;
        let Some(first) = found.first() else { return Ok(None) };

        let claim = self.claim_name();
        let backup = format!("To go back to a backup, run `skiff volume restore {claim}`");
        if let Some(other) = placement::overlapping(snap, volume, first) {
            return Err(Obstacle::Refused(format!("{first} shares files with volume {}. {backup}", other.name())));
        }

        let doubt = if let Some(other) = found.iter().find(|other| other.node != first.node) {
            format!("both {first} and {other} exist")
        } else if request.mode != Mode::Live && !first.path.contains(volume.name()) {
            // With a `pathPattern`, another cluster on this machine would have used the same path.
            format!("{first} exists, but its name does not prove that it has the volume's data")
        } else {
            return Ok(Some(first.clone()));
        };
        let node = &first.node;
        Err(Obstacle::Refused(format!(
            "{doubt}. To use {first}, run `skiff volume move {claim} --to {node}`. {backup}"
        )))
    }

    /// The record of a move whose new directory is complete from the start.
    pub(super) fn survivor_record(&self, source: Place, target: Place, term: &Term) -> Result<Record, Obstacle> {
        let record = self.record(Route { source, directory: Directory::Lost, target, backup: None }, term)?;
        Ok(Record { is_filled: true, keeps_new: true, is_source_missing: true, ..record })
    }
}
