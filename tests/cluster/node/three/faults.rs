//! Faults to inject into the servers, and the invariants that must hold during and after them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use skiff_base::clock::SystemClock;
use skiff_object::Timestamp;
use skiff_object::tree::json;

use super::history::Record;
use super::lan::Lan;
use super::machine::{Machine, until};
use super::workload::{Outcome, Servers, send};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    LeaderKilled,
    FollowerKilled,
    LeaderHeldStill,
    FollowerHeldStill,
    LeaderAlone,
    LeaderHearsNobody,
    NobodyHearsLeader,
    TwoCannotMeet,
    AllApart,
    SlowAndLossy,
    LeadersDiskFull,
    FollowersDiskFull,
    Replaced,
    LongAway,
    RestartedInTurn,
    LeadersClockJumps,
    FollowersClockJumps,
    ClocksDisagree,
    ClocksYearsOff,
    StartedYearsOff,
}

impl Fault {
    pub fn sets_clocks(self) -> bool {
        use Fault::{ClocksDisagree, ClocksYearsOff, FollowersClockJumps, LeadersClockJumps, StartedYearsOff};
        let all = [ClocksDisagree, ClocksYearsOff, FollowersClockJumps, LeadersClockJumps, StartedYearsOff];
        all.contains(&self)
    }
}

pub const FAULTS: &[Fault] = &[
    Fault::LeaderKilled,
    Fault::FollowerKilled,
    Fault::LeaderHeldStill,
    Fault::FollowerHeldStill,
    Fault::LeaderAlone,
    Fault::LeaderHearsNobody,
    Fault::NobodyHearsLeader,
    Fault::TwoCannotMeet,
    Fault::AllApart,
    Fault::LeadersDiskFull,
    Fault::FollowersDiskFull,
    Fault::Replaced,
    Fault::RestartedInTurn,
    Fault::LongAway,
    Fault::SlowAndLossy,
    Fault::LeadersClockJumps,
    Fault::FollowersClockJumps,
    Fault::ClocksDisagree,
    Fault::ClocksYearsOff,
    Fault::StartedYearsOff,
];

/// More than the log retains: 32 MiB of history, plus a quarter of that until the next compaction.
const MISSED_BYTES: usize = 48 << 20;
const LARGE_BYTES: usize = 350_000;
/// The number of large objects.
const LARGE: usize = 8;
/// In another namespace, to keep the workload's lists small.
const LARGE_PATH: &str = "/api/v1/namespaces/default/configmaps";
/// Logged by a server that caught up from a snapshot.
const SNAPSHOT_INSTALLED: &str = "installed the leader's snapshot";

const MINUTE_SECS: i32 = 60;
const DAY_SECS: i32 = 24 * 60 * MINUTE_SECS;
const YEAR_SECS: i32 = 365 * DAY_SECS;
/// Offsets at which all certificates stay valid: server certificates last a year and are backdated by an hour.
const CLOCK_JUMPS: [i32; 5] = [3 * DAY_SECS, -50 * MINUTE_SECS, 200 * DAY_SECS, -20 * MINUTE_SECS, 0];
/// Offsets at which certificates are invalid: those of servers expired, the CAs expired too, and none valid yet.
const CLOCK_YEARS: [i32; 3] = [2 * YEAR_SECS, 12 * YEAR_SECS, -30 * YEAR_SECS];
/// Tolerance when comparing the clocks of the test and a server.
const LATE_SECS_MAX: i64 = 30;

/// Duration of a fault.
const FAULT_DURATION: Duration = Duration::from_millis(2_500);
const DELAY: Duration = Duration::from_millis(200);
const LOSS_PERCENT: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Readiness {
    Ready,
    Unready,
}

pub struct Trial<'a> {
    pub root: &'a Path,
    pub lan: &'a Lan,
    pub machines: &'a mut Vec<Machine>,
    pub servers: &'a Servers,
    pub record: &'a Record,
}

impl Trial<'_> {
    /// Injects the fault and waits for the cluster to recover.
    pub async fn inject(&mut self, fault: Fault) {
        use Fault::{FollowerHeldStill, FollowerKilled, LeaderHeldStill, LeaderKilled};
        let leader = self.leader().await;
        let follower = (leader + 1) % self.machines.len();
        match fault {
            LeaderKilled => self.killed(leader).await,
            FollowerKilled => self.killed(follower).await,
            LeaderHeldStill => self.paused(leader).await,
            FollowerHeldStill => self.paused(follower).await,
            Fault::LeadersDiskFull => self.disk_full(leader).await,
            Fault::FollowersDiskFull => self.disk_full(follower).await,
            Fault::Replaced => self.replaced(follower).await,
            Fault::LongAway => self.long_away(follower).await,
            Fault::RestartedInTurn => self.rolling_restart().await,
            Fault::LeadersClockJumps => self.clock_jumps(leader).await,
            Fault::FollowersClockJumps => self.clock_jumps(follower).await,
            Fault::ClocksDisagree => self.clocks_disagree(leader).await,
            Fault::ClocksYearsOff => self.clocks_years_off(leader, follower).await,
            Fault::StartedYearsOff => self.started_years_off(follower).await,
            _ => self.network_fault(fault, leader, follower).await,
        }
        self.wait_for_writes(&format!("after {fault:?}")).await;
        let mut names: Vec<String> = self.machines.iter().map(Machine::name).collect();
        names.sort();
        for machine in self.machines.iter() {
            machine.ready().await;
            let all = async || machine.members().await.is_some_and(|(_, voters)| is_same(voters, &names));
            until(&format!("all servers are voters after {fault:?}"), all).await;
        }
    }

    /// The index of the leader, according to any server.
    async fn leader(&self) -> usize {
        let mut leader = None;
        until("a leader is known", async || {
            for machine in self.machines.iter() {
                if let Some((number, _)) = machine.members().await {
                    leader = self.machines.iter().position(|it| it.number == number);
                }
            }
            leader.is_some()
        })
        .await;
        leader.expect("a server of ours")
    }

    /// Waits until more writes are acknowledged.
    async fn wait_for_writes(&self, when: &str) {
        let before = self.record.written();
        until(&format!("writes continue {when}"), async || self.record.written() > before + 10).await;
    }

    async fn killed(&mut self, victim: usize) {
        self.machines[victim].kill();
        self.wait_for_writes("without the killed server").await;
        self.machines[victim].start();
    }

    async fn paused(&mut self, victim: usize) {
        self.machines[victim].signal(Signal::SIGSTOP);
        tokio::time::sleep(FAULT_DURATION).await;
        self.wait_for_writes("without the paused server").await;
        self.wait_for_endpoints(victim, Readiness::Unready).await;
        self.machines[victim].signal(Signal::SIGCONT);
        self.wait_for_endpoints(victim, Readiness::Ready).await;
    }

    /// Waits until the Service `kubernetes` lists all servers, and all others as ready.
    async fn wait_for_endpoints(&self, victim: usize, readiness: Readiness) {
        const PATH: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
        let remote = self.servers.read().expect("the servers")[(victim + 1) % self.machines.len()].clone();
        until(&format!("the endpoint of server {victim} is {readiness:?}"), async || {
            let Outcome::Answer(200, slice) = send(&remote, "GET", PATH, None).await else { return false };
            self.machines.iter().enumerate().all(|(index, machine)| {
                let ready = index != victim || readiness == Readiness::Ready;
                let endpoint = json!({"addresses": [self.lan.address(machine.number)], "conditions": {"ready": ready}});
                slice["endpoints"].as_array().is_some_and(|all| all.contains(&endpoint))
            })
        })
        .await;
    }

    async fn network_fault(&mut self, fault: Fault, leader: usize, follower: usize) {
        let number = |index: usize| self.machines[index].number;
        let numbers: Vec<usize> = self.machines.iter().map(|machine| machine.number).collect();
        let (leader, follower) = (number(leader), number(follower));
        let others: Vec<usize> = numbers.iter().copied().filter(|number| *number != leader).collect();
        match fault {
            Fault::LeaderAlone => self.lan.isolate(leader, &others),
            Fault::LeaderHearsNobody => others.iter().for_each(|other| self.lan.cut(*other, leader)),
            Fault::NobodyHearsLeader => others.iter().for_each(|other| self.lan.cut(leader, *other)),
            Fault::TwoCannotMeet => self.lan.isolate(leader, &[follower]),
            Fault::AllApart => numbers.iter().for_each(|number| self.lan.isolate(*number, &numbers)),
            _ => self.lan.worsen(DELAY, LOSS_PERCENT),
        }
        tokio::time::sleep(FAULT_DURATION).await;
        if fault != Fault::AllApart {
            self.wait_for_writes(&format!("during {fault:?}")).await;
        }
        self.lan.heal();
    }

    async fn disk_full(&mut self, victim: usize) {
        self.machines[victim].fill_disk();
        tokio::time::sleep(FAULT_DURATION).await;
        self.machines[victim].free_disk();
    }

    /// Replaces the server with a new machine, which installs the leader's snapshot while writes continue.
    async fn replaced(&mut self, victim: usize) {
        let mut gone = self.machines.remove(victim);
        gone.kill();
        let helper = &self.machines[0];
        helper.administer(&["member", "remove", &gone.name()]);
        let newest = self.machines.iter().map(|machine| machine.number).max().unwrap_or(0).max(gone.number);
        let mut machine = Machine::new(self.root, self.lan, newest + 1).joining(helper);
        drop(gone);
        machine.start();
        machine.ready().await;
        assert!(machine.log().contains(SNAPSHOT_INSTALLED), "{}", machine.log());
        let remote = Arc::new(machine.remote().expect("a kubeconfig"));
        self.machines.insert(victim, machine);
        self.servers.write().expect("the servers")[victim] = remote;
    }

    /// The server falls behind the others' retained logs, and installs a snapshot while writes continue.
    async fn long_away(&mut self, victim: usize) {
        self.machines[victim].kill();
        let there = (victim + 1) % self.machines.len();
        let remote = self.servers.read().expect("the servers")[there].clone();
        let mut written = 0;
        for number in 0.. {
            let name = format!("large-{}", number % LARGE);
            let object = json!({
                "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": &*name, "namespace": "default"},
                "data": {"number": number.to_string(), "filling": "x".repeat(LARGE_BYTES)},
            });
            let (method, path) = match number < LARGE {
                true => ("POST", LARGE_PATH.to_owned()),
                false => ("PUT", format!("{LARGE_PATH}/{name}")),
            };
            // A write may time out on a busy machine; the next one makes up for it.
            if let Outcome::Answer(200 | 201, _) = send(&remote, method, &path, Some(object)).await {
                written += LARGE_BYTES;
            }
            if written > MISSED_BYTES {
                break;
            }
        }
        let taken = |machine: &Machine| machine.log().matches(SNAPSHOT_INSTALLED).count();
        let before = taken(&self.machines[victim]);
        self.machines[victim].start();
        self.machines[victim].ready().await;
        let is_taken = async || taken(&self.machines[victim]) > before;
        until("the snapshot is installed", is_taken).await;
    }

    /// A rolling restart, as in an upgrade: no request that a server accepted may fail.
    async fn rolling_restart(&mut self) {
        self.record.forbid_failures(true);
        for index in 0..self.machines.len() {
            self.machines[index].stop().await;
            self.wait_for_writes("while one is restarted").await;
            self.machines[index].start();
            self.machines[index].ready().await;
        }
        self.record.forbid_failures(false);
        // Requests that started meanwhile must finish before the next fault.
        until("all strict requests have finished", async || !self.record.awaits_strict()).await;
    }

    /// The server's clock jumps repeatedly; all servers keep accepting writes.
    async fn clock_jumps(&self, victim: usize) {
        for secs in CLOCK_JUMPS {
            self.machines[victim].set_clock_off(secs);
            self.serves(victim, secs).await;
            tokio::time::sleep(FAULT_DURATION / 4).await;
            self.wait_for_writes(&format!("with a clock that is {secs} s off")).await;
        }
    }

    /// Each server has a different clock offset, and they still reconnect.
    async fn clocks_disagree(&mut self, leader: usize) {
        for (machine, secs) in self.machines.iter().zip(CLOCK_JUMPS) {
            machine.set_clock_off(secs);
        }
        self.machines[leader].kill();
        self.wait_for_writes("while clocks disagree").await;
        self.machines[leader].start_off(CLOCK_JUMPS[2]).await;
        for (index, machine) in self.machines.iter().enumerate() {
            machine.ready().await;
            self.serves(index, if index == leader { CLOCK_JUMPS[2] } else { CLOCK_JUMPS[index] }).await;
        }
        self.reset_clocks();
    }

    /// Two of three clocks are years off while the servers reconnect. Availability is not checked, only recovery after
    /// the clocks are corrected.
    async fn clocks_years_off(&mut self, leader: usize, follower: usize) {
        for years in CLOCK_YEARS {
            self.machines[follower].kill();
            self.machines[leader].set_clock_off(years);
            self.machines[follower].start_off(-years).await;
            tokio::time::sleep(FAULT_DURATION).await;
        }
        self.reset_clocks();
    }

    /// The server starts with a wrong clock, as after a power loss, and the clock is corrected later.
    async fn started_years_off(&mut self, victim: usize) {
        for secs in CLOCK_YEARS {
            self.machines[victim].kill();
            self.machines[victim].start_off(secs).await;
            tokio::time::sleep(FAULT_DURATION).await;
            self.wait_for_writes(&format!("while one started {secs} s off")).await;
            self.machines[victim].set_clock_off(0);
            self.machines[victim].ready().await;
            self.serves(victim, 0).await;
        }
    }

    fn reset_clocks(&self) {
        self.machines.iter().for_each(|machine| machine.set_clock_off(0));
    }

    /// Waits until the server acknowledges writes and reports a clock offset of `secs`.
    async fn serves(&self, index: usize, secs: i32) {
        let remote = self.servers.read().expect("the servers")[index].clone();
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "timely-", "namespace": "default"},
        });
        until(&format!("server {index} serves with a clock {secs} s off"), async || {
            let now = Timestamp::from_nanos(SystemClock::shared().wall_nanos());
            let Some(reported) = self.machines[index].wall_clock().await else { return false };
            let is_set = (reported.secs_since(now) - i64::from(secs)).abs() < LATE_SECS_MAX;
            is_set && matches!(send(&remote, "POST", LARGE_PATH, Some(object.clone())).await, Outcome::Answer(201, _))
        })
        .await;
    }
}

fn is_same(mut names: Vec<String>, wanted: &[String]) -> bool {
    names.sort();
    names == wanted
}
