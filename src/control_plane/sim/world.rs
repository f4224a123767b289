//! A simulated cluster with clients, watchers and faults.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::check::history::{Answer, Call, Change, Want};
use super::client::{self, Client};
use super::disk::Faults;
use super::net::{LinkConditions, SimNet};
use super::record::Record;
use super::rng::SimRng;
use super::server::{Server, StartError};
use super::watcher;
use skiff_base::service::Scope;
use skiff_store::{Change as Move, Health, LogLimits, Outcome, RingLimits, Store};

/// Timeout for a healed cluster to accept writes, and for all its servers to catch up.
const RECOVERY_MAX: Duration = Duration::from_secs(90);
/// One bad disk of three may hold up writes for so long.
const BAD_DISK_DELAY_MAX: Duration = Duration::from_secs(15);
const CLIENTS: usize = 4;
const WATCHERS: usize = 3;

pub struct World {
    pub rng: SimRng,
    pub net: SimNet,
    pub servers: Vec<Server>,
    pub record: Record,
    root: PathBuf,
    limits: (LogLimits, RingLimits),
    /// The members known to clients.
    ids: Arc<Mutex<Vec<u64>>>,
    users: Scope,
    /// Leases are renewed with volatile writes, so servers may differ in them.
    pub renews: bool,
    pub injected_faults: BTreeMap<&'static str, u32>,
    paused: BTreeSet<usize>,
}

/// Voters and other members according to `store`.
fn known_to(store: &Store) -> (BTreeSet<u64>, BTreeSet<u64>) {
    let members = store.members().borrow().clone();
    let others = members.learners.iter().chain(&members.voters_outgoing).chain(&members.learners_next);
    (members.voters.iter().copied().collect(), others.copied().collect())
}

impl World {
    /// Creates a cluster of random size in `root`.
    pub async fn found(root: &Path, rng: SimRng, record: Record) -> Self {
        Self::found_among(&[1, 1, 1, 3, 3, 3, 3, 3, 5, 2], root, rng, record).await
    }

    /// Creates a cluster of one of these sizes.
    pub(crate) async fn found_among(sizes: &[usize], root: &Path, rng: SimRng, record: Record) -> Self {
        let limits = (
            LogLimits { bytes: rng.below(16_384), entries: rng.within(20..200) as usize },
            RingLimits { events: rng.within(10..200) as usize, ..RingLimits::default() },
        );
        let users = Scope::root("users");
        let net = SimNet::new(rng.fork(), record.trace.clone(), Scope::root("sky"));
        let mut world = Self {
            net,
            servers: Vec::new(),
            record,
            root: root.to_owned(),
            limits,
            ids: Arc::default(),
            users,
            renews: false,
            injected_faults: BTreeMap::new(),
            paused: BTreeSet::new(),
            rng,
        };
        let size = sizes[world.rng.below(sizes.len() as u64) as usize];
        world.renews = size == 1 || world.rng.percent(50);
        world.add(true).await;
        for _ in 1..size {
            let place = world.add(false).await;
            world.join(place).await;
        }
        world.record.trace.note(|| format!("a cluster of {size}, {:?}", world.limits));
        world
    }

    pub(crate) fn is_single(&self) -> bool {
        self.servers.len() == 1
    }

    async fn add(&mut self, founds: bool) -> usize {
        let place = self.servers.len();
        let mut server = Server::new(place, &self.root, founds, self.limits, self.rng.fork(), &self.record);
        if let Err(error) = server.start(&self.net, &self.record).await {
            self.record.fault(format!("server {place} cannot begin: {error:?}"));
        }
        self.servers.push(server);
        self.publish_ids();
        place
    }

    fn publish_ids(&self) {
        let known = self.servers.iter().filter(|server| !server.is_removed).map(|server| server.id).collect();
        *self.ids.lock() = known;
    }

    /// Adds a new server and waits until it votes.
    async fn join(&mut self, place: usize) -> bool {
        let id = self.servers[place].id;
        let deadline = Instant::now() + RECOVERY_MAX;
        while Instant::now() < deadline {
            if let Some(leader) = self.leader() {
                let known = leader.members().borrow().clone();
                if known.voters.contains(&id) && known.voters_outgoing.is_empty() {
                    return true;
                }
                if !known.contains(id) {
                    let asked = tokio::time::timeout(Duration::from_secs(5), leader.change_members(Move::Add(id)));
                    drop(asked.await); // repeated if it failed
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        false
    }

    /// Removes the server with this ID from the cluster; returns whether it succeeded.
    async fn take_out(&self, id: u64) -> bool {
        let deadline = Instant::now() + RECOVERY_MAX;
        while Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(300)).await;
            let Some(leader) = self.leader() else { continue };
            if !leader.members().borrow().contains(id) {
                return true;
            }
            let _ = tokio::time::timeout(Duration::from_secs(5), leader.change_members(Move::Remove(id))).await;
        }
        false
    }

    /// The leader with the newest term.
    pub fn leader(&self) -> Option<Store> {
        let running = self.servers.iter().filter(|server| !self.paused.contains(&server.place));
        let stores = running.filter_map(Server::store).filter(|store| store.leads());
        stores.max_by_key(|store| store.role().borrow().term()).cloned()
    }

    /// Starts clients and watchers.
    pub fn start_clients(&self) {
        let known = self.ids.clone();
        let ids = move || known.lock().clone();
        for number in 0..CLIENTS {
            let client = Client {
                number,
                net: self.net.clone(),
                ids: ids.clone(),
                rng: self.rng.fork(),
                record: self.record.clone(),
                pause_ms: [50, 800, 3_000, 6_000][number % 4],
                known: BTreeMap::new(),
                leader: None,
                renews: self.renews,
            };
            let stop = self.users.clone();
            self.users.spawn("client", async move { client.run(stop).await });
        }
        for number in 0..WATCHERS {
            let (net, ids, rng, record) = (self.net.clone(), ids.clone(), self.rng.fork(), self.record.clone());
            let stop = self.users.clone();
            self.users.spawn("watcher", async move {
                tokio::select! {
                    biased;
                    () = watcher::wander(number, net, ids, rng, record) => (),
                    () = stop.stopping() => (),
                }
            });
        }
    }

    /// Injects faults for this long.
    pub(crate) async fn inject_faults(&mut self, long: Duration) {
        let end = Instant::now() + long;
        while Instant::now() < end && !self.record.is_faulty() {
            self.inject_fault().await;
            let hold = self.rng.within(50..12_000);
            self.wait(Duration::from_millis(hold)).await;
            if self.rng.percent(70) {
                self.heal(false).await;
                let quiet = self.rng.within(10..8_000);
                self.wait(Duration::from_millis(quiet)).await;
            }
        }
    }

    /// Lets time pass and compares servers meanwhile.
    async fn wait(&self, long: Duration) {
        let end = Instant::now() + long;
        while Instant::now() < end {
            let rest = end.duration_since(Instant::now());
            tokio::time::sleep(rest.min(Duration::from_millis(500))).await;
            self.compare();
        }
    }

    fn compare(&self) {
        if self.is_single() {
            return; // volatile writes may be lost after a crash
        }
        for server in &self.servers {
            if let Some(store) = server.store() {
                self.record.state(server.place, &store.state(), self.renews);
            }
        }
    }

    fn random_server(&self) -> usize {
        self.rng.below(self.servers.len() as u64) as usize
    }

    async fn inject_fault(&mut self) {
        let one = self.random_server();
        let leader = self.leader().and_then(|leader| self.servers.iter().position(|it| it.id == leader.id()));
        let one = leader.filter(|_| self.rng.percent(40)).unwrap_or(one);
        let what = match self.rng.below(23) {
            0..3 => self.cut_power(one).await,
            3 => self.cut_power_everywhere().await,
            4 => {
                self.servers[one].crash(false, &self.net, &self.record).await;
                "kill"
            }
            5 => {
                let politely = self.rng.percent(60);
                self.resume(one);
                self.servers[one].stop(politely, &self.net, &self.record).await;
                "stop"
            }
            6 | 7 => {
                self.servers[one].pause();
                self.paused.insert(one);
                "pause"
            }
            8..11 => self.partition(one),
            11 | 12 => {
                self.net.set_conditions(LinkConditions {
                    delay_micros: 100..self.rng.within(2..600) * 1_000,
                    lost_percent: self.rng.below(30),
                    twice_percent: self.rng.below(20),
                });
                "bad links"
            }
            13 => self.set_faults(one, "full disk", Faults { full: true, ..Faults::default() }),
            14 => {
                let slow = self.rng.within(5..400);
                self.set_faults(one, "slow disk", Faults { slow, ..Faults::default() })
            }
            15 => self.set_faults(one, "failed fsync", Faults { fails_to_sync: true, ..Faults::default() }),
            16 => self.corrupt(one).await,
            19 => self.set_faults(one, "failed reads", Faults { fails_to_read: true, ..Faults::default() }),
            17 => {
                let by_ms = self.rng.below(200_000_000) as i64 - 100_000_000;
                self.servers[one].clock.jump(by_ms);
                "clock jump"
            }
            18 => {
                if let Some(leader) = self.leader() {
                    leader.resign().await;
                }
                "resign"
            }
            21 => {
                let hangs_until = Some(Instant::now() + Duration::from_secs(self.rng.within(1..30)));
                self.set_faults(one, "hung disk", Faults { hangs_until, ..Faults::default() })
            }
            22 => self.outlast_bad_disk(one).await,
            _ if self.loses_state_next() => self.lose_state(one).await,
            _ => self.replace(one).await,
        };
        self.record.trace.note(|| format!("injected into server {one}: {what}"));
        *self.injected_faults.entry(what).or_default() += 1;
    }

    fn resume(&mut self, place: usize) {
        self.paused.remove(&place);
        self.servers[place].resume();
    }

    async fn cut_power(&mut self, one: usize) -> &'static str {
        if self.rng.percent(60) {
            self.servers[one].disk.cut_soon(self.rng.below(60));
            self.wait(Duration::from_millis(self.rng.below(3_000))).await;
        }
        self.resume(one);
        self.servers[one].crash(true, &self.net, &self.record).await;
        "power cut"
    }

    async fn cut_power_everywhere(&mut self) -> &'static str {
        for place in 0..self.servers.len() {
            self.resume(place);
            self.servers[place].crash(true, &self.net, &self.record).await;
        }
        "power cut everywhere"
    }

    fn set_faults(&mut self, one: usize, what: &'static str, faults: Faults) -> &'static str {
        self.servers[one].disk.set(faults);
        what
    }

    /// With nothing else wrong, the other servers have to take writes while this one's disk stays bad.
    async fn outlast_bad_disk(&mut self, one: usize) -> &'static str {
        if !self.others_decide() || self.servers[one].is_removed || !self.can_lose_one().await {
            return "nothing";
        }
        // An earlier hang has to end first.
        self.wait(Duration::from_secs(30)).await;

        let hangs_until = Some(Instant::now() + 2 * BAD_DISK_DELAY_MAX);
        let none = Faults::default();
        let all =
            [Faults { full: true, ..none }, Faults { fails_to_sync: true, ..none }, Faults { hangs_until, ..none }];
        let faults = all[self.rng.below(all.len() as u64) as usize];
        self.servers[one].disk.set(faults);
        if self.write_within(BAD_DISK_DELAY_MAX).await.is_none() {
            self.fault(format!("nothing can be written while only the disk of server {one} is bad: {faults:?}"));
        }
        "lasting bad disk"
    }

    fn partition(&mut self, one: usize) -> &'static str {
        let count = self.servers.len();
        let others: Vec<usize> = (0..count).filter(|other| *other != one).collect();
        match self.rng.below(5) {
            0 => {
                for other in others {
                    self.net.block(one, other);
                    self.net.block(other, one);
                }
                "isolation"
            }
            1 => {
                let side: BTreeSet<usize> = (0..count).filter(|_| self.rng.percent(50)).collect();
                for a in 0..count {
                    for b in (0..count).filter(|b| side.contains(&a) != side.contains(b)) {
                        self.net.block(a, b);
                    }
                }
                "partition"
            }
            2 => {
                others.iter().for_each(|other| self.net.block(one, *other));
                "deaf others"
            }
            3 => {
                others.iter().for_each(|other| self.net.block(*other, one));
                "deafness"
            }
            _ => {
                if let Some(other) = self.rng.pick(&others) {
                    self.net.block(one, *other);
                    if self.rng.percent(50) {
                        self.net.block(*other, one);
                    }
                }
                "broken link"
            }
        }
    }

    /// Corrupts a snapshot or the state database, never both.
    async fn corrupt(&mut self, one: usize) -> &'static str {
        if self.servers[one].is_corrupted || !self.servers[one].is_running() {
            return "nothing";
        }
        self.resume(one);
        self.servers[one].crash(false, &self.net, &self.record).await;
        let part = format!("/{one}/store/{}", if self.rng.percent(50) { "snapshots/" } else { "checkpoint" });
        if let Some(path) = self.servers[one].disk.corrupt(&part) {
            self.record
                .trace
                .note(|| format!("a bit turned over in {}", path.file_name().unwrap_or_default().display()));
            self.servers[one].is_corrupted = true;
        }
        "bit corrupt"
    }

    /// Alternates between replacing a server and losing its state.
    fn loses_state_next(&self) -> bool {
        let times = |what| self.injected_faults.get(what).copied().unwrap_or_default();
        (times("replace") + times("lost state")) % 2 == 1
    }

    /// Whether the remaining servers have a majority without one of them; never true for two.
    fn others_decide(&self) -> bool {
        self.servers.iter().filter(|server| !server.is_removed).count() > 2
    }

    /// Heals all faults and waits until the cluster tolerates losing any server.
    async fn can_lose_one(&mut self) -> bool {
        self.heal(true).await;
        let can = self.is_whole_soon().await;
        if !can {
            self.fault("not everybody knows who belongs to the cluster though nothing is broken any more".to_owned());
        }
        can
    }

    /// A server loses both copies of its state: it is removed under its old member ID and added under a new one.
    async fn lose_state(&mut self, one: usize) -> &'static str {
        if !self.others_decide() || self.servers[one].is_removed || !self.can_lose_one().await {
            return "nothing";
        }
        let ruined = self.servers[one].lose_state(&self.net, &self.record).await;
        self.publish_ids();
        match ruined {
            Ok(Some(old)) if self.take_out(old).await && self.join(one).await => (),
            Ok(Some(_)) => self.fault(format!("server {one} is not taken in again by a cluster without faults")),
            Ok(None) => return "damage that the log makes good",
            Err(error) => self.fault(format!("server {one} needs a human after it lost its state: {error:?}")),
        }
        "lost state"
    }

    /// A server is lost permanently and a new one is added.
    async fn replace(&mut self, one: usize) -> &'static str {
        if self.servers.len() == 1 || self.servers.len() > 8 || self.servers[one].is_removed {
            return "nothing";
        }
        if !self.can_lose_one().await {
            return "replace";
        }
        let id = self.servers[one].id;
        if self.rng.percent(50) && self.others_decide() {
            self.servers[one].crash(true, &self.net, &self.record).await;
            tokio::time::sleep(Duration::from_millis(self.rng.below(6_000))).await;
        }
        self.servers[one].is_removed = self.take_out(id).await;
        if !self.servers[one].is_removed {
            self.fault(format!("server {one} cannot be removed from a cluster without faults"));
            return "replace";
        }
        let place = self.add(false).await;
        if !self.join(place).await {
            self.fault(format!("server {place} cannot join a cluster without faults"));
        }
        if self.rng.percent(50) {
            self.servers[one].crash(true, &self.net, &self.record).await; // or keeps running as a removed member
        }
        "replace"
    }

    /// Records a fault with the view of every server.
    fn fault(&self, what: String) {
        for server in &self.servers {
            let Some(store) = server.store() else { continue };
            let (place, id, role, health) = (server.place, server.id, *store.role().borrow(), store.health());
            let (members, revision) = (store.members().borrow().clone(), store.state().revision());
            self.record.trace.note(|| {
                format!("server {place} is {id}: {role:?} at {revision}, {:?}, {members:?}", *health.borrow())
            });
        }
        self.record.fault(what);
    }

    /// Waits until every member knows all members, because before that the cluster tolerates fewer failures.
    async fn is_whole_soon(&self) -> bool {
        let deadline = Instant::now() + RECOVERY_MAX;
        while Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let Some(leader) = self.leader() else { continue };
            let members = known_to(&leader);
            let mut others = self.servers.iter().filter(|server| leader.members().borrow().contains(server.id));
            if others.all(|server| server.store().is_some_and(|store| known_to(store) == members)) {
                return true;
            }
        }
        false
    }

    /// Heals all faults, or some.
    pub async fn heal(&mut self, all: bool) {
        let some = |rng: &SimRng| all || rng.percent(75);
        if some(&self.rng) {
            self.net.unblock_all();
        }
        if some(&self.rng) {
            self.net.set_conditions(LinkConditions::default());
        }
        for place in 0..self.servers.len() {
            if some(&self.rng) {
                self.resume(place);
            }
            if some(&self.rng) {
                self.servers[place].disk.set(Faults::default());
                let failed = self.servers[place]
                    .store()
                    .is_some_and(|store| matches!(*store.health().borrow(), Health::LogFailed { .. }));
                if failed {
                    self.resume(place);
                    self.servers[place].stop(false, &self.net, &self.record).await;
                }
            }
            let is_gone = self.servers[place].is_removed;
            if some(&self.rng) && !self.servers[place].is_running() && (!is_gone || self.rng.percent(10)) {
                self.start(place).await;
            }
        }
    }

    async fn start(&mut self, place: usize) {
        let is_spoiled = self.servers[place].disk.faults() != Faults::default();
        match self.servers[place].start(&self.net, &self.record).await {
            Ok(()) => (),
            Err(error) if is_spoiled => {
                let why = format!("{error:?}").replace(&*self.root.to_string_lossy(), "");
                self.record.trace.note(|| format!("server {place} cannot start: {why}"));
                self.servers[place].disk.cut();
            }
            Err(StartError::TooLong) => self.record.fault(format!("server {place} does not open")),
            Err(StartError::Refused(error)) => {
                let chain = skiff_base::error::ErrorChain(&error).to_string();
                self.record.fault(format!("server {place} needs a human: {chain}"));
            }
        }
        self.publish_ids();
    }

    /// Heals all faults, stops the clients, and verifies that all servers agree.
    pub async fn settle(&mut self) {
        self.heal(true).await;
        if !self.users.stop(Duration::from_secs(120)).await {
            self.record.fault("a client waits for ever");
        }
        self.heal(true).await;
        let Some(revision) = self.write_within(RECOVERY_MAX).await else {
            return self.fault("nothing can be written though nothing is broken any more".to_owned());
        };
        for server in self.servers.iter().filter(|server| !server.is_removed) {
            let Some(store) = server.store() else {
                self.record.fault(format!("server {} is not there", server.place));
                continue;
            };
            let reached = store.reached(skiff_object::Revision(revision));
            if tokio::time::timeout(RECOVERY_MAX, reached).await.is_err() {
                self.record.fault(format!("server {} never gets to revision {revision}", server.place));
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        self.compare();
    }

    async fn write_within(&self, limit: Duration) -> Option<u64> {
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let Some(leader) = self.leader() else { continue };
            let value = self.record.now() + 1;
            let change = Change { key: "pods/end/end".into(), want: Want::Anything, value: Some(value) };
            let invoked = self.record.now();
            let command = client::command(std::slice::from_ref(&change), 0);
            let answer = match tokio::time::timeout(Duration::from_secs(2), leader.propose(command)).await {
                Ok(Ok(Outcome::Committed { revision, .. })) => Answer::Written { revision: revision.0 },
                Ok(Err(skiff_store::ProposeError::Unknown)) | Err(_) => Answer::Lost,
                Ok(_) => continue,
            };
            self.record.op(CLIENTS, Call::Write(vec![change]), invoked, answer.clone());
            if let Answer::Written { revision } = answer {
                return Some(revision);
            }
        }
        None
    }

    /// Stops all servers.
    pub async fn end(&mut self) {
        for place in 0..self.servers.len() {
            self.resume(place);
            self.servers[place].stop(false, &self.net, &self.record).await;
        }
    }
}
