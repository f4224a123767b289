//! Decides a node's next step for one copy. The node takes the step, and then looks again.

use serde::{Deserialize, Serialize};

use crate::local::{Device, Disk, Link, Note, Replication, Role};
use crate::record::{AttachmentId, CopyId, LinkId, Origin, Record, Replica, Seat, Stage};

/// What a node has on its machine, and what it should aim at.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    pub copy: CopyId,
    /// This is `None` if the copy does not exist. It is also `None` for a while after the disk has failed a step.
    pub note: Option<Note>,
    pub device: Option<Device>,
    pub advice: Advice,
}

/// Chooses among safe steps. Wrong advice costs time or a pod, but no write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Advice {
    /// The other node is fenced, or runs no pod of the volume and is silent.
    pub is_peer_gone: bool,
    /// The network to the other node works.
    pub is_peer_reachable: bool,
    /// The volume is wanted on the other node, and nothing has it open here.
    pub hands_over: bool,
    /// The link has been `Connecting` for longer than a short cut lasts.
    pub is_overdue: bool,
    /// DRBD has given up this attachment's last link by itself.
    pub is_refused: bool,
    /// The machine is about to go down.
    pub is_leaving: bool,
    /// The copy has been written to for minutes since its note was.
    pub is_stamp_due: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write this record, unless the stored one has changed since it was read.
    Commit(Record),
    /// Mark all blocks as changed if `is_full`, and commit the record. Arm and connect only if the answer says that it is stored.
    Join {
        record: Record,
        link: LinkId,
        is_full: bool,
    },
    /// Write the note durably, after a flush of the copy's data.
    WriteNote(Note),
    /// Create the copy's data, and then its note.
    Create(Origin, Note),
    /// Attach the copy as an armed secondary, with a new ID unless a sealed attachment goes on.
    Up(Option<AttachmentId>),
    /// Kill the pods that use the device, and only then remove the resource (rule 7).
    Down,
    /// Remove a secondary's resource, and mark its disk as `Inconsistent`. The data and the bitmap stay (rule 6).
    MarkIncomplete,
    Connect(LinkId),
    Disconnect,
    Disarm,
    Promote,
    Demote,
    Resume,
    /// Nothing is due until something changes.
    Rest(Condition),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Pods may mount the volume here.
    Serving,
    /// The next step is the other node's.
    Waiting,
    /// No server has answered, or the machine is going down.
    Offline,
    /// The copy is missing, unusable, or older than it once was.
    Lost,
    /// The record was restored, and this copy has had another partner since.
    Estranged,
    /// DRBD refuses to connect the copies, as after a split brain.
    Split,
    /// The record names other copies.
    Replaced,
}

/// A node whose resource has a disk, and whose attachment the record does not contradict.
struct Attached<'a> {
    record: &'a Record,
    seat: Seat,
    note: Note,
    device: Device,
    advice: Advice,
}

impl Situation {
    /// `record` comes from a linearizable read, in a cluster of this `incarnation`.
    pub fn step(&self, record: &Record, incarnation: &str) -> Step {
        let Some(seat) = record.seat_of(self.copy) else {
            return if self.device.is_some() { Step::Down } else { Step::Rest(Condition::Replaced) };
        };
        if record.incarnation != incarnation {
            return Step::Commit(record.voided(incarnation));
        }

        let own = record.at(seat);
        let note = self.note.filter(|note| note.stamp >= own.stamp);
        let Some(device) = self.device else { return self.bring_up(record, seat, note) };

        // Rule 12 comes first, because the kernel forgets a failure with the resource or the link.
        let is_degraded = matches!(device.link, Link::Connected(_, Replication::Degraded));
        let failed = if note.is_none() || device.disk == Disk::Failed {
            Some(seat)
        } else {
            is_degraded.then_some(seat.other())
        };
        if let Some(marked) = failed.and_then(|failed| record.with_failed_disk(failed)) {
            return Step::Commit(marked);
        }

        let is_announced = own.attachment == Some(device.attachment);
        let may_be_primary = is_announced && seat == Seat::Owner && record.stage != Stage::Meeting;
        let hands_over = self.advice.hands_over && seat == Seat::Owner && record.stage == Stage::Paired;
        match note {
            None => Step::Down,
            Some(_) if device.disk == Disk::Failed || (device.role == Role::Primary && !may_be_primary) => Step::Down,
            Some(_) if own.attachment.is_some() && !is_announced => Step::Commit(record.withdrawn(seat)),
            Some(_) if self.advice.is_leaving && !hands_over => self.step_offline(),
            Some(note) => Attached { record, seat, note, device, advice: self.advice }.step(),
        }
    }

    /// Without a record, a node only saves its proof, since the machine may soon be reset.
    pub fn step_offline(&self) -> Step {
        let Some((device, note)) = self.device.zip(self.note) else { return Step::Rest(Condition::Offline) };
        let is_over = match device.link {
            Link::StandAlone => true,
            Link::Connecting(_) => self.advice.is_overdue || self.advice.is_leaving,
            Link::Connected(..) => self.advice.is_leaving,
        };
        let sealing = (is_over && device.disk >= Disk::Consistent).then(|| seal(device, note));
        sealing.flatten().unwrap_or(Step::Rest(Condition::Offline))
    }

    fn bring_up(&self, record: &Record, seat: Seat, note: Option<Note>) -> Step {
        let own = record.at(seat);
        match (own.attachment, note) {
            (Some(id), Some(note)) if note.sealed == Some(id) && record.vouches_for(seat) => Step::Up(Some(id)),
            (Some(_), _) => Step::Commit(record.withdrawn(seat)),
            (None, Some(_)) => Step::Up(None),
            (None, None) if own.stamp == 0 && record.stage == Stage::Alone => {
                Step::Create(own.origin, Note::first(record.opposite(seat).id))
            }
            (None, None) => Step::Rest(Condition::Lost),
        }
    }
}

impl Attached<'_> {
    fn step(&self) -> Step {
        if self.own().attachment.is_none() {
            return self.announce();
        }
        match (self.record.stage, self.seat) {
            (Stage::Alone, Seat::Owner) => self.serve_alone(),
            (Stage::Joining, Seat::Owner) => self.bring_standby_up_to_date(),
            (Stage::Paired, Seat::Owner) => self.serve_paired(),
            // Only a link that was up when the resynchronization ended may go on with a complete disk.
            (Stage::Joining, Seat::Standby)
                if self.device.link == Link::StandAlone && self.device.disk > Disk::Inconsistent =>
            {
                Step::Down
            }
            (Stage::Alone | Stage::Joining, Seat::Standby) => self.reach().unwrap_or(self.rest(Condition::Waiting)),
            (Stage::Paired, Seat::Standby) => self.stand_by(),
            (Stage::Meeting, _) => self.meet(),
        }
    }

    fn announce(&self) -> Step {
        let partner = self.record.opposite(self.seat).id;
        match self.record.stage {
            Stage::Joining | Stage::Paired => Step::Rest(Condition::Waiting),
            Stage::Meeting if self.note.partner != partner => Step::Rest(Condition::Estranged),
            // It was the owner before a restore.
            Stage::Alone | Stage::Meeting if !self.device.is_armed => Step::Down,
            Stage::Alone if self.note.partner != partner => write(Note { partner, ..self.note }),
            Stage::Alone if self.seat == Seat::Standby && self.device.disk > Disk::Inconsistent => {
                // While the owner is away, a person may still want this copy.
                if self.advice.is_peer_reachable { Step::MarkIncomplete } else { Step::Rest(Condition::Waiting) }
            }
            Stage::Alone | Stage::Meeting => {
                let own = Replica { attachment: Some(self.device.attachment), ..self.own() };
                Step::Commit(self.record.with(self.seat, own))
            }
        }
    }

    fn serve_alone(&self) -> Step {
        let Device { link, disk, is_armed, role, is_suspended, attachment } = self.device;
        if link != Link::StandAlone {
            return Step::Disconnect;
        }
        if disk < Disk::Consistent {
            return Step::Rest(Condition::Lost);
        }

        if is_armed {
            return Step::Disarm;
        }
        if role == Role::Secondary {
            return Step::Promote;
        }
        if is_suspended {
            return Step::Resume;
        }

        let joining = self.stamped().led_by(Seat::Owner, Stage::Joining);
        let Some(link) = joining.link().filter(|_| self.advice.is_peer_reachable) else {
            return self.rest(Condition::Serving);
        };
        let partner = self.record.standby.id;
        if self.note.partner != partner || self.note.sealed == Some(attachment) {
            return write(Note { partner, sealed: None, ..self.note });
        }
        Step::Join { record: joining.without_failures(), link, is_full: self.record.needs_full_resync }
    }

    fn bring_standby_up_to_date(&self) -> Step {
        let Device { link, is_suspended, role, .. } = self.device;
        if link.id() != self.record.link() || self.record.needs_full_resync {
            return self.claim();
        }

        match link {
            Link::Connecting(_) if role == Role::Primary && !is_suspended && !self.advice.is_overdue => {
                self.rest(Condition::Serving)
            }
            Link::StandAlone | Link::Connecting(_) => self.claim(),
            Link::Connected(_, Replication::Target | Replication::Degraded) => self.claim(),
            Link::Connected(_, Replication::Source | Replication::InSync) if role == Role::Secondary => Step::Promote,
            Link::Connected(_, Replication::Source) => self.rest(Condition::Serving),
            Link::Connected(_, Replication::InSync) => Step::Commit(self.stamped().led_by(Seat::Owner, Stage::Paired)),
        }
    }

    fn serve_paired(&self) -> Step {
        if !matches!(self.device.link, Link::Connected(_, Replication::InSync)) || self.record.needs_full_resync {
            return self.claim();
        }
        match (self.device.role, self.advice.hands_over) {
            (Role::Primary, false) => self.rest(Condition::Serving),
            (Role::Primary, true) => Step::Demote,
            (Role::Secondary, false) => Step::Promote,
            (Role::Secondary, true) => Step::Commit(self.stamped().led_by(Seat::Standby, Stage::Paired)),
        }
    }

    /// A standby never connects in `Paired`, because a claim of its own may still be on its way to the store.
    fn stand_by(&self) -> Step {
        let is_complete = self.device.disk >= Disk::Consistent;
        if is_complete && self.advice.is_peer_gone && self.record.vouches_for(Seat::Standby) {
            return self.claim();
        }

        // The owner may not be fenced for a while, and this machine may lose power meanwhile.
        let is_cut_off = matches!(self.device.link, Link::Connecting(_)) && self.advice.is_overdue;
        let is_sealing = is_complete && (is_cut_off || self.device.link == Link::StandAlone);
        let sealing = is_sealing.then(|| seal(self.device, self.note));
        sealing.flatten().unwrap_or(self.rest(Condition::Waiting))
    }

    fn meet(&self) -> Step {
        // Such a copy was found to be the older one, and DRBD may not recognize it after an interrupted resynchronization.
        let concedes = self.device.disk < Disk::Consistent && !matches!(self.device.link, Link::Connected(..));
        if concedes && self.record.link().is_some() {
            return Step::Commit(self.stamped().claimed_by(self.seat.other()));
        }

        if self.advice.is_refused && self.device.link == Link::StandAlone {
            return Step::Rest(Condition::Split);
        }
        if let Some(step) = self.reach() {
            return step;
        }
        let leads = match self.device.link {
            Link::Connected(_, Replication::Source) => true,
            Link::Connected(_, Replication::InSync) => self.seat == self.record.preferred(),
            Link::Connected(_, Replication::Target | Replication::Degraded)
            | Link::Connecting(_)
            | Link::StandAlone => false,
        };
        if leads {
            Step::Commit(self.stamped().led_by(self.seat, Stage::Joining))
        } else {
            Step::Rest(Condition::Waiting)
        }
    }

    /// Returns the step that gives a secondary the record's link, or `None` if it has that link.
    fn reach(&self) -> Option<Step> {
        // A seal must stay true, and the attachment may have been through a reboot that DRBD's peer knows nothing of.
        if self.note.sealed == Some(self.device.attachment) {
            return Some(Step::Down);
        }
        match (self.device.link.id(), self.record.link()) {
            (present, wanted) if present == wanted => None,
            (None, Some(wanted)) => Some(Step::Connect(wanted)),
            (_, _) => Some(Step::Disconnect),
        }
    }

    /// Rule 2. The seal also shows that the disk still takes writes.
    fn claim(&self) -> Step {
        if self.device.disk < Disk::Consistent {
            return Step::Down;
        }
        seal(self.device, self.note).unwrap_or_else(|| Step::Commit(self.stamped().claimed_by(self.seat)))
    }

    /// Rule 10 comes last, so that it delays nothing.
    fn rest(&self, condition: Condition) -> Step {
        if self.note.stamp > self.record.at(self.seat).stamp {
            Step::Commit(self.stamped())
        } else if self.advice.is_stamp_due {
            write(self.note)
        } else {
            Step::Rest(condition)
        }
    }

    fn own(&self) -> Replica {
        Replica { stamp: self.note.stamp, ..self.record.at(self.seat) }
    }

    fn stamped(&self) -> Record {
        self.record.with(self.seat, self.own())
    }
}

/// Returns `None` when the attachment is sealed.
fn seal(device: Device, note: Note) -> Option<Step> {
    let sealed = Some(device.attachment);
    if device.link != Link::StandAlone {
        return Some(Step::Disconnect);
    }
    (note.sealed != sealed).then(|| write(Note { sealed, ..note }))
}

fn write(note: Note) -> Step {
    Step::WriteNote(Note { stamp: note.stamp + 1, ..note })
}
