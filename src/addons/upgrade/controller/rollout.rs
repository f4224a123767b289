//! Moves the nodes of one Plan through their phases, and chooses the next ones.

use std::time::Duration;

use super::drain;
use super::member::Member;
use super::spec::Spec;
use super::status::{Progress, State};
use crate::request::{DOWNLOAD_TIMED_OUT, Phase, Request};
use crate::version::Version;
use skiff_client::Snapshot;
use skiff_controllers::runtime::{Plan, Servers};
use skiff_object::{ObjectRef, Reason};

/// Pods are not watched: that would cost every cluster something, and refused evictions need retries anyway.
const DRAIN_PERIOD: Duration = Duration::from_secs(2);
/// No object changes when a server without a Node returns.
const SERVERS_PERIOD: Duration = Duration::from_secs(2);
/// Nodes that a status message describes.
const DESCRIBED_MAX: usize = 5;

pub struct Rollout<'a> {
    pub snap: &'a Snapshot,
    pub object: &'a ObjectRef,
    pub spec: Spec,
    pub version: Version,
}

impl Rollout<'_> {
    /// The member's request, if it is for this Plan as it is now.
    pub fn request_of<'m>(&self, member: &'m Member) -> Option<&'m Request> {
        let meta = self.object.meta();
        let is_current =
            |it: &&Request| it.plan == meta.uid() && it.generation == meta.generation && it.version == self.version;
        member.request.as_ref().filter(is_current).filter(|_| self.selects(member))
    }

    pub fn advance(&self, members: &mut [Member], plan: &mut Plan) -> Progress {
        let failure = members.iter().find_map(|member| Some(format!("{}: {}", member.name(), self.failure(member)?)));
        let is_down = |member: &&Member| member.is_server() && !member.node.is_ready();
        let mut servers_down: Vec<String> = members.iter().filter(is_down).map(|it| it.name().to_owned()).collect();
        // A server may have no Node, and a Node stays Ready for a while after its server has failed.
        if let Servers::Down(names) = plan.servers() {
            servers_down.extend(names.iter().cloned());
        }
        let knows_servers = *plan.servers() != Servers::Unknown;

        let mut activities = Vec::new();
        for member in members.iter_mut() {
            let Some(request) = self.request_of(member).cloned() else { continue };
            // Another server may have failed since this one began.
            let risks_quorum = member.is_server() && servers_down.iter().any(|name| name != member.name());

            if let Some(error) = self.failure(member) {
                member.record_failed_drain(error, plan);
            } else if (failure.is_some() || risks_quorum) && matches!(request.phase, Phase::Download | Phase::Drain) {
                member.release(plan);
            } else if !knows_servers && matches!(request.phase, Phase::Download | Phase::Drain) {
                plan.again_after(SERVERS_PERIOD);
            } else {
                let activity = self.step(member, &request, plan);
                activities.push(format!("{}: {activity}", member.name()));
            }
        }

        let obstacle = if failure.is_none() { self.begin(members, plan) } else { None };
        let applying: Vec<_> =
            members.iter().filter(|it| self.request_of(it).is_some()).map(|it| it.name().to_owned()).collect();
        let selected = || members.iter().filter(|member| self.selects(member));
        let done = selected().filter(|member| member.version >= self.version && member.request.is_none()).count();
        let count = match selected().count() {
            0 => "spec.nodeSelector matches no node".to_owned(),
            all => format!("{done} of {all} nodes are up to date"),
        };
        activities.truncate(DESCRIBED_MAX);
        let (state, message) = match (failure, obstacle) {
            (Some(failure), _) => (State::Failed, failure),
            _ if !applying.is_empty() => (State::Upgrading, [vec![count], activities].concat().join("; ")),
            (None, Some(obstacle)) => (State::Waiting, format!("{count}; {obstacle}")),
            (None, None) => (State::Complete, count),
        };
        Progress { state, message, applying }
    }

    fn selects(&self, member: &Member) -> bool {
        let (meta, label) = (member.node.meta(), format!("plan.upgrade.cattle.io/{}", self.object.key().name()));
        self.spec.nodes.matches(&meta.labels) && meta.label(&label) != Some("disabled")
    }

    fn failure(&self, member: &Member) -> Option<String> {
        let request = self.request_of(member)?;
        if let Some(error) = request.response(member.node.meta()).and_then(|response| response.error) {
            return Some(error);
        }
        let is_late = request.deadline.is_some_and(|deadline| deadline <= self.snap.now());
        match request.phase {
            Phase::Drain => match self.spec.drain.as_ref()?.remaining(self.snap, member.name(), request.since) {
                Err(objection) => Some(objection),
                Ok(pods) => is_late.then(|| {
                    let pod = pods.first().map(|pod| format!(" pod {}", drain::name(pod))).unwrap_or_default();
                    format!("timed out draining{pod}: check PodDisruptionBudgets and finalizers")
                }),
            },
            Phase::Download if is_late => Some(DOWNLOAD_TIMED_OUT.into()),
            Phase::Install if is_late && !self.is_installed(member, request) => {
                Some(format!("timed out waiting for the node to be Ready with {}", self.version))
            }
            _ => None,
        }
    }

    /// The version alone does not suffice: the installer may still roll it back.
    fn is_installed(&self, member: &Member, request: &Request) -> bool {
        request.response(member.node.meta()).is_some() && member.version >= self.version && member.node.is_ready()
    }

    /// Continues the upgrade of a node that has not failed. Returns what it is doing.
    fn step(&self, member: &mut Member, request: &Request, plan: &mut Plan) -> String {
        let left = request.deadline.filter(|at| *at > self.snap.now()).map(|at| at.since(self.snap.now()));
        if let Some(left) = left {
            plan.again_after(left);
        }
        match request.phase {
            Phase::Download => {
                if request.response(member.node.meta()).is_some() {
                    self.enter(if self.spec.drain.is_some() { Phase::Drain } else { Phase::Install }, member, plan);
                }
                "downloading".into()
            }
            Phase::Drain => self.drain(member, request, plan).unwrap_or_else(|| {
                self.enter(Phase::Install, member, plan);
                "installing".into()
            }),
            Phase::Install => {
                match (self.is_installed(member, request), self.spec.delay) {
                    (true, Some(_)) => self.enter(Phase::Delay, member, plan),
                    (true, None) => member.release(plan),
                    (false, _) => (),
                }
                "installing".into()
            }
            Phase::Delay => {
                if left.is_none() {
                    member.release(plan);
                }
                "waiting for spec.postCompleteDelay".into()
            }
        }
    }

    /// Returns what the drain waits for, or `None` if it is done.
    fn drain(&self, member: &Member, request: &Request, plan: &mut Plan) -> Option<String> {
        let drain = self.spec.drain.as_ref()?;
        let pods = drain.remaining(self.snap, member.name(), request.since).ok()?;
        let running = || pods.iter().filter(|pod| !pod.is_deleting());
        let first = drain::name(running().next().or(pods.first())?);
        plan.steps.extend(running().map(|pod| drain.removal(pod)));
        plan.again_after(DRAIN_PERIOD);
        // The refusal may concern another node, if all pods of this one are ending.
        let refusal = plan.failure().filter(|failure| failure.reason != Reason::Conflict && running().next().is_some());
        Some(format!("draining pod {first}{}", refusal.map(|it| format!(": {}", it.message)).unwrap_or_default()))
    }

    /// Begins to upgrade as many nodes as the Plan allows. Returns why the first of the others has to wait.
    fn begin(&self, members: &mut [Member], plan: &mut Plan) -> Option<String> {
        let mut busy = members
            .iter()
            .filter_map(|it| it.request.as_ref())
            .filter(|it| it.plan == self.object.meta().uid())
            .count();
        let closed_for = self.spec.window.as_ref().and_then(|window| window.closed_for(self.snap.now()));
        let mut first_obstacle = None;
        for index in 0..members.len() {
            let member = &members[index];
            if (member.version >= self.version && member.request.is_none()) || !self.selects(member) {
                continue;
            }
            if let Some(wait) = closed_for {
                plan.again_after(wait);
                return Some("waiting for spec.window".into());
            }
            if busy >= self.spec.concurrency {
                return Some(format!("spec.concurrency is {}", self.spec.concurrency));
            }
            if let Some(obstacle) = self.obstacle(member, members).or_else(|| wait_for_servers(plan)) {
                first_obstacle.get_or_insert(obstacle);
            } else {
                self.enter(Phase::Download, &mut members[index], plan);
                busy += 1;
            }
        }
        first_obstacle
    }

    /// A server restarts only while all others are available, to keep the quorum. No agent gets ahead of a server.
    fn obstacle(&self, member: &Member, members: &[Member]) -> Option<String> {
        let servers = || members.iter().take_while(|other| other.is_server());
        if let Some(other) = servers().chain([member]).find(|other| !other.is_available()) {
            let why = if other.request.is_some() { "has an unfinished upgrade" } else { "is not Ready" };
            return Some(format!("{} {why}", other.name()));
        }
        let older = servers().find(|server| !member.is_server() && server.version < self.version)?;
        Some(format!("server {} must be upgraded first", older.name()))
    }

    fn enter(&self, phase: Phase, member: &mut Member, plan: &mut Plan) {
        let (spec, meta, now) = (&self.spec, self.object.meta(), self.snap.now());
        let (limit, cordons) = match phase {
            Phase::Download => (spec.phase_limit, false),
            Phase::Drain => (spec.drain_limit, true),
            Phase::Install => (spec.phase_limit, spec.cordon || spec.drain.is_some()),
            Phase::Delay => (spec.delay, false),
        };
        let was_cordoned = member.request.as_ref().is_some_and(|request| request.cordoned);
        let request = Request {
            plan: meta.uid().to_owned(),
            generation: meta.generation,
            version: self.version.clone(),
            phase,
            since: now,
            deadline: limit.map(|limit| now + limit),
            cordoned: cordons && (was_cordoned || !member.node.spec.unschedulable),
        };
        member.send(request, plan);
    }
}

/// Why no upgrade begins although the Nodes allow it.
fn wait_for_servers(plan: &mut Plan) -> Option<String> {
    let why = match plan.servers() {
        Servers::Up => return None,
        Servers::Down(names) => format!("server {} is down", names.join(", ")),
        Servers::Unknown => "checking the servers".to_owned(),
    };
    plan.again_after(SERVERS_PERIOD);
    Some(why)
}
