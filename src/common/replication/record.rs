//! The record of a volume in the store, and the changes that each party may make to it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A random ID that a copy keeps from its creation to its erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CopyId(#[serde(with = "digits")] pub u64);

/// A random ID that lasts for as long as DRBD has a copy's disk, or for as long as a seal keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachmentId(#[serde(with = "digits")] pub u64);

/// Names a pair of attachments. It is part of DRBD's shared secret, so no other pair can connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkId(pub u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Record {
    /// The incarnation of the cluster that has written the record.
    pub incarnation: String,
    pub stage: Stage,
    pub owner: Replica,
    pub standby: Replica,
    /// A disk has failed, and may have dropped writes from its cache that DRBD counts as stored.
    pub needs_full_resync: bool,
}

/// Says what is known to have all acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The owner's copy has them, also after a reboot, because it has no link. The owner goes on to `Joining`.
    Alone,
    /// The owner's attachment has them, while the standby catches up. The owner goes on to `Paired`, or back to `Alone`.
    Joining,
    /// Both attachments have them. The owner acknowledges nothing without the link, so either node may claim `Alone`.
    Paired,
    /// One of the copies has them, and nobody writes. The node that DRBD prefers goes on to `Joining`.
    Meeting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seat {
    Owner,
    Standby,
}

/// What the record says of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Replica {
    pub id: CopyId,
    pub origin: Origin,
    /// The attachment that the node has announced.
    pub attachment: Option<AttachmentId>,
    /// The copy's note has at least this stamp. It is zero until the copy has been created.
    pub stamp: u64,
    /// This copy's disk was the first to fail since the last full resynchronization.
    pub has_failed: bool,
}

/// What a copy contains when it is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Origin {
    /// Zeros, as the first copies of a new volume do. They have this generation identifier in common.
    Zeros {
        #[serde(with = "digits")]
        generation: u64,
    },
    /// Nothing that counts, so DRBD sends it the whole volume.
    Blank,
}

impl fmt::Display for CopyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Seat {
    pub fn other(self) -> Self {
        match self {
            Self::Owner => Self::Standby,
            Self::Standby => Self::Owner,
        }
    }
}

impl Replica {
    pub fn new(id: CopyId, origin: Origin) -> Self {
        Self { id, origin, attachment: None, stamp: 0, has_failed: false }
    }

    fn withdrawn(self) -> Self {
        Self { attachment: None, ..self }
    }
}

impl Record {
    /// The record of a new volume. `generation` is random.
    pub fn new(incarnation: String, [owner, standby]: [CopyId; 2], generation: u64) -> Self {
        let origin = Origin::Zeros { generation };
        Self {
            incarnation,
            stage: Stage::Alone,
            owner: Replica::new(owner, origin),
            standby: Replica::new(standby, origin),
            needs_full_resync: false,
        }
    }

    /// Returns `None` for a copy that has been replaced.
    pub fn seat_of(&self, copy: CopyId) -> Option<Seat> {
        [Seat::Owner, Seat::Standby].into_iter().find(|seat| self.at(*seat).id == copy)
    }

    pub fn at(&self, seat: Seat) -> Replica {
        match seat {
            Seat::Owner => self.owner,
            Seat::Standby => self.standby,
        }
    }

    pub fn opposite(&self, seat: Seat) -> Replica {
        self.at(seat.other())
    }

    /// The link that may exist now.
    pub fn link(&self) -> Option<LinkId> {
        let link = LinkId(self.owner.attachment?.0 ^ self.standby.attachment?.0);
        (self.stage != Stage::Alone).then_some(link)
    }

    /// Whether the attachment that is announced at `seat` may claim `Alone`.
    pub fn vouches_for(&self, seat: Seat) -> bool {
        match self.stage {
            Stage::Paired => seat == Seat::Owner || !self.standby.has_failed,
            Stage::Joining => seat == Seat::Owner,
            Stage::Alone | Stage::Meeting => false,
        }
    }

    /// The leader's change: gives the volume a new standby. Returns `None` while the present standby may have the only
    /// copy of a write.
    pub fn with_new_standby(&self, incarnation: &str, id: CopyId) -> Option<Self> {
        let is_dispensable = self.stage == Stage::Alone && self.incarnation == incarnation;
        is_dispensable.then(|| Self { standby: Replica::new(id, Origin::Blank), ..self.clone() })
    }

    /// A person's change: goes on with the copy at `seat`, whatever it lacks. The other copy leaves the record, so
    /// nothing overwrites it.
    pub fn with_choice(&self, incarnation: &str, seat: Seat, new_standby: CopyId) -> Self {
        Self {
            incarnation: incarnation.to_owned(),
            stage: Stage::Alone,
            // An image of the disk may be all that is left.
            owner: Replica { stamp: 1, ..self.at(seat).withdrawn() },
            standby: Replica::new(new_standby, Origin::Blank),
            needs_full_resync: false,
        }
    }

    /// Forgets all proofs, because the disks may be newer than this record.
    pub(crate) fn voided(&self, incarnation: &str) -> Self {
        Self {
            incarnation: incarnation.to_owned(),
            stage: Stage::Meeting,
            owner: self.owner.withdrawn(),
            standby: self.standby.withdrawn(),
            // The snapshot cannot know of a later failure.
            needs_full_resync: true,
        }
    }

    /// Returns `None` if the record knows of a failure already.
    pub(crate) fn with_failed_disk(&self, seat: Seat) -> Option<Self> {
        let is_first = !self.owner.has_failed && !self.standby.has_failed;
        let marked = self.with(seat, Replica { has_failed: true, ..self.at(seat) });
        is_first.then_some(Self { needs_full_resync: true, ..marked })
    }

    /// For the owner that has marked all blocks as changed.
    pub(crate) fn without_failures(&self) -> Self {
        let [owner, standby] = [self.owner, self.standby].map(|replica| Replica { has_failed: false, ..replica });
        Self { owner, standby, needs_full_resync: false, ..self.clone() }
    }

    /// The copy that goes on when DRBD calls both equal.
    pub(crate) fn preferred(&self) -> Seat {
        if self.owner.has_failed { Seat::Standby } else { Seat::Owner }
    }

    /// Takes back the attachment at `seat`, and with it the proof that it had.
    pub(crate) fn withdrawn(&self, seat: Seat) -> Self {
        let next = self.with(seat, self.at(seat).withdrawn());
        match (self.stage, seat) {
            // A comparison has found the copies to differ, so the standby's attachment proves nothing.
            (Stage::Paired, Seat::Owner) if self.standby.has_failed => {
                Self { stage: Stage::Meeting, standby: self.standby.withdrawn(), ..next }
            }
            (Stage::Paired, Seat::Owner) => next.led_by(Seat::Standby, Stage::Joining),
            (Stage::Paired, Seat::Standby) => next.led_by(Seat::Owner, Stage::Joining),
            (Stage::Joining, Seat::Owner) => next.led_by(Seat::Owner, Stage::Meeting),
            (Stage::Joining, Seat::Standby) | (Stage::Alone | Stage::Meeting, _) => next,
        }
    }

    /// The other node has to announce itself again, which shows that it lives.
    pub(crate) fn claimed_by(&self, seat: Seat) -> Self {
        Self { standby: self.opposite(seat).withdrawn(), ..self.led_by(seat, Stage::Alone) }
    }

    /// Makes the copy at `seat` the owner's.
    pub(crate) fn led_by(&self, seat: Seat, stage: Stage) -> Self {
        Self { stage, owner: self.at(seat), standby: self.opposite(seat), ..self.clone() }
    }

    pub(crate) fn with(&self, seat: Seat, replica: Replica) -> Self {
        match seat {
            Seat::Owner => Self { owner: replica, ..self.clone() },
            Seat::Standby => Self { standby: replica, ..self.clone() },
        }
    }
}

/// A random number as hexadecimal digits, since many readers of JSON round a number of 64 bits.
mod digits {
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(number: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&format_args!("{number:016x}"))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        u64::from_str_radix(&String::deserialize(from)?, 16).map_err(de::Error::custom)
    }
}
