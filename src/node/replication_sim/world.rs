//! Three machines, a store and a pod, with a judge that knows every acknowledged write.
//!
//! A node reads the record, looks at its machine and acts at three different moments. Its writes reach the store late, or never.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::drbd::{Blocks, EVENTS, Image, Kernels, MACHINES, Machine, Operation};
use crate::weakness::Weakness;
use skiff_replication::local::{Disk, Link, Note, Replication, Role};
use skiff_replication::record::{AttachmentId, CopyId, LinkId, Record, Seat, Stage};
use skiff_replication::step::{Advice, Condition, Situation, Step};

/// Gets every operation, and what the imitation has made of it.
pub type Mirror<'a> = &'a mut dyn FnMut(usize, Operation, bool, &mut Kernels);

pub struct World<'a> {
    pub kernels: Kernels,
    /// The first breach of an invariant.
    pub breach: Option<String>,
    /// The run has left the design's assumptions, and proves nothing.
    pub is_excused: bool,
    /// If this is set, it gets a line for each operation, event and stored record.
    pub history: Option<Vec<String>>,
    pub(crate) random: SmallRng,
    pub(crate) nodes: [Node; MACHINES],
    pub(crate) store: Store,
    pub(crate) acknowledged: Blocks,
    /// DRBD may lose these acknowledged writes if the copies meet now, as the design says under "Assumptions".
    /// The number is that of the only machine that has them.
    unrecorded: Option<(usize, Blocks)>,
    /// A fault has taken a copy away.
    pub(crate) has_lost_a_disk: bool,
    pub(crate) weakness: Option<Weakness>,
    /// The machine that holds each copy.
    places: BTreeMap<CopyId, usize>,
    last_block: u32,
    /// The advice is true, and no message is lost.
    pub(crate) is_calm: bool,
    pub(crate) mirror: Option<Mirror<'a>>,
}

#[derive(Default)]
pub(crate) struct Node {
    pub is_off: bool,
    /// skiff does not run, but the kernel does.
    pub is_stopped: bool,
    pub is_leaving: bool,
    /// No server answers.
    pub is_offline: bool,
    /// The disk has failed a step.
    pub distrusts_disk: bool,
    pub copy: Option<(CopyId, Note)>,
    /// An image of the disk from some time ago.
    pub backup: Option<(CopyId, Note, Image)>,
    pub round: Round,
    /// The write of the pod that runs here, if that is alive.
    pub awaited: Option<u32>,
}

#[derive(Clone, Default)]
pub(crate) enum Round {
    #[default]
    Idle,
    HasRead(Box<Stored>),
    HasDecided(Box<Stored>, CopyId, Step),
}

#[derive(Clone)]
pub(crate) struct Stored {
    pub record: Record,
    pub revision: u64,
    pub incarnation: String,
}

pub(crate) struct Store {
    pub current: Stored,
    /// These writes are on their way, each with the revision that it names.
    pub late: Vec<(u64, Record)>,
    pub snapshot: Option<Record>,
}

impl<'a> World<'a> {
    pub fn new(seed: u64, weakness: Option<Weakness>, mirror: Option<Mirror<'a>>) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let copies = [CopyId(random.random()), CopyId(random.random())];
        let incarnation = String::from("0");
        let record = Record::new(incarnation.clone(), copies, random.random::<u64>() << 1);

        let mut kernels = Kernels::default();
        kernels.fails_without_data = weakness == Some(Weakness::PrimaryWritesWithoutData);
        Self {
            kernels,
            breach: None,
            is_excused: false,
            history: None,
            random,
            nodes: Default::default(),
            store: Store { current: Stored { record, revision: 1, incarnation }, late: Vec::new(), snapshot: None },
            acknowledged: Blocks::new(),
            unrecorded: None,
            has_lost_a_disk: false,
            weakness,
            places: copies.into_iter().zip(0..).collect(),
            last_block: 0,
            is_calm: false,
            mirror,
        }
    }

    pub fn record(&self) -> &Record {
        &self.store.current.record
    }

    /// Lets one thing happen that is no fault.
    pub fn tick(&mut self) {
        let at = self.random.random_range(0..MACHINES);
        match self.random.random_range(0..20) {
            0..10 => self.run_node(at),
            10..16 if self.mirror.is_none() => {
                let event = EVENTS[self.random.random_range(0..EVENTS.len())];
                if self.kernels.happen(at, event) {
                    self.log(|world| format!("{at}: {event:?}: {:x?}", world.kernels.machines[at].device()));
                }
            }
            16..18 => self.run_pod(at),
            18 if self.is_calm || self.random.random_ratio(1, 8) => self.deliver_late_write(),
            _ => (),
        }
        self.judge();
    }

    pub(crate) fn place_of(&self, seat: Seat) -> usize {
        self.places[&self.record().at(seat).id]
    }

    /// Returns the ID of a new copy on this machine.
    pub(crate) fn place_copy(&mut self, at: usize) -> CopyId {
        let id = CopyId(self.random.random());
        self.places.insert(id, at);
        id
    }

    pub(crate) fn lacks(&self, weakness: Weakness) -> bool {
        self.weakness == Some(weakness)
    }

    pub(crate) fn operate(&mut self, at: usize, operation: Operation) -> bool {
        let is_success = self.kernels.apply(at, operation);
        self.log(|world| format!("{at}: {operation:x?} {is_success}: {:x?}", world.kernels.machines[at].device()));
        if let Some(mirror) = &mut self.mirror {
            mirror(at, operation, is_success, &mut self.kernels);
        }
        self.judge();
        is_success
    }

    /// Returns whether the write was stored.
    pub(crate) fn commit(&mut self, revision: u64, record: Record) -> bool {
        let is_stored = revision == self.store.current.revision || self.lacks(Weakness::WritesIgnoreTheRevision);
        if is_stored {
            let is_recorded = record.standby.has_failed && !self.record().standby.has_failed;
            if is_recorded && self.record().stage == Stage::Paired && self.mirror.is_none() {
                self.drop_cached_write();
            }
            self.store.current.record = record;
            self.store.current.revision += 1;
            self.log(|world| format!("{:x?}", world.record()));
        }
        is_stored
    }

    /// A standby's failed disk loses its last write. A failure that no node records is outside of the design's assumptions.
    fn drop_cached_write(&mut self) {
        let [owner, standby] = [Seat::Owner, Seat::Standby].map(|seat| self.place_of(seat));
        let disks = [owner, standby].map(|at| self.kernels.machines[at].device().map(|device| device.disk));
        if disks == [Some(Disk::UpToDate), Some(Disk::Failed)] && self.is_serving(owner) {
            // An earlier snapshot would forget the failure.
            self.store.snapshot = None;
            self.kernels.machines[standby].image.iter_mut().for_each(|image| _ = image.blocks.pop_last());
        }
    }

    pub(crate) fn log(&mut self, line: impl FnOnce(&Self) -> String) {
        if self.history.is_some() && self.breach.is_none() {
            let line = line(self);
            self.history.get_or_insert_default().push(line);
        }
    }

    fn deliver_late_write(&mut self) {
        if !self.store.late.is_empty() {
            let (revision, record) = self.store.late.remove(self.random.random_range(0..self.store.late.len()));
            self.commit(revision, record);
        }
    }

    /// A pod runs wherever it finds a primary, so only the protocol keeps two pods from writing.
    fn run_pod(&mut self, at: usize) {
        let machine = &self.kernels.machines[at];
        let is_open = machine.device().is_some_and(|device| device.role == Role::Primary && !device.is_suspended);
        let is_handed_over = matches!(self.nodes[at].round, Round::HasDecided(_, _, Step::Demote));
        if is_open && !machine.is_writing() && !is_handed_over {
            self.last_block += 1;
            self.nodes[at].awaited = Some(self.last_block);
            self.operate(at, Operation::Write(self.last_block));
        }
    }

    fn run_node(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.is_off || node.is_stopped {
            return;
        }
        self.nodes[at].round = match std::mem::take(&mut node.round) {
            Round::Idle if node.is_offline => {
                let Some((copy, _)) = node.copy else { return };
                let step = self.situation(at, copy).step_offline();
                Round::HasDecided(self.store.current.clone().into(), copy, step)
            }
            Round::Idle => Round::HasRead(self.store.current.clone().into()),
            Round::HasRead(stored) => match self.decide(at, &stored) {
                Some((copy, step)) => Round::HasDecided(stored, copy, step),
                None => Round::Idle,
            },
            Round::HasDecided(stored, copy, step) => {
                self.execute(at, &stored, copy, step);
                Round::Idle
            }
        };
    }

    /// A machine has one copy at a time. It erases a replaced one when it is to create another.
    pub(crate) fn decide(&mut self, at: usize, stored: &Stored) -> Option<(CopyId, Step)> {
        let assigned = [stored.record.owner.id, stored.record.standby.id].into_iter().find(|id| self.places[id] == at);
        let present = self.nodes[at].copy.map(|(id, _)| id);
        let copy = if self.kernels.machines[at].device().is_some() { present } else { assigned }?;

        let mut stored = stored.clone();
        let mut situation = self.situation(at, copy);
        self.falsify(&mut stored, &mut situation);
        Some((copy, situation.step(&stored.record, &stored.incarnation)))
    }

    fn situation(&mut self, at: usize, copy: CopyId) -> Situation {
        let machine = &self.kernels.machines[at];
        // The page cache may still have the note of a failing disk.
        let is_readable = !self.nodes[at].distrusts_disk;
        let note = self.nodes[at].copy.filter(|(id, _)| *id == copy && is_readable).map(|(_, note)| note);
        Situation { copy, note, device: machine.device(), advice: self.advise(at) }
    }

    fn advise(&mut self, at: usize) -> Advice {
        let is_idle = !self.kernels.machines[at].is_writing();
        let is_refused = self.kernels.machines[at].was_refused();
        if !self.is_calm {
            let mut perhaps = |one_in| self.random.random_ratio(1, one_in);
            return Advice {
                is_peer_gone: perhaps(12),
                is_peer_reachable: perhaps(2),
                hands_over: perhaps(6) && is_idle,
                is_overdue: perhaps(10),
                is_refused,
                is_leaving: perhaps(40),
                is_stamp_due: perhaps(20),
            };
        }

        let peer = self.peer_of(at);
        let is_peer_gone = self.nodes[peer].is_off;
        let is_cut = [at, peer].iter().any(|at| self.kernels.machines[*at].is_cut);
        let is_overdue = self.random.random_ratio(1, 20);
        Advice {
            is_peer_gone,
            is_peer_reachable: !is_peer_gone && !is_cut,
            is_overdue,
            is_refused,
            is_leaving: self.nodes[at].is_leaving,
            ..Advice::default()
        }
    }

    fn peer_of(&self, at: usize) -> usize {
        let owner = self.place_of(Seat::Owner);
        if at == owner { self.place_of(Seat::Standby) } else { owner }
    }

    fn execute(&mut self, at: usize, stored: &Stored, copy: CopyId, step: Step) {
        if self.disobey(at, &step) {
            return;
        }
        let operation = match step {
            Step::Rest(_) => return,
            Step::Commit(record) => {
                self.propose(at, stored.revision, record);
                return;
            }
            Step::Join { record, link, is_full } => {
                if is_full && !self.lacks(Weakness::FailedDiskGetsOnlyChanges) && !self.operate(at, Operation::MarkAll)
                {
                    return;
                }
                if !self.propose(at, stored.revision, record) {
                    return;
                }
                self.operate(
                    at,
                    if self.lacks(Weakness::OwnerIsNeverArmed) { Operation::Disarm } else { Operation::Arm },
                );
                self.connection(at, &stored.record, link)
            }
            Step::MarkIncomplete => {
                self.operate(at, Operation::Down);
                Operation::MarkIncomplete
            }
            Step::WriteNote(note) => {
                if !self.kernels.machines[at].is_disk_failing {
                    self.nodes[at].copy = Some((copy, note));
                    self.log(|_| format!("{at}: {note:x?}"));
                }
                self.nodes[at].distrusts_disk = self.kernels.machines[at].is_disk_failing;
                return;
            }
            Step::Create(origin, note) => {
                if self.operate(at, Operation::Create(origin)) {
                    self.nodes[at].copy = Some((copy, note));
                }
                return;
            }
            Step::Up(sealed) => Operation::Up(sealed.unwrap_or(AttachmentId(self.random.random()))),
            Step::Down => {
                self.nodes[at].awaited = None;
                Operation::Down
            }
            Step::Demote => Operation::Demote,
            Step::Connect(link) => self.connection(at, &stored.record, link),
            Step::Disconnect => Operation::Disconnect,
            Step::Disarm => Operation::Disarm,
            Step::Promote => Operation::Promote,
            Step::Resume => Operation::Resume,
        };
        if !self.operate(at, operation) && matches!(operation, Operation::Up(_)) {
            self.nodes[at].distrusts_disk = true;
        }
    }

    fn connection(&self, at: usize, record: &Record, link: LinkId) -> Operation {
        let peer = [record.owner.id, record.standby.id].map(|id| self.places[&id]).into_iter().find(|it| *it != at);
        let link = if self.lacks(Weakness::AllLinksHaveOneSecret) { LinkId(0) } else { link };
        Operation::Connect(link, peer.unwrap_or(at))
    }

    /// Returns whether the node has got an answer which says that the record is stored.
    fn propose(&mut self, at: usize, revision: u64, record: Record) -> bool {
        let is_cut_off = self.nodes[at].is_offline;
        match self.random.random_range(0..10) {
            0..2 if !self.is_calm => self.store.late.push((revision, record)),
            2 if !self.is_calm => _ = self.commit(revision, record),
            _ if is_cut_off => (),
            _ => return self.commit(revision, record),
        }
        false
    }

    fn judge(&mut self) {
        self.is_excused |= self.kernels.machines.iter().any(Machine::has_failed_after_missed_end);
        for completion in std::mem::take(&mut self.kernels.completions) {
            let Some(at) = self.nodes.iter().position(|node| node.awaited == Some(completion.block)) else { continue };
            self.nodes[at].awaited = None;
            if completion.is_success {
                self.acknowledged.insert(completion.block);
                if self.kernels.machines[at].device().is_some_and(|device| device.disk == Disk::Failed) {
                    let peer = self.peer_of(at);
                    self.unrecorded.get_or_insert((peer, Blocks::new())).1.insert(completion.block);
                }
            }
        }
        self.forgive_unrecorded_writes();

        for (at, machine) in self.kernels.machines.iter().enumerate() {
            let Some(device) = machine.device().filter(|it| it.role == Role::Primary && !it.is_suspended) else {
                continue;
            };
            // A primary that has not noticed the end of its link acknowledges nothing, and one without a disk reads from its peer.
            let is_on_its_own = !matches!(device.link, Link::Connected(..)) || !device.is_armed;
            let is_owner = self.record().owner.attachment == Some(device.attachment);
            let has_all = machine.image.as_ref().is_some_and(|image| self.acknowledged.is_subset(&image.blocks));
            if (is_on_its_own || is_owner) && device.disk > Disk::Failed && !has_all {
                self.breach.get_or_insert(format!("the primary on machine {at} lacks an acknowledged write"));
            }
        }
        if self.kernels.has_split_brain {
            self.breach.get_or_insert("DRBD has found a split brain".into());
        }
    }

    fn forgive_unrecorded_writes(&mut self) {
        let Some((holder, blocks)) = &self.unrecorded else { return };
        if self.kernels.machines[*holder].has_forked() || self.record().stage == Stage::Alone {
            self.unrecorded = None;
        } else if self.record().stage == Stage::Meeting {
            self.acknowledged.retain(|block| !blocks.contains(block));
        }
    }

    pub(crate) fn is_serving(&self, at: usize) -> bool {
        self.kernels.machines[at].device().is_some_and(|device| device.role == Role::Primary && !device.is_suspended)
    }

    /// Whether both copies are current, as the record and the kernel say.
    pub fn is_paired(&self) -> bool {
        let places = [Seat::Owner, Seat::Standby].map(|seat| self.place_of(seat));
        let links = places.map(|at| self.kernels.machines[at].device().map(|device| device.link));
        let is_in_sync = links.iter().all(|link| matches!(link, Some(Link::Connected(_, Replication::InSync))));
        self.record().stage == Stage::Paired && is_in_sync && self.is_serving(places[0])
    }

    /// The condition in which a node would rest now, if it would.
    pub(crate) fn condition_of(&mut self, seat: Seat) -> Option<Condition> {
        match self.decide(self.place_of(seat), &self.store.current.clone())? {
            (_, Step::Rest(condition)) => Some(condition),
            _ => None,
        }
    }
}
