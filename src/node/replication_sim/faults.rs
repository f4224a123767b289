//! What goes wrong in a run, what the leader and a person do about it, and the calm at its end.

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::drbd::{MACHINES, Operation};
use crate::weakness::Weakness;
use crate::world::{Round, World};
use skiff_replication::local::Role;
use skiff_replication::record::{Seat, Stage};
use skiff_replication::step::Condition;

/// A calm site has recovered long before this.
const RECOVERY_TICKS: u32 = 8_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    PowerCut,
    SitePowerCut,
    /// The disk fails a moment before the power does, and works again afterwards.
    BrownOut,
    FailingDisk,
    CutLink,
    NoServer,
    StoppedSkiff,
    /// DRBD's own services disconnect a secondary.
    ForeignDisconnect,
    /// The leader gives up the standby, rightly or not.
    NewStandby,
    /// Somebody saves a snapshot of the cluster, or restores the last one.
    Restore,
    /// Somebody saves an image of a disk, or puts the last one back.
    OldImage,
    EmptyDisk,
}

/// After these, all data is still there, and a calm site needs no person.
pub const PASSING: [Fault; 9] = [
    Fault::PowerCut,
    Fault::SitePowerCut,
    Fault::BrownOut,
    Fault::FailingDisk,
    Fault::CutLink,
    Fault::NoServer,
    Fault::StoppedSkiff,
    Fault::ForeignDisconnect,
    Fault::NewStandby,
];
pub const LASTING: [Fault; 3] = [Fault::Restore, Fault::OldImage, Fault::EmptyDisk];

impl World<'_> {
    /// Runs with a few of these `faults`, which come and go at a pace that the seed chooses.
    pub fn suffer(&mut self, faults: &[Fault], ticks: u32) {
        let count = self.random.random_range(3..7);
        let chosen = Vec::from_iter(faults.sample(&mut self.random, count).copied());
        let pace = [15, 60, 240][self.random.random_range(0..3)];

        for _ in 0..ticks {
            let at = self.random.random_range(0..MACHINES);
            if self.random.random_ratio(1, pace) {
                let fault = chosen[self.random.random_range(0..chosen.len())];
                self.inject(at, fault);
            } else if self.random.random_ratio(1, pace / 3) {
                self.mend(at);
            }
            self.tick();
        }
    }

    pub fn inject(&mut self, at: usize, fault: Fault) {
        self.log(|_| format!("{at}: {fault:?}"));
        match fault {
            Fault::PowerCut => self.cut_power(at),
            Fault::SitePowerCut => (0..MACHINES).for_each(|at| self.cut_power(at)),
            Fault::BrownOut => {
                self.operate(at, Operation::FailDisk(true));
                (0..self.random.random_range(0..80)).for_each(|_| self.tick());
                self.cut_power(at);
            }
            Fault::FailingDisk => _ = self.operate(at, Operation::FailDisk(true)),
            Fault::CutLink => _ = self.operate(at, Operation::Cut(true)),
            Fault::NoServer => self.nodes[at].is_offline = true,
            Fault::StoppedSkiff => {
                self.nodes[at].is_stopped = true;
                self.nodes[at].round = Round::Idle;
            }
            Fault::ForeignDisconnect => {
                if self.kernels.machines[at].device().is_some_and(|device| device.role == Role::Secondary) {
                    self.operate(at, Operation::Leave);
                }
            }
            Fault::NewStandby => self.replace_standby(at),
            Fault::Restore => self.save_or_restore_snapshot(),
            Fault::OldImage => self.save_or_put_back_image(at),
            Fault::EmptyDisk => {
                self.cut_power(at);
                self.operate(at, Operation::FailDisk(false));
                self.operate(at, Operation::Erase);
                self.nodes[at].copy = None;
                self.has_lost_a_disk = true;
            }
        }
    }

    /// Ends all faults of a machine. A failed disk comes back only with its resource gone, as after a remount.
    pub(crate) fn mend(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.is_off = false;
        node.is_stopped = false;
        node.is_offline = false;
        node.is_leaving = false;

        let machine = &self.kernels.machines[at];
        if machine.is_disk_failing && machine.device().is_none() {
            self.operate(at, Operation::FailDisk(false));
        }
        self.nodes[at].distrusts_disk &= self.kernels.machines[at].is_disk_failing;
        if self.kernels.machines[at].is_cut {
            self.operate(at, Operation::Cut(false));
        }
    }

    fn cut_power(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.is_off = true;
        node.round = Round::Idle;
        node.awaited = None;
        self.operate(at, Operation::Down);
    }

    fn replace_standby(&mut self, at: usize) {
        let owner = self.place_of(Seat::Owner);
        if at == owner || !self.is_serving(owner) {
            return;
        }

        let mut stored = self.store.current.clone();
        if self.lacks(Weakness::StandbyIsReplacedAtAnyStage) {
            stored.record.stage = Stage::Alone;
        }
        let id = self.place_copy(at);
        if let Some(record) = stored.record.with_new_standby(&stored.incarnation, id) {
            self.commit(stored.revision, record);
        }
    }

    fn save_or_restore_snapshot(&mut self) {
        let Some(record) = self.store.snapshot.take() else {
            return self.store.snapshot = Some(self.record().clone());
        };
        let current = &mut self.store.current;
        current.record = record;
        current.revision += 1;
        current.incarnation = current.revision.to_string();
    }

    /// An image goes back only if the stamp has risen since, as it does within minutes.
    fn save_or_put_back_image(&mut self, at: usize) {
        let Some((id, note, image)) = self.nodes[at].backup.clone() else {
            let disk = self.nodes[at].copy.zip(self.kernels.machines[at].image.clone());
            return self.nodes[at].backup = disk.map(|((id, note), image)| (id, note, image));
        };

        if self.record().seat_of(id).is_none_or(|seat| self.record().at(seat).stamp > note.stamp) {
            self.cut_power(at);
            self.nodes[at].copy = Some((id, note));
            self.nodes[at].backup = None;
            self.has_lost_a_disk = true;
            self.kernels.machines[at].image = Some(image);
            // An earlier snapshot has the stamps of its own time, and would accept this copy.
            self.store.snapshot = None;
        }
    }

    /// Lets the site run without new faults until `is_done`. The leader replaces a standby that is lost or refused.
    pub fn runs_until(&mut self, is_done: impl Fn(&Self) -> bool) -> bool {
        self.is_calm = true;
        for _ in 0..RECOVERY_TICKS {
            if is_done(self) {
                return true;
            }
            let standby = self.place_of(Seat::Standby);
            if self.record().stage == Stage::Alone && !self.kernels.machines[standby].is_disk_failing {
                let is_refused = self.kernels.machines[standby].was_refused();
                if is_refused || self.condition_of(Seat::Standby) == Some(Condition::Lost) {
                    self.replace_standby(standby);
                }
            }
            self.tick();
        }
        false
    }

    /// Ends all faults, and returns whether the volume gets two current copies without a person.
    pub fn recovers(&mut self) -> bool {
        for at in 0..MACHINES {
            if self.kernels.machines[at].is_disk_failing {
                self.cut_power(at);
            }
            self.mend(at);
        }
        self.runs_until(|world| world.store.late.is_empty()) && self.runs_until(Self::is_paired)
    }

    /// Returns `false` if no person should be needed, or the newest copy was overwritten. Otherwise the person chooses a
    /// complete copy, if there is one.
    pub fn asks_a_person(&mut self) -> bool {
        let seats = [Seat::Owner, Seat::Standby];
        let conditions = seats.map(|seat| self.condition_of(seat));
        let is_reason = |it: &Option<Condition>| matches!(it, Some(Condition::Lost | Condition::Estranged));
        let is_justified = match self.record().stage {
            Stage::Alone => is_reason(&conditions[0]),
            Stage::Meeting => conditions.iter().any(is_reason),
            Stage::Joining | Stage::Paired => false,
        };
        let mut images = self.kernels.machines.iter().filter_map(|machine| machine.image.as_ref());
        let is_intact = self.has_lost_a_disk
            || self.acknowledged.is_empty()
            || images.any(|image| self.acknowledged.is_subset(&image.blocks));
        if !is_justified || !is_intact {
            return false;
        }

        let complete_image = |seat: Seat| {
            let at = self.place_of(seat);
            let is_present = self.nodes[at].copy.is_some_and(|(id, _)| id == self.record().at(seat).id);
            Some((seat, self.kernels.machines[at].image.clone().filter(|it| is_present && it.is_complete())?))
        };
        let Some((seat, image)) = seats.into_iter().find_map(complete_image) else { return true };

        (0..MACHINES).for_each(|at| self.cut_power(at));
        self.acknowledged.retain(|block| image.blocks.contains(block));
        let id = self.place_copy((self.place_of(seat) + 1) % MACHINES);
        let stored = self.store.current.clone();
        self.commit(stored.revision, stored.record.with_choice(&stored.incarnation, seat, id));
        self.recovers()
    }
}
