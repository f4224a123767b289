//! A simulated runtime and disk. Calls fail before or after their effect, and assert what must hold when they are made.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::super::{Action, Begun, Garbage, Outcome, SetUp};
use super::Dice;
use crate::pods::plan::{Failure, Step, Waiting, spec_hash};
use crate::pods::seen::{Exit, Instance, Sandbox, Seen, State};
use skiff_object::Timestamp;
use skiff_pod::spec::{NodePod, RestartPolicy};

pub const TOKEN_LIFE: Duration = Duration::from_secs(7_200);

#[derive(Debug, Default)]
pub struct Node {
    pub runtime: Seen,
    /// IDs of the sandboxes that have one.
    pub addresses: HashSet<String>,
    /// The version of the ConfigMap in the volume, if that is mounted.
    pub files: Option<u64>,
    pub token_renew_at: Option<Timestamp>,
    pub has_claims: bool,
    pub has_directory: bool,
    pub is_disk_read_only: bool,
    pub predecessor_runs: bool,
    /// By container name.
    last_exit_codes: HashMap<String, i32>,
    ids: u32,
}

pub struct Call<'a> {
    pub dice: &'a Dice,
    pub config_version: u64,
    pub now: Timestamp,
}

impl Node {
    pub fn execute(&mut self, action: &Action, begun: &Begun, call: &Call) -> Outcome {
        let dice = call.dice;
        if matches!(action, Action::Unprepare | Action::Release | Action::Forget) {
            assert!(self.runtime.is_quiet(), "a pod that runs is cleaned up");
        }
        let is_done = match action {
            Action::Confirm => !self.predecessor_runs && dice.call(|| ()),
            Action::SetUpVolumes => return Outcome::SetUp(self.set_up(call)),
            Action::Step(step) => self.step(step, begun, call),
            Action::Collect(garbage) => self.collect(garbage, dice),
            Action::Unprepare => dice.call(|| self.has_claims = false),
            Action::Release => dice.call(|| self.files = None),
            Action::Forget => {
                assert!(!self.has_claims && self.files.is_none(), "the records of claims or mounts are removed");
                !self.is_disk_read_only && dice.call(|| self.has_directory = false)
            }
            Action::Resize(..) | Action::Delete => panic!("unexpected {action:?}"),
        };

        match action {
            _ if is_done => Outcome::Done,
            Action::Confirm | Action::Step(Step::MakeSandbox { .. } | Step::Start { .. }) => {
                let waiting = Waiting::new("Simulated", "");
                Outcome::NotStarted(Failure { waiting, retry_at: call.now + Duration::from_secs(5) })
            }
            _ => Outcome::Failed,
        }
    }

    pub fn exit(&mut self, id: &str, code: i32, now: Timestamp) {
        for instance in self.runtime.instances.iter_mut().filter(|one| one.id == id && one.may_run()) {
            let exit =
                Exit { code, reason: "Exited".into(), message: String::new(), started_at: None, finished_at: now };
            instance.state = State::Exited(exit);

            // Once its sandbox has died, the kubelet may be stopping it.
            let has_sandbox = self.runtime.sandboxes.iter().any(|one| one.id == instance.sandbox_id && one.is_ready);
            self.last_exit_codes.insert(instance.name.clone(), if has_sandbox { code } else { 137 });
        }
    }

    pub fn kill_all(&mut self, now: Timestamp) {
        self.runtime.instances.clone().iter().for_each(|one| self.exit(&one.id, 137, now));
    }

    pub(crate) fn lose_sandboxes(&mut self) {
        self.runtime.sandboxes.iter_mut().for_each(|sandbox| sandbox.is_ready = false);
    }

    fn set_up(&mut self, call: &Call) -> SetUp {
        assert!(!self.predecessor_runs, "a volume is mounted beside a predecessor");
        self.has_directory = true;
        let is_done = call.dice.call(|| self.files = Some(call.config_version));
        if self.token_renew_at.is_none() || !call.dice.fails() {
            self.token_renew_at = Some(call.now + TOKEN_LIFE);
        }
        let mounted = self.files.iter().map(|_| "config".to_owned()).collect();
        SetUp { mounted, has_failed: !is_done, renew_at: self.token_renew_at, ..SetUp::default() }
    }

    fn step(&mut self, step: &Step, begun: &Begun, call: &Call) -> bool {
        let Call { dice, now, .. } = *call;
        match step {
            Step::MakeSandbox { attempt } => {
                assert!(self.runtime.is_quiet(), "a pod has two sandboxes");
                self.has_claims = true;
                dice.call(|| self.make_sandbox(*attempt))
            }
            Step::Start { name, attempt, .. } => {
                self.check_start(&begun.pod, name, *attempt);
                let started = State::Running { started_at: now };
                let is_done = dice.call(|| self.create(begun, name, *attempt, now))
                    && dice.call(|| self.runtime.instances[0].state = started);
                self.runtime.sort();
                is_done
            }
            // As the executor, which does not tell whether it has worked.
            Step::Kill { id, .. } => {
                dice.call(|| self.exit(id, 137, now));
                true
            }
            // The network is torn down last, when the sandbox already looks stopped.
            Step::KillPod { .. } => {
                let mut ready = begun.seen.sandboxes.iter().filter(|sandbox| sandbox.is_ready);
                dice.call(|| self.kill_all(now))
                    && dice.call(|| self.lose_sandboxes())
                    && ready.all(|sandbox| dice.call(|| _ = self.addresses.remove(&sandbox.id)))
            }
            Step::Reset { .. } => panic!("no container has such a rule"),
        }
    }

    fn check_start(&self, pod: &NodePod, name: &str, attempt: u32) {
        assert!(self.files.is_some(), "{name} starts without its volume");
        for earlier in self.runtime.instances.iter().filter(|one| one.name == name) {
            assert!(!earlier.may_run(), "{name} runs twice");
            assert!(earlier.attempt < attempt, "{name} reuses a restart count");
        }
        let has_first_image = pod.container(name).unwrap().1.image == "app";
        if let Some(code) = self.last_exit_codes.get(name).filter(|_| name.starts_with("main") && has_first_image) {
            let policy = pod.restart_policy();
            let may_restart = policy == RestartPolicy::Always || (policy == RestartPolicy::OnFailure && *code != 0);
            assert!(may_restart, "{name} repeats its work");
        }
    }

    fn make_sandbox(&mut self, attempt: u32) {
        self.ids += 1;
        let id = format!("sandbox-{}", self.ids);
        let ips = vec![format!("10.0.0.{}", self.ids)];
        self.addresses.insert(id.clone());
        self.runtime.sandboxes.insert(0, Sandbox { id, attempt, is_ready: true, on_host_network: false, ips });
    }

    fn create(&mut self, begun: &Begun, name: &str, attempt: u32, now: Timestamp) {
        self.ids += 1;
        let instance = Instance {
            id: format!("{name}-{}", self.ids),
            name: name.into(),
            attempt,
            sandbox_id: begun.seen.sandboxes[0].id.clone(),
            state: State::Created,
            created_at: now,
            image: String::new(),
            image_id: String::new(),
            spec_hash: spec_hash(begun.pod.container(name).unwrap().1),
            log_path: String::new(),
            user: None,
            recursive_read_only: Vec::new(),
            devices: Default::default(),
        };
        self.runtime.instances.insert(0, instance);
    }

    fn collect(&mut self, garbage: &Garbage, dice: &Dice) -> bool {
        for live in self.runtime.instances.iter().filter(|one| one.may_run()) {
            let mut ids = garbage.sandboxes_to_stop.iter().chain(&garbage.containers).chain(&garbage.sandboxes);
            assert!(ids.all(|id| *id != live.id && *id != live.sandbox_id), "{} is no garbage", live.id);
        }

        let mut is_done = true;
        for id in &garbage.sandboxes_to_stop {
            is_done &= dice.call(|| _ = self.addresses.remove(id));
        }
        for id in &garbage.containers {
            is_done &= dice.call(|| self.runtime.instances.retain(|one| one.id != *id));
        }
        for id in &garbage.sandboxes {
            is_done &= dice.call(|| {
                self.addresses.remove(id);
                self.runtime.sandboxes.retain(|one| one.id != *id);
            });
        }
        is_done
    }
}
