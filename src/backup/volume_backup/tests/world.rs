//! The machines of a site, and what happens to them.

use std::rc::Rc;

use super::judge::{Author, Fault, Judge, Version};
use super::server::{Damage, Destination, Disk, Reason, Rules, Server, State};
use crate::catalog::Listing;
use crate::choice::Chooser;
use crate::inheritance::Inheritance;
use crate::testing::identity;
use skiff_backup::journal::QUIET_DAYS;
use skiff_backup::repositories::Retention;
use skiff_object::Timestamp;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;
const START: i64 = 1_800_000_000;
const CLOCK_ERRORS: [i64; 7] = [0, 0, 5 * HOUR, -5 * HOUR, YEAR, -YEAR, -START];
const EVENTS_MAX: u64 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Write,
    Snapshot(Reason),
    Backup,
    /// The volume goes to a node with another clock.
    Move,
    Restart,
    Rename,
    WrongClock,
    Reset,
    Drill,
    LoseMachine,
    TakeImage,
    // The judge expects no question in a history without the following ones.
    RollBack,
    GoBack,
    DamageSnapshot,
    DamageBackup,
    RestoreCopy,
    Clone,
    CloneAndReset,
    /// The site is restored elsewhere, but its machine was not lost after all.
    ReplaceMachine,
    RemoveRival,
}

/// Any server does these things, each as often as it is listed.
const WORK: [Event; 12] = [
    Event::Write,
    Event::Write,
    Event::Snapshot(Reason::Schedule),
    Event::Snapshot(Reason::Schedule),
    Event::Snapshot(Reason::Request),
    Event::Backup,
    Event::Backup,
    Event::Backup,
    Event::Move,
    Event::Restart,
    Event::Rename,
    Event::WrongClock,
];
const OPERATIONS: [Event; 4] = [Event::Reset, Event::Drill, Event::LoseMachine, Event::TakeImage];
const TROUBLES: [Event; 10] = [
    Event::RollBack,
    Event::RollBack,
    Event::GoBack,
    Event::DamageSnapshot,
    Event::DamageBackup,
    Event::RestoreCopy,
    Event::Clone,
    Event::CloneAndReset,
    Event::ReplaceMachine,
    Event::RemoveRival,
];

struct Machine {
    disk: Disk,
    author: Author,
    clock_error: i64,
    node_clock_error: i64,
    started: u64,
    /// A rival has saved so many times.
    age: usize,
}

pub struct World {
    pub judge: Judge,
    random: u64,
    secs: i64,
    site: Machine,
    /// Another copy of the cluster with the same destination.
    rival: Option<Machine>,
    image: Disk,
    destination: Destination,
    log: Vec<(Author, Event, u64)>,
}

impl Machine {
    fn new(disk: Disk, author: Author) -> Self {
        Self { disk, author, clock_error: 0, node_clock_error: 0, started: 0, age: 0 }
    }

    fn server<'a>(&'a mut self, destination: &'a mut Destination, secs: i64) -> Server<'a> {
        let now = Timestamp::from_secs(secs + self.clock_error);
        Server { disk: &mut self.disk, destination, author: self.author, now, started: self.started }
    }
}

impl World {
    pub fn new(seed: u64, rules: Rules) -> Self {
        let state = State {
            identity: Rc::new(identity("")),
            revision: 1,
            records: Rc::default(),
            inheritance: Inheritance::default(),
            used: Vec::new(),
            version: Version::default(),
        };
        let mut site = Machine::new(Disk::new(state, 0), Author::Site);
        let mut destination = Destination {
            rules,
            keep: [1, 2, 5][(seed % 3) as usize],
            retention: Retention { last: [1, 3][(seed % 2) as usize], daily: 2, ..Retention::default() },
            snapshots: Vec::new(),
            listing: Listing::default(),
            backups: Vec::new(),
            counter: 0,
        };
        start(&mut site, &mut destination, START);
        Self {
            judge: Judge::default(),
            random: seed,
            secs: START,
            image: site.disk.clone(),
            site,
            rival: None,
            destination,
            log: Vec::new(),
        }
    }

    pub fn run(&mut self) -> Result<(), Fault> {
        self.apply(Event::Move, Author::Site)?;
        let trouble_percent = self.pick(&[0, 5, 15, 30]);
        for _ in 0..self.below(EVENTS_MAX) {
            let pause = self.pick(&[0, 1, 60, HOUR, 12 * HOUR, 3 * DAY]);
            self.secs += pause;
            let rival = self.rival.as_ref().map(|rival| rival.author).filter(|_| self.below(2) == 0);
            let (event, author) = match self.below(100) {
                percent if percent < trouble_percent => (self.pick(&TROUBLES), Author::Site),
                percent if percent >= 80 => (self.pick(&OPERATIONS), Author::Site),
                _ => (self.pick(&WORK), rival.unwrap_or(Author::Site)),
            };
            self.apply(event, author)?;
        }
        self.apply(Event::Drill, Author::Site)?;
        self.run_alone()
    }

    pub(crate) fn describe(&self) -> String {
        let mut text = String::new();
        for (author, event, counter) in &self.log {
            text += &format!("{author:?}: {event:?} at file {counter}\n");
        }
        for file in &self.destination.snapshots {
            text += &format!("{:?} {:?} {:?} {:?}\n", file.author, file.state.version, file.damage, file.saved);
        }
        for entry in &self.destination.listing.entries {
            text +=
                &format!("{:?} {} {:?}\n", self.destination.backup(&entry.id), entry.time, entry.provenance.sequence);
        }
        text + &format!("the site is {:?}", self.site.disk.state.identity)
    }

    /// Long after all wrong clocks, the site saves once a day until everything earlier should have expired.
    fn run_alone(&mut self) -> Result<(), Fault> {
        self.rival = None;
        self.site.clock_error = 0;
        self.site.node_clock_error = 0;
        self.secs += 2 * YEAR;

        let since = self.destination.counter;
        for _ in 0..=QUIET_DAYS {
            self.secs += DAY;
            self.apply(Event::Snapshot(Reason::Schedule), Author::Site)?;
            self.apply(Event::Backup, Author::Site)?;
        }
        self.judge.check_the_past_has_expired(&self.destination, &self.site.disk, since)?;
        self.apply(Event::Drill, Author::Site)
    }

    fn apply(&mut self, event: Event, author: Author) -> Result<(), Fault> {
        let since = self.destination.counter;
        self.log.push((author, event, since));

        if WORK.contains(&event) {
            self.work(event, author);
        } else {
            self.operate(event)?;
        }

        self.judge.follow(&self.destination, &self.site.disk, since);
        self.judge.check_nothing_is_lost(&self.destination)
    }

    fn work(&mut self, event: Event, author: Author) {
        let writes = self.pick(&[1, 1, 3, 400]);
        let clock_error = self.pick(&CLOCK_ERRORS);
        let node = self.pick(&["a", "b", "a-b"]);

        let machine = self.rival.as_mut().filter(|_| author != Author::Site).unwrap_or(&mut self.site);
        if matches!(event, Event::Write | Event::Backup | Event::Move) {
            machine.disk.state.revision += writes;
            self.judge.write(&mut machine.disk.state.version);
        }
        match event {
            Event::Snapshot(reason) => machine.server(&mut self.destination, self.secs).save(reason),
            Event::Backup => {
                let node_time = Timestamp::from_secs(self.secs + machine.node_clock_error);
                machine.server(&mut self.destination, self.secs).back_up(node_time);
            }
            Event::Move => {
                machine.node_clock_error = clock_error;
                machine.server(&mut self.destination, self.secs).save(Reason::VolumeChange);
            }
            Event::WrongClock => machine.clock_error = clock_error,
            Event::Rename | Event::Restart => {
                machine.disk.node = if event == Event::Rename { node } else { machine.disk.node };
                start(machine, &mut self.destination, self.secs);
            }
            _ => (),
        }

        // A snapshot that has begun an incarnation lacks the note of that incarnation.
        machine.disk.state.settle(&self.destination.listing);

        // A copy that saves alone for a week has become the site.
        machine.age += usize::from(matches!(event, Event::Snapshot(_) | Event::Backup | Event::Move));
        self.rival.take_if(|rival| rival.age + 1 >= QUIET_DAYS);
    }

    fn operate(&mut self, event: Event) -> Result<(), Fault> {
        let id = self.destination.next_number();
        self.judge.disturbances += usize::from(TROUBLES.contains(&event) && event != Event::RollBack);
        match event {
            Event::TakeImage => self.image = self.site.disk.clone(),
            Event::Drill => drop(self.restore(id)?),
            Event::RemoveRival => self.rival = None,
            Event::DamageSnapshot => {
                let damage = self.pick(&[Damage::Start, Damage::End]);
                if let Some(at) = self.recent(self.destination.snapshots.len()) {
                    self.destination.snapshots[at].damage.get_or_insert(damage);
                }
            }
            Event::DamageBackup => {
                if let Some(at) = self.recent(self.destination.listing.entries.len()) {
                    let entry = self.destination.listing.entries.remove(at);
                    self.destination.listing.parents.remove(&entry.id);
                }
            }
            Event::RestoreCopy => {
                if let Some(disk) = self.restore(id)? {
                    self.add_rival(disk, Author::Copy);
                }
            }
            Event::Clone | Event::CloneAndReset => {
                let mut disk = if self.below(2) == 0 { self.image.clone() } else { self.site.disk.clone() };
                if event == Event::CloneAndReset {
                    disk.reset(id);
                }
                self.add_rival(disk, if event == Event::Clone { Author::Twin } else { Author::Copy });
            }
            _ => self.replace_disk(event, id)?,
        }
        Ok(())
    }

    /// The events after which the site starts with another state.
    fn replace_disk(&mut self, event: Event, id: u64) -> Result<(), Fault> {
        match event {
            Event::Reset => self.site.disk.reset(id),
            Event::RollBack => {
                self.judge.rollbacks += 1;
                self.site.disk = self.image.clone();
                // An image with the memory of a virtual machine goes on without a start.
                if self.below(4) == 0 {
                    return Ok(());
                }
            }
            Event::GoBack => {
                let Some(at) = self.recent(self.destination.snapshots.len()) else { return Ok(()) };
                let disk = &mut self.site.disk;
                let given_up = disk.state.version;
                disk.restore(&self.destination.snapshots[at].state, id);

                // With the snapshot of another branch, the person has chosen the backups of that branch too.
                disk.last_backup.take_if(|_| !self.judge.contains(given_up, disk.state.version));
                self.judge.go_back(&mut disk.state.version, given_up);
            }
            _ => {
                let Some(disk) = self.restore(id)? else { return Ok(()) };
                let old = std::mem::replace(&mut self.site.disk, disk);
                if event == Event::ReplaceMachine {
                    self.add_rival(old, Author::Twin);
                }
            }
        }
        start(&mut self.site, &mut self.destination, self.secs);
        Ok(())
    }

    /// `skiff restore` on a new machine. Where it asks, a person names the site's last snapshot.
    fn restore(&mut self, id: u64) -> Result<Option<Disk>, Fault> {
        let chosen = self.destination.choose_snapshot();
        self.judge.check_snapshot(&self.destination, chosen)?;
        let Some(snapshot) = chosen.or(self.judge.newest_snapshot(&self.destination)) else { return Ok(None) };

        let mut disk = Disk::new(snapshot.state.clone(), id);
        disk.restore(&snapshot.state, id);
        disk.state.settle(&self.destination.listing);

        let chooser = if chosen.is_some() { Chooser::Command } else { Chooser::Person };
        let backup = self.destination.choose_backup(&disk.state, chooser, Timestamp::from_secs(self.secs));
        self.judge.check_backup(&self.destination, snapshot, backup)?;
        disk.state.used.extend(backup.map(|backup| backup.id.clone()));
        disk.last_backup = backup.map(|backup| backup.number);
        Ok(Some(disk))
    }

    fn add_rival(&mut self, disk: Disk, author: Author) {
        let mut rival = Machine::new(disk, author);
        rival.clock_error = self.pick(&CLOCK_ERRORS);
        start(&mut rival, &mut self.destination, self.secs);
        self.rival = Some(rival);
    }

    /// An index into a list of this length, most often the last.
    fn recent(&mut self, len: usize) -> Option<usize> {
        len.checked_sub(self.pick(&[1, 1, 2, 3]))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// SplitMix64, so that a seed means the same history in every version.
    fn below(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }
}

fn start(machine: &mut Machine, destination: &mut Destination, secs: i64) {
    machine.started = destination.counter;
    let mut server = machine.server(destination, secs);
    server.look();
    server.disk.state.settle(&server.destination.listing);
    server.update_records();
}
