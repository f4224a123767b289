//! An imitation of DRBD 8.4 on a few machines, without a fence handler. Each write goes to a block of its own.
//!
//! What the kernels do by themselves is an [`Event`], so that a fault can come between any two of them.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crate::generations::{Generations, Kinship};
use skiff_replication::local::{Device, Disk, Link, Replication, Role};
use skiff_replication::record::{AttachmentId, LinkId, Origin};

pub const MACHINES: usize = 3;

pub type Blocks = BTreeSet<u32>;

/// Something that is done to one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create(Origin),
    Erase,
    MarkIncomplete,
    Up(AttachmentId),
    /// Removes the resource as a power cut does.
    Down,
    /// Connects to the machine with this number.
    Connect(LinkId, usize),
    Disconnect,
    /// Disconnects a secondary without force, as DRBD's own services do at a shutdown.
    Leave,
    Arm,
    Disarm,
    Promote,
    Demote,
    Resume,
    /// Makes a disconnected primary send every block at the next resynchronization.
    MarkAll,
    Write(u32),
    /// With `true`, every access to the disk fails from now on.
    FailDisk(bool),
    /// With `true`, no packet passes between this machine's DRBD and any other.
    Cut(bool),
}

/// Something that a machine's kernel does by itself, if it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// Finds that the link has ended.
    Notice,
    Handshake,
    /// Sends its write to the peer, and gets the answer.
    Replicate,
    /// Sends the state of its disk to the peer.
    Tell,
    BeginResync,
    FinishResync,
}

pub const EVENTS: [Event; 6] =
    [Event::Notice, Event::Handshake, Event::Replicate, Event::Tell, Event::BeginResync, Event::FinishResync];

/// A copy as it is on a disk.
#[derive(Clone, Debug)]
pub struct Image {
    pub blocks: Blocks,
    metadata: Metadata,
}

#[derive(Clone, Debug)]
struct Metadata {
    generations: Generations,
    /// The state that the disk has when it is attached next.
    disk: Disk,
    was_primary: bool,
    /// The current generation has a bit for the role.
    is_primary: bool,
    was_connected: bool,
    /// With this, a complete disk is `UpToDate` as soon as it is attached.
    knew_peer_as_stale: bool,
    /// These blocks may differ from the peer's.
    bitmap: Blocks,
    needs_everything: bool,
    /// The activity log: these blocks count as different after a crash of the primary.
    active: Blocks,
}

#[derive(Default)]
pub struct Machine {
    pub image: Option<Image>,
    resource: Option<Resource>,
    pub is_disk_failing: bool,
    pub is_cut: bool,
}

struct Resource {
    attachment: AttachmentId,
    role: Role,
    disk: Disk,
    /// This is `None` while the state is unknown.
    peer_disk: Option<Disk>,
    metadata: Metadata,
    has_crashed_as_primary: bool,
    is_armed: bool,
    awaits_fencing: bool,
    awaits_data: bool,
    /// A generation begins when the writes are resumed.
    owes_generation: bool,
    wanted_link: Option<LinkId>,
    was_refused: bool,
    /// The link has ended just when a resynchronization did.
    has_missed_end: bool,
    session: Option<Session>,
    write: Option<Request>,
}

#[derive(Clone, Copy)]
struct Session {
    number: u64,
    peer: usize,
    peer_role: Role,
    resync: Option<Resync>,
}

#[derive(Clone, Copy, PartialEq)]
enum Resync {
    /// The bitmaps are being exchanged.
    Offering,
    Source,
    /// The target is complete, and the source has not heard of it.
    Finished,
    Target,
}

#[derive(Clone, Copy)]
struct Request {
    block: u32,
    /// The disk had failed before, and the news of that is ahead of the write on the link.
    follows_failure: bool,
    is_stored_here: bool,
    /// This is `None` while the peer's answer is awaited.
    is_stored_there: Option<bool>,
}

/// The end of a write.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    pub block: u32,
    pub is_success: bool,
}

#[derive(Default)]
pub struct Kernels {
    pub machines: [Machine; MACHINES],
    /// The world takes these out.
    pub completions: Vec<Completion>,
    /// A handshake has found that both copies had gone on.
    pub has_split_brain: bool,
    /// With `on-no-data-accessible io-error`
    pub fails_without_data: bool,
    counter: u64,
}

impl Machine {
    pub fn device(&self) -> Option<Device> {
        let resource = self.resource.as_ref()?;
        let link = match (resource.wanted_link, resource.session) {
            (None, _) => Link::StandAlone,
            (Some(id), None) => Link::Connecting(id),
            (Some(id), Some(_)) if resource.peer_disk == Some(Disk::Consistent) => Link::Connecting(id),
            (Some(id), Some(session)) => Link::Connected(id, resource.replication(session)),
        };
        Some(Device {
            attachment: resource.attachment,
            role: resource.role,
            disk: resource.disk,
            is_armed: resource.is_armed && resource.disk != Disk::Failed,
            is_suspended: resource.is_suspended(),
            link,
        })
    }

    pub fn is_writing(&self) -> bool {
        self.resource.as_ref().is_some_and(|resource| resource.write.is_some())
    }

    /// Whether this disk has failed at the one moment that the design's assumptions exclude.
    pub fn has_failed_after_missed_end(&self) -> bool {
        self.resource.as_ref().is_some_and(|it| it.has_missed_end && it.disk == Disk::Failed && it.has_data())
    }

    pub fn was_refused(&self) -> bool {
        self.resource.as_ref().is_some_and(|resource| resource.was_refused)
    }

    /// Whether the disk records that the peer has missed writes.
    pub fn has_forked(&self) -> bool {
        self.image.as_ref().is_some_and(|image| image.metadata.generations.bitmap != 0)
    }
}

impl Resource {
    fn replication(&self, session: Session) -> Replication {
        match session.resync {
            Some(Resync::Offering | Resync::Source | Resync::Finished) => Replication::Source,
            Some(Resync::Target) => Replication::Target,
            None if !self.metadata.bitmap.is_empty() => Replication::Degraded,
            None if self.disk == Disk::UpToDate && self.peer_disk == Some(Disk::UpToDate) => Replication::InSync,
            None => Replication::Degraded,
        }
    }

    fn is_suspended(&self) -> bool {
        self.awaits_fencing || self.awaits_data
    }

    /// An unconnected peer with such a disk cannot be promoted, so DRBD does not wait for its fencing.
    fn knows_peer_as_stale(&self) -> bool {
        matches!(self.peer_disk, Some(Disk::Inconsistent | Disk::Outdated))
    }

    fn has_data(&self) -> bool {
        self.disk == Disk::UpToDate || self.peer_disk == Some(Disk::UpToDate)
    }
}

impl Kernels {
    /// Returns whether the operation has succeeded.
    pub fn apply(&mut self, at: usize, operation: Operation) -> bool {
        let machine = &mut self.machines[at];
        match operation {
            Operation::Create(_) | Operation::Erase | Operation::MarkIncomplete | Operation::Up(_)
                if machine.is_disk_failing =>
            {
                return false;
            }
            Operation::Create(origin) => machine.image = Some(Image::new(origin)),
            Operation::Erase => machine.image = None,
            Operation::MarkIncomplete => machine.image.iter_mut().for_each(|it| it.metadata.disk = Disk::Inconsistent),
            Operation::Up(attachment) => machine.resource = machine.image.as_ref().map(|it| it.attach(attachment)),
            Operation::Down => self.remove(at),
            Operation::FailDisk(is_failing) => machine.is_disk_failing = is_failing,
            Operation::Cut(is_cut) => machine.is_cut = is_cut,
            _ if machine.resource.is_none() => return false,
            Operation::Connect(link, _) => self.resource(at).wanted_link = Some(link),
            Operation::Disconnect => self.disconnect(at),
            Operation::Leave => self.leave(at),
            Operation::Arm | Operation::Disarm => self.resource(at).is_armed = operation == Operation::Arm,
            Operation::Promote => return self.promote(at),
            Operation::Demote => self.set_role(at, Role::Secondary),
            Operation::Resume => self.resume(at),
            Operation::MarkAll if self.resource(at).disk == Disk::Failed => return false,
            Operation::MarkAll => {
                let resource = self.resource(at);
                resource.metadata.needs_everything = true;
                resource.peer_disk = Some(Disk::Inconsistent);
            }
            Operation::Write(block) => self.write(at, block),
        }
        self.finish(at);
        true
    }

    /// Returns whether the event was due.
    pub fn happen(&mut self, at: usize, event: Event) -> bool {
        let Some(resource) = &self.machines[at].resource else { return false };
        let resync = resource.session.and_then(|session| session.resync);
        let is_awaited = resource.write.is_some_and(|write| write.is_stored_there.is_none());

        match (event, resource.session.is_some(), self.live_peer(at)) {
            (Event::Notice, true, None) => self.lose_link(at),
            (Event::Handshake, false, _) => return self.find_peer(at).map(|peer| self.handshake(at, peer)).is_some(),
            (Event::Replicate, _, Some(peer)) if is_awaited => self.replicate(at, peer),
            (Event::Tell, _, Some(peer)) => return self.tell(at, peer),
            (Event::BeginResync, _, Some(peer)) if resync == Some(Resync::Offering) => self.begin_resync(at, peer),
            (Event::FinishResync, _, Some(peer)) if resync == Some(Resync::Source) && !is_awaited => {
                return self.finish_resync(at, peer);
            }
            _ => return false,
        }
        self.finish(at);
        true
    }

    /// Lets all events happen that are due, except for `left_out`.
    pub fn settle(&mut self, left_out: Option<Event>) {
        let events = EVENTS.into_iter().filter(|event| Some(*event) != left_out);
        let all = Vec::from_iter(events.flat_map(|event| (0..MACHINES).map(move |at| (at, event))));
        while all.iter().any(|(at, event)| self.happen(*at, *event)) {}
    }

    fn resource(&mut self, at: usize) -> &mut Resource {
        self.machines[at].resource.as_mut().expect("the caller has seen the resource")
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn live_peer(&self, at: usize) -> Option<usize> {
        let session = self.machines[at].resource.as_ref()?.session?;
        let peer = &self.machines[session.peer];
        let is_same = peer.resource.as_ref()?.session?.number == session.number;
        (is_same && !peer.is_cut && !self.machines[at].is_cut).then_some(session.peer)
    }

    fn find_peer(&self, at: usize) -> Option<usize> {
        let sought = |at: usize| {
            let machine = &self.machines[at];
            machine.resource.as_ref().filter(|it| it.session.is_none() && !machine.is_cut)?.wanted_link
        };
        let link = sought(at)?;
        (0..MACHINES).find(|peer| *peer != at && sought(*peer) == Some(link))
    }

    /// Writes the metadata if it has changed, applies `on-no-data-accessible`, and completes the write if it can be.
    fn finish(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Some(resource) = &mut machine.resource else { return };

        if resource.disk != Disk::Failed
            && let Some(image) = &mut machine.image
        {
            resource.metadata.disk = resource.disk.min(Disk::Consistent);
            resource.metadata.was_primary = resource.role == Role::Primary || resource.has_crashed_as_primary;
            resource.metadata.is_primary = resource.role == Role::Primary;
            resource.metadata.was_connected = resource.session.is_some();
            resource.metadata.knew_peer_as_stale = resource.knows_peer_as_stale();
            if !machine.is_disk_failing {
                image.metadata = resource.metadata.clone();
            } else if !image.metadata.has_same_header(&resource.metadata) {
                resource.detach();
            }
        }

        resource.awaits_data |= resource.role == Role::Primary && !resource.has_data() && !self.fails_without_data;
        if let Some(Request { block, is_stored_here, is_stored_there: Some(is_stored_there), .. }) = resource.write
            && !resource.is_suspended()
        {
            resource.write = None;
            self.completions.push(Completion { block, is_success: is_stored_here || is_stored_there });
        }
    }

    fn remove(&mut self, at: usize) {
        if let Some(Request { block, .. }) = self.machines[at].resource.take().and_then(|resource| resource.write) {
            self.completions.push(Completion { block, is_success: false });
        }
    }

    fn disconnect(&mut self, at: usize) {
        if self.resource(at).session.is_some() {
            self.lose_link(at);
        }
        self.resource(at).wanted_link = None;
    }

    /// An armed primary lets its peer go only if the peer outdates itself, and then goes on without a pause.
    fn leave(&mut self, at: usize) {
        if let Some(peer) = self.live_peer(at)
            && self.resource(at).disk == Disk::UpToDate
            && self.machines[peer].device().is_some_and(|device| device.role == Role::Primary && device.is_armed)
        {
            self.resource(at).disk = Disk::Outdated;
            self.resource(peer).peer_disk = Some(Disk::Outdated);
            self.fork(peer);
            self.lose_link(peer);
            self.finish(peer);
        }
        self.disconnect(at);
    }

    fn lose_link(&mut self, at: usize) {
        let resource = self.resource(at);
        resource.has_missed_end = resource.session.is_some_and(|session| session.resync == Some(Resync::Finished));
        resource.session = None;
        if !resource.knows_peer_as_stale() {
            resource.peer_disk = None;
        }
        if resource.role == Role::Secondary {
            return;
        }

        resource.awaits_fencing |= resource.is_armed && resource.disk != Disk::Failed && resource.peer_disk.is_none();
        if !resource.is_suspended() {
            resource.give_up_peer();
        }
        self.fork(at);
    }

    /// Marks the moment from which the peer misses writes.
    fn fork(&mut self, at: usize) {
        let next = self.next_number();
        let resource = self.resource(at);
        if resource.disk == Disk::UpToDate && resource.is_suspended() {
            resource.owes_generation = true;
        } else if resource.disk == Disk::UpToDate {
            resource.metadata.generations.fork(next);
        }
    }

    fn promote(&mut self, at: usize) -> bool {
        // The peer has to agree, so a link that has ended is noticed now.
        self.happen(at, Event::Notice);
        let resource = self.resource(at);
        let is_allowed = match resource.session {
            Some(session) => session.peer_role == Role::Secondary && resource.has_data(),
            None => resource.disk >= Disk::Consistent && (!resource.is_armed || resource.knows_peer_as_stale()),
        };
        if !is_allowed {
            return false;
        }

        if resource.session.is_none() {
            resource.disk = Disk::UpToDate;
        }
        if resource.session.is_none() || resource.peer_disk == Some(Disk::Failed) {
            self.fork(at);
        }
        self.set_role(at, Role::Primary);
        self.finish(at);
        true
    }

    fn set_role(&mut self, at: usize, role: Role) {
        self.resource(at).role = role;
        if let Some(peer) = self.live_peer(at) {
            self.resource(peer).session.iter_mut().for_each(|session| session.peer_role = role);
        }
    }

    fn resume(&mut self, at: usize) {
        let resource = self.resource(at);
        resource.awaits_fencing = false;
        if resource.session.is_none() {
            resource.give_up_peer();
        }
        if std::mem::take(&mut resource.owes_generation) {
            self.fork(at);
        }
    }

    fn write(&mut self, at: usize, block: u32) {
        let follows_failure = self.resource(at).disk == Disk::Failed;
        let is_stored_here = self.store(at, block);
        let resource = self.resource(at);
        resource.metadata.active = [block].into();
        resource.write = Some(Request { block, follows_failure, is_stored_here, is_stored_there: None });
        if resource.session.is_none() || resource.peer_disk == Some(Disk::Failed) {
            resource.give_up_peer();
        }

        // If the block's extent were not in the log already, the peer would hear of a failure before it gets the write.
        self.machines[at].image.iter_mut().for_each(|image| _ = image.metadata.active.insert(block));
    }

    fn store(&mut self, at: usize, block: u32) -> bool {
        if self.machines[at].is_disk_failing {
            self.resource(at).detach();
        }
        let has_disk = self.resource(at).disk != Disk::Failed;
        if has_disk && let Some(image) = &mut self.machines[at].image {
            image.blocks.insert(block);
        }
        has_disk
    }

    fn replicate(&mut self, at: usize, peer: usize) {
        let Some(write) = self.resource(at).write else { return };
        if write.follows_failure {
            self.tell(at, peer);
        }
        let is_stored = self.store(peer, write.block);
        if self.resource(peer).peer_disk == Some(Disk::Failed) {
            self.resource(peer).metadata.bitmap.insert(write.block);
        }
        self.finish(peer);

        let resource = self.resource(at);
        if is_stored {
            resource.write = Some(Request { is_stored_there: Some(true), ..write });
        } else {
            resource.give_up_peer();
        }
    }

    fn tell(&mut self, at: usize, peer: usize) -> bool {
        let is_failed = self.resource(at).disk == Disk::Failed;
        let has_caught_up = self.resource(at).session.is_some_and(|session| session.resync.is_none());
        let hearer = self.resource(peer);
        let Some(session) = &mut hearer.session else { return false };

        if is_failed && hearer.peer_disk != Some(Disk::Failed) {
            hearer.peer_disk = Some(Disk::Failed);
            session.resync = None;
            if hearer.disk == Disk::Outdated {
                hearer.disk = Disk::UpToDate;
            }
            if hearer.role == Role::Primary || session.peer_role == Role::Primary {
                self.fork(peer);
            }
        } else if !is_failed && has_caught_up && session.resync == Some(Resync::Finished) {
            session.resync = None;
            hearer.peer_disk = Some(Disk::UpToDate);
            hearer.end_resync();
        } else {
            return false;
        }
        self.finish(peer);
        true
    }

    fn handshake(&mut self, at: usize, peer: usize) {
        let Some(order) = self.compare(at, peer) else {
            // A primary without a disk refuses other data by itself, and its peer goes on trying.
            let is_diskless = |at: &usize| {
                self.machines[*at].device().is_some_and(|it| it.disk == Disk::Failed && it.role == Role::Primary)
            };
            let refusers = [at, peer].into_iter().find(is_diskless).map_or(vec![at, peer], |at| vec![at]);
            for at in refusers {
                self.resource(at).wanted_link = None;
                self.resource(at).was_refused = true;
            }
            return;
        };

        let number = self.next_number();
        for (own, other, order) in [(at, peer, order), (peer, at, order.reverse())] {
            let peer_role = self.resource(other).role;
            let resource = self.resource(own);
            let resync = match order {
                Ordering::Greater => Some(Resync::Offering),
                Ordering::Less => Some(Resync::Target),
                Ordering::Equal => None,
            };
            resource.session = Some(Session { number, peer: other, peer_role, resync });
            resource.was_refused = false;
            resource.awaits_fencing = false;
            resource.owes_generation = false;

            // This also happens beside a peer without a disk, where nothing was compared.
            if resource.disk >= Disk::Outdated {
                resource.disk = if order == Ordering::Less { Disk::Outdated } else { Disk::UpToDate };
            }
        }

        for (own, other) in [(at, peer), (peer, at)] {
            let told = self.resource(other).disk;
            let resource = self.resource(own);
            resource.peer_disk = Some(if told == Disk::Outdated { Disk::Consistent } else { told });
            resource.awaits_data &= !resource.has_data();
            if told == Disk::Failed && resource.role == Role::Primary {
                self.fork(own);
            }
        }
        self.finish(at);
        self.finish(peer);
    }

    /// Returns whether `at` is the source (`Greater`) or the target, or `None` if DRBD refuses the connection.
    fn compare(&mut self, at: usize, peer: usize) -> Option<Ordering> {
        let [own, other] = [at, peer].map(|at| self.machines[at].resource.as_ref());
        let pair = [own?, other?];
        let [own, other] = pair;
        let kinship = own.metadata.generations.compare(&other.metadata.generations);

        if pair.iter().all(|it| it.role == Role::Primary) {
            return None;
        }
        if pair.iter().any(|it| it.disk == Disk::Failed) {
            let exposes_other_data = |it: &&Resource| it.role == Role::Primary && it.disk == Disk::Failed;
            let is_same = own.metadata.generations.current == other.metadata.generations.current;
            return (is_same || !pair.iter().any(exposes_other_data)).then_some(Ordering::Equal);
        }

        let rank = |it: &Resource| (it.role == Role::Primary, it.has_crashed_as_primary);
        let by_state = (own.disk > Disk::Inconsistent).cmp(&(other.disk > Disk::Inconsistent));
        let order = match kinship {
            Kinship::Unrelated => return None,
            _ if by_state != Ordering::Equal => by_state,
            Kinship::Split => {
                self.has_split_brain = true;
                return None;
            }
            Kinship::Near(order) | Kinship::Far(order) => order,
            Kinship::Equal if pair.iter().all(|it| !it.has_crashed_as_primary) => Ordering::Equal,
            Kinship::Equal => rank(own).cmp(&rank(other)).then(at.cmp(&peer)),
        };

        let (source, target) = if order == Ordering::Less { (other, own) } else { (own, other) };
        if order != Ordering::Equal && (source.disk == Disk::Inconsistent || target.role == Role::Primary) {
            return None;
        }
        for at in [at, peer] {
            self.resource(at).metadata.needs_everything |= matches!(kinship, Kinship::Far(_) | Kinship::Split);
        }
        Some(order)
    }

    fn begin_resync(&mut self, at: usize, peer: usize) {
        let next = self.next_number();
        let mut target = self.resource(peer).metadata.clone();
        let source = self.resource(at);
        source.session.iter_mut().for_each(|session| session.resync = Some(Resync::Source));
        source.peer_disk = Some(Disk::Inconsistent);
        source.metadata.generations.begin_resync(&mut target.generations, next);
        source.metadata.bitmap.extend(&target.bitmap);
        source.metadata.needs_everything |= target.needs_everything;
        target.bitmap.clone_from(&source.metadata.bitmap);

        let resource = self.resource(peer);
        if resource.disk != Disk::Failed {
            resource.disk = Disk::Inconsistent;
            resource.metadata = target;
        }
        self.finish(peer);
    }

    /// The source hears of the end only through [`Event::Tell`].
    fn finish_resync(&mut self, at: usize, peer: usize) -> bool {
        if self.resource(peer).session.is_none_or(|session| session.resync != Some(Resync::Target)) {
            return false;
        }
        if let Some(failing) = [at, peer].into_iter().find(|at| self.machines[*at].is_disk_failing) {
            self.resource(failing).detach();
            self.finish(failing);
            return true;
        }

        let source = self.resource(at).metadata.clone();
        let sent = self.machines[at].image.as_ref().map(|image| image.blocks.clone()).unwrap_or_default();
        let is_sent = |block: &u32| source.needs_everything || source.bitmap.contains(block);
        if let Some(image) = &mut self.machines[peer].image {
            image.blocks.retain(|block| !is_sent(block));
            image.blocks.extend(sent.into_iter().filter(is_sent));
        }

        self.resource(at).session.iter_mut().for_each(|session| session.resync = Some(Resync::Finished));
        let target = self.resource(peer);
        target.session.iter_mut().for_each(|session| session.resync = None);
        target.disk = Disk::UpToDate;
        target.metadata.generations = source.generations;
        target.end_resync();
        self.finish(peer);
        true
    }
}

impl Resource {
    /// If that ends an exchange of bitmaps, both sides take the stale copy for `UpToDate`.
    fn detach(&mut self) {
        if self.peer_disk == Some(Disk::Consistent) {
            self.peer_disk = Some(Disk::UpToDate);
        }
        self.disk = Disk::Failed;
        self.session.iter_mut().for_each(|session| session.resync = None);
    }

    /// Stops waiting for the peer's answer to the write.
    fn give_up_peer(&mut self) {
        if let Some(write) = self.write.as_mut().filter(|write| write.is_stored_there.is_none()) {
            write.is_stored_there = Some(false);
            self.metadata.bitmap.insert(write.block);
        }
    }

    fn end_resync(&mut self) {
        self.metadata.generations.retire_bitmap();
        self.metadata.bitmap.clear();
        self.metadata.needs_everything = false;
        self.has_crashed_as_primary = false;
    }
}

impl Metadata {
    /// Only a change of these makes DRBD write at once, and so notice a failing disk.
    fn has_same_header(&self, other: &Self) -> bool {
        let header = |it: &Self| {
            let flags = [it.was_primary, it.is_primary, it.was_connected, it.knew_peer_as_stale];
            (it.generations.current, it.generations.bitmap, it.disk, it.needs_everything, flags)
        };
        header(self) == header(other)
    }
}

impl Image {
    fn new(origin: Origin) -> Self {
        let (generations, disk) = match origin {
            Origin::Zeros { generation } => (Generations::of(generation), Disk::Consistent),
            Origin::Blank => (Generations::default(), Disk::Inconsistent),
        };
        let metadata = Metadata {
            generations,
            disk,
            was_primary: false,
            is_primary: false,
            was_connected: false,
            knew_peer_as_stale: false,
            bitmap: Blocks::new(),
            needs_everything: false,
            active: Blocks::new(),
        };
        Self { blocks: Blocks::new(), metadata }
    }

    pub fn is_complete(&self) -> bool {
        self.metadata.disk >= Disk::Consistent
    }

    fn attach(&self, attachment: AttachmentId) -> Resource {
        let mut metadata = self.metadata.clone();
        if metadata.was_primary {
            metadata.bitmap.extend(&self.metadata.active);
        }
        let is_trusted = metadata.knew_peer_as_stale && metadata.disk == Disk::Consistent;
        Resource {
            attachment,
            role: Role::Secondary,
            disk: if is_trusted { Disk::UpToDate } else { metadata.disk },
            peer_disk: metadata.knew_peer_as_stale.then_some(Disk::Outdated),
            has_crashed_as_primary: metadata.was_primary,
            metadata,
            is_armed: true,
            awaits_fencing: false,
            awaits_data: false,
            owes_generation: false,
            wanted_link: None,
            was_refused: false,
            has_missed_end: false,
            session: None,
            write: None,
        }
    }
}
