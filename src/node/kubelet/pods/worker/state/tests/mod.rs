//! The state machine against a simulated node and API, under seeded faults.
//!
//! Calls and probes fail, events are lost, the watch lags, writes of the status are slow, statuses are overwritten and
//! restored, and the kubelet restarts. Some time after the last fault,
//! the machine and the API must be as declared, and the worker idle. `SKIFF_WORKER_SEEDS=7..9` runs
//! other seeds; a failure prints its seed and its history.

mod node;
mod situations;

use std::cell::Cell;

use self::node::{Call, Node, TOKEN_LIFE};
use super::*;
use crate::pods::plan::{Eviction, KillReason};
use crate::pods::seen::State;
use skiff_base::rand::{RandRef, SystemRand};
use skiff_object::Status;
use skiff_object::tree::json;
use skiff_pod::spec::RestartPolicy;

const FAULTS: usize = 25;
/// The longest back-off of each container in turn, with polls in between.
const SETTLING_TIME: Duration = Duration::from_secs(1_800);
/// More passes without a wait are a busy loop.
const PASSES_MAX: u32 = 40;

struct Dice {
    rand: RandRef,
    failure_percent: Cell<usize>,
}

impl Dice {
    fn below(&self, limit: usize) -> usize {
        (self.rand.next_u64() % limit as u64) as usize
    }

    fn fails(&self) -> bool {
        self.below(100) < self.failure_percent.get()
    }

    /// Returns whether the caller hears of a success. Some failed calls have had their effect.
    fn call(&self, effect: impl FnOnce()) -> bool {
        let fails = self.fails();
        if !fails || self.below(3) == 0 {
            effect();
        }
        !fails
    }
}

struct World {
    dice: Dice,
    elapsed: Duration,
    node: Node,
    /// The pod in the API.
    api: PodUpdate,
    /// What the watch has delivered of it.
    cached: PodUpdate,
    /// The containers crash with an odd version of their ConfigMap.
    config_version: u64,
    /// All that the API has had.
    statuses: Vec<Tree>,
    /// The status that is on its way to the API, and the time of its arrival.
    writing: Option<(Tree, Duration)>,
    write_time: Duration,
    /// The IDs of the containers whose liveness probes fail.
    unhealthy: HashSet<String>,
    state: PodState,
    next_pass_at: Duration,
    /// Faults, actions and writes.
    history: Vec<String>,
}

fn random_pod(dice: &Dice) -> NodePod {
    let container = |name: &str| json!({"name": name, "image": "app", "volumeMounts": [{"name": "config"}]});
    let mut sidecar = container("sidecar");
    sidecar.set("restartPolicy", "Always");
    let init: Vec<Tree> = [container("init"), sidecar].into_iter().filter(|_| dice.below(2) == 0).collect();
    let main: Vec<Tree> = ["main1", "main2"].into_iter().take(1 + dice.below(2)).map(container).collect();
    let policy = ["Always", "Always", "OnFailure", "Never"][dice.below(4)];

    let volume = json!({"name": "config", "configMap": {"name": "config"}});
    let spec = json!({"restartPolicy": policy, "initContainers": init, "containers": main, "volumes": [volume]});
    let pod = json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec, "status": {"phase": "Pending"}});
    NodePod::parse(pod.to_string().as_bytes()).unwrap()
}

impl World {
    fn new(seed: u64) -> Self {
        let dice = Dice { rand: SystemRand::seeded(seed), failure_percent: Cell::new(0) };
        let api = PodUpdate::of(Arc::new(random_pod(&dice)));
        let mut node = Node::default();
        node.predecessor_runs = dice.below(4) == 0;
        Self {
            dice,
            elapsed: Duration::ZERO,
            node,
            cached: api.clone(),
            config_version: 0,
            statuses: vec![api.pod.status.clone()],
            writing: None,
            write_time: Duration::ZERO,
            unhealthy: HashSet::new(),
            state: PodState::new(api.clone(), BackOff::default(), Timestamp::UNIX_EPOCH),
            api,
            next_pass_at: Duration::ZERO,
            history: vec![format!("seed {seed}")],
        }
    }

    fn now(&self) -> Now {
        Now { wall: Timestamp::from_secs(1_000_000) + self.elapsed, elapsed: self.elapsed }
    }

    fn note(&mut self, what: impl std::fmt::Debug) {
        self.history.push(format!("{:?} {what:?}", self.elapsed));
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.elapsed + time;
        let mut passes = 0;
        while self.next_pass_at <= end && !self.state.is_finished() {
            passes = if self.next_pass_at > self.elapsed { 0 } else { passes + 1 };
            assert!(passes < PASSES_MAX, "the worker does not rest");
            self.elapsed = self.elapsed.max(self.next_pass_at);
            self.next_pass_at = self.elapsed + self.pass();
            self.run_programs();
        }
        self.elapsed = end;
    }

    /// As `Worker::pass`. Returns the time until the next one.
    fn pass(&mut self) -> Duration {
        self.observe();
        let agenda = self.state.agenda(self.now());
        let begun = self.state.begin();
        for action in &agenda.actions {
            let outcome = self.execute(action, &begun);
            self.note((action, &outcome));
            if self.state.record(action, &begun, outcome, self.now()).is_break() {
                break;
            }
            if self.dice.fails() && self.dice.below(20) == 0 {
                self.restart_kubelet();
                return Duration::from_secs(1);
            }
        }
        let until_written = self.writing.as_ref().map_or(Duration::MAX, |(_, at)| at.saturating_sub(self.elapsed));
        if agenda.actions.is_empty() { agenda.wait.min(until_written) } else { Duration::ZERO }
    }

    fn execute(&mut self, action: &Action, begun: &Begun) -> Outcome {
        if self.state.is_obsolete(action, begun, &self.cached, self.now()) {
            return Outcome::Interrupted;
        }
        if let Action::Delete = action {
            assert!(self.node.runtime.is_quiet() && self.node.files.is_none(), "the pod leaves the API too early");
            assert!(self.writing.is_none(), "the pod leaves the API before its last status");
            return if self.dice.call(|| self.api.mark_gone()) { Outcome::Done } else { Outcome::Failed };
        }

        let call = Call { dice: &self.dice, config_version: self.config_version, now: self.now().wall };
        let outcome = self.node.execute(action, begun, &call);
        // A slow action: the worker observes a change that the action has not seen.
        if matches!(action, Action::SetUpVolumes) && self.dice.fails() && self.dice.below(3) == 0 {
            self.config_version += 2;
            self.observe();
        }
        outcome
    }

    fn observe(&mut self) {
        if !self.dice.fails() {
            self.cached = self.api.clone();
        }
        let failed = Health { is_started: true, is_ready: false, failed: Some((KillReason::LivenessFailed, None)) };
        let unhealthy = self.node.runtime.running().filter(|one| self.unhealthy.contains(&one.id));
        let health = unhealthy.map(|one| (one.id.clone(), failed)).collect();
        self.state.observe(Observation {
            update: self.cached.clone(),
            seen: Arc::new(self.node.runtime.clone()),
            sources_version: self.config_version,
            health,
            device_health: HashMap::new(),
            has_prepared_claims: self.node.has_claims,
            host_ips: &[],
            runtime: "sim",
            now: self.now(),
        });

        self.publish();
    }

    /// As `Publisher::publish`.
    fn publish(&mut self) {
        self.finish_write();
        if self.state.status().is_none() {
            return;
        }
        let Some((kind, status)) = self.state.report.begin(&self.cached.pod.status, self.elapsed) else { return };
        self.note((kind, status.text("phase")));
        let may_run = self.node.runtime.instances.iter().any(|one| one.may_run());
        assert!(!(may_run && report::is_terminal(&status)), "a pod that runs is reported as ended");

        assert!(self.writing.is_none(), "a status may overtake another one");
        self.writing = Some((status, self.elapsed + self.write_time));
        self.finish_write();
    }

    fn finish_write(&mut self) {
        let Some((status, _)) = self.writing.take_if(|(_, at)| *at <= self.elapsed) else { return };
        self.statuses.push(status.clone());
        let is_written = self.dice.call(|| Arc::make_mut(&mut self.api.pod).status = status);
        let written = if is_written { Ok(None) } else { Err(Status::internal("simulated")) };
        let _ = self.state.report.finish(written, self.elapsed);
    }

    fn run_programs(&mut self) {
        let crashes = self.node.files.is_some_and(|version| version % 2 == 1);
        for instance in self.node.runtime.clone().running().filter(|one| crashes || one.name == "init") {
            self.node.exit(&instance.id, i32::from(crashes), self.now().wall);
            self.signal();
        }
    }

    /// Half of all events are lost, also after the last fault.
    fn signal(&mut self) {
        if self.dice.below(2) == 0 {
            self.next_pass_at = self.elapsed;
        }
    }

    fn restart_kubelet(&mut self) {
        self.note("the kubelet restarts");
        self.writing = None;
        self.cached = self.api.clone();
        self.state = PodState::new(self.api.clone(), BackOff::default(), self.now().wall);
        self.next_pass_at = self.elapsed;
    }

    fn inject_fault(&mut self) {
        let now = self.now().wall;
        let running: Vec<String> = self.node.runtime.running().map(|one| one.id.clone()).collect();
        let victim = running.get(self.dice.below(running.len().max(1))).cloned().unwrap_or_default();
        let pod = Arc::make_mut(&mut self.api.pod);
        let fault = self.dice.below(175);
        match fault {
            0..20 => self.node.exit(&victim, self.dice.below(2) as i32, now),
            20..35 => {
                let instances = self.node.runtime.instances.iter_mut();
                instances.filter(|one| one.id == victim).for_each(|one| one.state = State::Unknown);
            }
            35..45 => self.node.lose_sandboxes(),
            45..70 => self.config_version += 1,
            70..85 => pod.status = self.statuses[self.dice.below(self.statuses.len())].clone(),
            85..95 => _ = pod.status.set("conditions", vec![json!({"type": "Ready", "status": "False"})]),
            95..100 => pod.spec.containers[0].image.push('+'),
            100..110 => self.restart_kubelet(),
            110..115 => {
                self.node.kill_all(now);
                self.node.lose_sandboxes();
                self.node.files = None;
                self.restart_kubelet();
            }
            115 => pod.metadata.deletion_timestamp = Some(now),
            116 => self.api.mark_gone(),
            117 => self.api.evicted = Some(Eviction::at_once("no memory".into(), true)),
            118..125 => self.api.is_paused ^= true,
            125..140 => self.write_time = Duration::from_secs([0, 2, 56][self.dice.below(3)]),
            140..150 => _ = self.unhealthy.insert(victim.clone()),
            _ => self.node.predecessor_runs = false,
        }
        self.note(("fault", fault, victim));
        self.signal();
    }

    fn settle(&mut self) {
        self.note("no more faults");
        self.dice.failure_percent.set(0);
        self.config_version += self.config_version % 2;
        self.node.predecessor_runs = false;
        self.api.is_paused = false;
        self.write_time = Duration::ZERO;
        self.run_for(SETTLING_TIME);

        // The sweep gives a new worker to what could not be removed.
        if self.state.is_finished() && (self.node.runtime != Seen::default() || self.node.has_directory) {
            self.restart_kubelet();
            self.run_for(SETTLING_TIME);
        }
    }

    fn check_converged(&self) {
        let Self { node, api, .. } = self;
        if api.is_deleted() {
            assert!(api.is_gone && self.state.is_finished(), "a deleted pod stays");
            assert!(node.runtime == Seen::default() && !node.has_directory, "a deleted pod leaves something");
        } else if api.pod.is_terminal() {
            assert!(api.evicted.is_some() || api.pod.restart_policy() != RestartPolicy::Always, "a pod ends by itself");
        } else {
            return self.check_running();
        }
        assert!(node.runtime.is_quiet(), "an ended pod runs");
        assert!(node.addresses.is_empty() && node.files.is_none() && !node.has_claims, "an ended pod holds something");
    }

    fn check_running(&self) {
        let Self { node, api, .. } = self;
        let status = &api.pod.status;
        assert!(api.evicted.is_none() && node.runtime.running().any(|one| one.name.starts_with("main")));
        assert!(node.runtime.running().all(|one| !self.unhealthy.contains(&one.id)), "a failed probe has no effect");
        assert_eq!(node.files, Some(self.config_version));
        assert!(node.token_renew_at > Some(self.now().wall), "the token is not renewed");
        assert_eq!(node.addresses, HashSet::from([node.runtime.sandboxes[0].id.clone()]));
        assert_eq!(status.text("phase"), "Running");
        assert_eq!(status.text("podIP"), node.runtime.sandboxes[0].ips[0]);

        let mut all_run = true;
        for (container, reported) in api.pod.spec.containers.iter().zip(status.items("containerStatuses")) {
            let newest = node.runtime.newest(&container.name).unwrap();
            let is_done = newest.exit().is_some_and(|exit| !api.pod.restart_policy().restarts(exit.code));
            assert!(is_done || (newest.is_running() && newest.spec_hash == crate::pods::plan::spec_hash(container)));
            assert_eq!(reported.text("containerID"), format!("sim://{}", newest.id));
            assert_eq!(reported.int("restartCount"), Some(newest.attempt.into()));
            assert!(node.runtime.instances.iter().filter(|one| one.name == container.name).count() <= 2);
            all_run &= !is_done;
        }
        assert_eq!(report::is_ready(status), all_run);
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\n{:?}\n{}", self.history.join("\n"), self.node, self.api.pod.status);
        }
    }
}

#[test]
fn a_pod_converges_after_any_faults_and_then_rests() {
    let seeds = std::env::var("SKIFF_WORKER_SEEDS").unwrap_or_else(|_| "0..100".into());
    let (first, end) = seeds.split_once("..").unwrap();
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let mut world = World::new(seed);
        for _ in 0..=world.dice.below(FAULTS) {
            world.dice.failure_percent.set([0, 20, 60][world.dice.below(3)]);
            world.inject_fault();
            world.run_for(Duration::from_secs([0, 1, 8, 60][world.dice.below(4)]));
        }
        world.settle();
        world.check_converged();

        let history_len = world.history.len();
        world.run_for(POLL_PERIOD_MAX * 3);
        assert_eq!(world.history.len(), history_len, "an idle worker acts or writes");
    }
}

#[test]
fn a_directory_that_cannot_be_removed_holds_up_no_successor() {
    let mut world = World::new(0);
    world.settle();
    world.node.is_disk_read_only = true;
    world.api.mark_gone();
    world.run_for(SETTLING_TIME);
    assert!(world.state.is_finished() && world.node.has_directory);

    world.node.is_disk_read_only = false;
    world.settle();
    world.check_converged();
}

#[test]
fn a_token_is_renewed_after_an_outage() {
    let mut world = World::new(0);
    world.settle();
    world.dice.failure_percent.set(100);
    world.run_for(TOKEN_LIFE);
    world.settle();
    world.check_running();
}
