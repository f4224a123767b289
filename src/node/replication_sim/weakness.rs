//! Leaves one rule out of a run, to show that the judge notices.

use crate::drbd::Operation;
use crate::faults::Fault;
use crate::world::{Stored, World};
use skiff_replication::local::{Disk, Link, Note};
use skiff_replication::record::{Replica, Seat, Stage};
use skiff_replication::step::{Situation, Step};

/// A rule that a run leaves out, by falsifying what the protocol sees or by disobeying its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weakness {
    OwnerIsNeverArmed,
    OwnerResumesBeforeItsClaim,
    ClaimKeepsTheLink,
    StandbyTakesOverWhileJoining,
    CopiesConnectWhileAlone,
    AllLinksHaveOneSecret,
    StandbyJoinsWithCompleteDisk,
    AttachmentOutlivesItsDisk,
    SealOutlivesItsTruth,
    LoserResumesWithItsPod,
    LoserResumesWithItsDisk,
    PrimaryWritesWithoutData,
    FailedDiskGetsOnlyChanges,
    RestoreGoesUnnoticed,
    AnyPartnerWillDo,
    StampIsIgnored,
    LostCopyIsCreatedAgain,
    WritesIgnoreTheRevision,
    StandbyIsReplacedAtAnyStage,
}

impl World<'_> {
    /// Changes what a node sees.
    pub(crate) fn falsify(&self, stored: &mut Stored, situation: &mut Situation) {
        let Some(weakness) = self.weakness else { return };
        let record = &mut stored.record;
        let Some(seat) = record.seat_of(situation.copy) else { return };
        let own = record.at(seat);

        match (weakness, &mut situation.device, &mut situation.note) {
            (Weakness::ClaimKeepsTheLink, Some(device), _) => {
                let is_claiming = record.stage == Stage::Alone || matches!(device.link, Link::Connecting(_));
                if is_claiming && seat == Seat::Owner {
                    device.link = Link::StandAlone;
                }
            }
            (Weakness::StandbyTakesOverWhileJoining, ..) => {
                if record.stage == Stage::Joining && seat == Seat::Standby && situation.advice.is_peer_gone {
                    record.stage = Stage::Paired;
                }
            }
            (Weakness::AllLinksHaveOneSecret, Some(device), _) => {
                if let (Link::Connecting(id) | Link::Connected(id, _), Some(wanted)) = (&mut device.link, record.link())
                {
                    *id = wanted;
                }
            }
            (Weakness::StandbyJoinsWithCompleteDisk, Some(device), _) => {
                if matches!(record.stage, Stage::Alone | Stage::Joining) && seat == Seat::Standby {
                    device.disk = device.disk.min(Disk::Inconsistent);
                }
            }
            (Weakness::AttachmentOutlivesItsDisk, None, Some(note)) => note.sealed = own.attachment,
            (Weakness::SealOutlivesItsTruth, Some(_), Some(note)) if record.stage == Stage::Alone => {
                note.sealed = None;
            }
            (Weakness::RestoreGoesUnnoticed, ..) => stored.incarnation.clone_from(&record.incarnation),
            (Weakness::AnyPartnerWillDo, _, Some(note)) => note.partner = record.opposite(seat).id,
            (Weakness::StampIsIgnored, _, Some(note)) => *note = Note { stamp: note.stamp.max(own.stamp), ..*note },
            (Weakness::LostCopyIsCreatedAgain, _, None) => {
                let forgotten = Replica { stamp: 0, ..own };
                *if seat == Seat::Owner { &mut record.owner } else { &mut record.standby } = forgotten;
            }
            _ => (),
        }
    }

    /// Does something that the step does not say. Returns whether that replaces the step.
    pub(crate) fn disobey(&mut self, at: usize, step: &Step) -> bool {
        let Some(weakness) = self.weakness else { return false };
        match (weakness, step) {
            (Weakness::OwnerResumesBeforeItsClaim, Step::Commit(next)) if next.stage == Stage::Alone => {
                self.operate(at, Operation::Resume);
            }
            (Weakness::CopiesConnectWhileAlone, Step::Join { link, .. }) => {
                // A node that goes on would end the link at its next step.
                let peer = self.place_of(Seat::Standby);
                for (own, other) in [(at, peer), (peer, at)] {
                    self.operate(own, Operation::Connect(*link, other));
                    self.inject(own, Fault::StoppedSkiff);
                }
                return true;
            }
            (Weakness::LoserResumesWithItsPod, Step::Down) => {
                // The disk is detached by then, and stays as it is.
                let image = self.kernels.machines[at].image.clone();
                self.operate(at, Operation::Resume);
                self.kernels.machines[at].image = image;
            }
            (Weakness::LoserResumesWithItsDisk, Step::Down) => {
                self.nodes[at].awaited = None;
                self.operate(at, Operation::Resume);
            }
            _ => (),
        }
        false
    }
}
