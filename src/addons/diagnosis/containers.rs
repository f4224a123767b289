//! Why a container of a scheduled pod does not start, keeps ending, or is not ready.

use crate::observed::{Lines, Log, RECENT_LOG_SECS};
use crate::output;
use crate::problem::Problem;
use crate::reader::{
    Event, FAILURE_GRACE_SECS, RECENT_SECS, Reader, SILENT_GRACE_SECS, SLOW_GRACE_SECS, kubectl, true_condition,
};
use crate::remedies::{self, Row};
use crate::{addresses, complaints, mounts, policies, variables};
use skiff_object::{ObjectRef, Quantity, Timestamp, Tree, TreePath};

/// Reasons of Events.
const PREPARATION_FAILURES: [&str; 7] = [
    "FailedAttachVolume",
    "FailedCreatePodContainer",
    "FailedCreatePodSandBox",
    "FailedMapVolume",
    "FailedMount",
    "FailedPrepareDynamicResources",
    "NetworkNotReady",
];
/// Of each list in a pod.
const CONTAINERS_MAX: usize = 100;
/// A lower limit has the wrong unit: `128m` is less than a byte.
const MEMORY_BYTES_MIN: i64 = 64 << 10;
/// A container that ends well after such a run is a worker that takes one batch at a time.
const BATCH_SECS_MIN: i64 = 60;
const NODE_DNS: &str =
    "Its pod asks the node's DNS server. For the names of Services, set `dnsPolicy: ClusterFirstWithHostNet`.";
const PROBE_REFUSED: &str = "Let the probe ask for a path that needs no login, or give it `httpHeaders`.";
const PROBE_HOST: &str = "The probe's `Host` header is the pod's address. If the program checks that header, \
    give the probe an allowed name in `httpHeaders`. If the program expects TLS, set `scheme: HTTPS`.";
pub const READINESS_PROBE_FAILS: &str = "ReadinessProbeFails";

struct Container<'a> {
    pod: &'a ObjectRef,
    name: &'a str,
    spec: &'a Tree,
    status: &'a Tree,
    pod_spec: &'a Tree,
}

/// `unready_secs` is how long the pod has not been ready.
pub fn problem(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree, unready_secs: i64) -> Option<Problem> {
    let events = reader.events(pod);
    let unready: Vec<Container<'_>> =
        containers(pod, tree).into_iter().filter(|it| it.status.flag("ready") != Some(true)).collect();

    // Each short run makes such a pod ready for a moment, so its time without readiness says nothing.
    let looping = unready.iter().find(|it| it.status.text("state.waiting.reason") == "CrashLoopBackOff");
    if let Some(container) = looping {
        let exit = container.status.at("lastState.terminated")?;
        let problem = container.of_exit(reader, exit, &events);
        return container.is_fault(&problem, exit).then_some(problem);
    }
    let restarting = unready.iter().find_map(|it| it.of_restarts(reader, &events));
    if unready_secs < FAILURE_GRACE_SECS {
        return restarting;
    }

    // What such a limit causes looks like anything else, such as a full disk.
    let found = unready.iter().find_map(|it| it.of_tiny_limit().or_else(|| it.of_waiting())).or(restarting);
    let found = found.map(|problem| with_missing_pull_secret(problem, &events));
    found.or_else(|| unready.iter().find_map(|it| it.of_readiness(reader, &events))).or_else(|| {
        // Failures of volumes and of the sandbox are only in Events, and count only while there is no sandbox.
        let failure = last_failure(&events).filter(|_| true_condition(tree, "PodReadyToStartContainers").is_none())?;
        let why = remedies::essence(&failure.message);
        let (reason, remedy) = remedies::look_up(remedies::STARTS, why);
        Some(Problem::new(reason, pod, &format!("it cannot start: {why}"), remedy))
    })
}

/// Returns what the kubelet says of a container that it cannot start, however young the pod is.
pub fn of_refused_start(pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let is_waiting = |it: &&Container<'_>| it.status.text("state.waiting.reason") != "CrashLoopBackOff";
    containers(pod, tree).iter().filter(is_waiting).find_map(Container::of_waiting)
}

fn with_missing_pull_secret(mut problem: Problem, events: &[Event]) -> Problem {
    let missing = events.iter().find(|event| event.reason == "FailedToRetrieveImagePullSecret");
    if let Some(event) = missing.filter(|_| problem.reason == "ImagePullDenied") {
        problem.remedy = format!("Create its pull Secret in the pod's own namespace. {}", event.message);
    }
    problem
}

/// The kubelet's last failure to prepare a pod, unless it has got further since.
pub fn last_failure(events: &[Event]) -> Option<&Event> {
    let is_progress = |reason: &str| ["Pulling", "Pulled", "Started", "SuccessfulAttachVolume"].contains(&reason);
    let is_failure = |reason: &str| PREPARATION_FAILURES.contains(&reason);
    events.iter().find(|it| is_progress(&it.reason) || is_failure(&it.reason)).filter(|it| is_failure(&it.reason))
}

/// For a pod that has failed.
pub fn of_ended(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let all = containers(pod, tree);
    let failed = all.iter().find(|it| it.status.int("state.terminated.exitCode").is_some_and(|code| code != 0))?;
    Some(failed.of_exit(reader, failed.status.at("state.terminated")?, &reader.events(pod)))
}

/// For a pod that is ready. A program that runs for a while has recovered, but a limit or a probe will kill it again.
pub fn of_kills(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let events = reader.events(pod);
    containers(pod, tree).iter().find_map(|container| {
        let running_secs = reader.secs_since(container.status.text("state.running.startedAt"))?;
        let problem = container.of_restarts(reader, &events)?;
        let is_killed = problem.reason == "OutOfMemory" || problem.reason == "KilledByProbe";
        (is_killed || running_secs < FAILURE_GRACE_SECS).then_some(problem)
    })
}

/// Whether the pod is unready only because some of its containers have done their work.
pub fn are_finishing(tree: &Tree) -> bool {
    let statuses = tree.items("status.containerStatuses");
    let is_done = |status: &Tree| {
        let is_paused = status.text("state.waiting.reason") == "CrashLoopBackOff";
        status.int(if is_paused { "lastState.terminated.exitCode" } else { "state.terminated.exitCode" }) == Some(0)
    };
    statuses.iter().any(is_done) && statuses.iter().all(|it| is_done(it) || it.flag("ready") == Some(true))
}

/// For a pod whose first container has done its work long ago, while one that `is_helper` keeps it from ending.
pub fn of_leftover(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree, is_helper: fn(&Tree) -> bool) -> Option<Problem> {
    let all = containers(pod, tree);
    let main = all.iter().find(|it| Some(it.spec) == tree.items("spec.containers").first())?;
    let done_secs = reader.secs_since(main.status.text("state.terminated.finishedAt"))?;
    let is_of_job = pod.meta().controller().is_some_and(|owner| owner.kind == "Job");
    if !is_of_job || done_secs < SLOW_GRACE_SECS || !are_finishing(tree) {
        return None;
    }

    let left =
        all.iter().find(|it| it.status.has("state.running") && !it.spec.has("restartPolicy") && is_helper(it.spec))?;
    let what = format!("still runs after {} has ended, so the Job does not end", main.name);
    let remedy = "If it is a sidecar, move it to `initContainers` and give it `restartPolicy: Always`.";
    Some(left.problem("SidecarNeverEnds", &what, remedy))
}

/// Whether a container serves others, so that it has no end of its own.
pub fn is_helper(spec: &Tree) -> bool {
    let is_called_so = ["proxy", "sidecar"].iter().any(|word| spec.text("name").contains(word));
    is_called_so || ["ports", "livenessProbe", "readinessProbe"].iter().any(|field| spec.has(field))
}

/// Finds a container of a ready pod that writes little else than errors.
pub fn of_complaints(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    containers(pod, tree).iter().find_map(|container| {
        // What it wrote while its database was starting too is history.
        let running_secs = reader.secs_since(container.status.text("state.running.startedAt"))?;
        if running_secs < FAILURE_GRACE_SECS + RECENT_LOG_SECS {
            return None;
        }
        let log = Log { pod_uid: pod.meta().uid().into(), container: container.name.into(), lines: Lines::Recent };
        let complaint = complaints::repeated(reader.log(pod, &log)?)?;
        let what = format!("is ready, but keeps writing: {complaint}");
        Some(container.problem("LogsErrors", &what, &container.advice(reader, &complaint)))
    })
}

pub fn of_slow_init(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let waits = |status: &Tree| status.text("state.waiting.reason") == "PodInitializing";
    if !tree.items("status.containerStatuses").iter().any(waits) {
        return None;
    }

    let all = containers(pod, tree);
    let init = all.iter().find(|it| it.status.has("state.running") && !it.spec.has("restartPolicy"))?;
    let remedy = format!("See what it waits for: {}.", init.logs());
    let what = format!("is an init container that has not ended, so the others wait{}", init.output(reader, false));
    Some(init.problem("InitContainerWaits", &what, &remedy))
}

/// The longest time that the pod's probes allow a container for its start.
pub fn delay_secs(tree: &Tree) -> i64 {
    tree.items("spec.containers").iter().map(own_delay_secs).max().unwrap_or(0)
}

/// The remedy, if the program has answered the probe with a refusal.
fn of_refusal(probe_failure: &str) -> Option<&'static str> {
    match probe_failure.rsplit_once("statuscode: ")?.1 {
        "400" => Some(PROBE_HOST),
        "401" | "403" => Some(PROBE_REFUSED),
        _ => None,
    }
}

fn own_delay_secs(spec: &Tree) -> i64 {
    // These are 32-bit numbers.
    let number = |path: &str| spec.int(path).unwrap_or(0);
    let startup = number("startupProbe.failureThreshold") * number("startupProbe.periodSeconds");
    startup + number("startupProbe.initialDelaySeconds") + number("readinessProbe.initialDelaySeconds")
}

/// Init containers come first: the others wait for them.
fn containers<'a>(pod: &'a ObjectRef, tree: &'a Tree) -> Vec<Container<'a>> {
    let lists =
        [("spec.initContainers", "status.initContainerStatuses"), ("spec.containers", "status.containerStatuses")];
    let pod_spec = &tree["spec"];

    let mut all = Vec::new();
    for (specs, statuses) in lists {
        for status in tree.items(statuses).iter().take(CONTAINERS_MAX) {
            let name = status.text("name");
            let spec = tree.items(specs).iter().take(CONTAINERS_MAX).find(|spec| spec.text("name") == name);
            all.extend(spec.map(|spec| Container { pod, name, spec, status, pod_spec }));
        }
    }
    all
}

impl Container<'_> {
    fn problem(&self, reason: &str, what: &str, remedy: &str) -> Problem {
        Problem::new(reason, self.pod, &format!("container {} {what}", self.name), remedy)
    }

    fn known_problem(&self, table: &[Row], what: &str, why: &str) -> Problem {
        let why = remedies::essence(why);
        let (reason, remedy) = remedies::look_up(table, why);
        let remedy = self.likelier_remedy(reason).unwrap_or_else(|| remedy.to_owned());
        self.problem(reason, &format!("{what}: {why}"), &remedy)
    }

    /// Where the container's own settings explain a failure better than the runtime's message.
    fn likelier_remedy(&self, reason: &str) -> Option<String> {
        let always_pulls = self.spec.text("imagePullPolicy") == "Always";
        match reason {
            "RegistryUnreachable" if always_pulls => Some(format!("{} {}", remedies::REGISTRY, remedies::IMPORTED)),
            "ImagePullDenied" if !self.pod_spec.items("imagePullSecrets").is_empty() => {
                Some(remedies::PULL_SECRET.to_owned())
            }
            "ImagePullDenied" if always_pulls => Some(format!("{} {}", remedies::CREDENTIALS, remedies::IMPORTED)),
            "CommandNotFound" => {
                let program = self.spec.items("command").first()?.as_str()?;
                if program.contains(' ') {
                    return Some(remedies::ONE_STRING.to_owned());
                }
                let folder = mounts::covering(self.spec, program)?.text("mountPath").trim_end_matches('/');
                Some(format!(
                    "The volume at {folder} hides the image's files there: mount single files with `subPath`. \
                     If the program is in that volume, check its name and `defaultMode`."
                ))
            }
            _ => None,
        }
    }

    fn runs_again(&self) -> bool {
        self.status.has("state.running") && self.status.has("lastState.terminated")
    }

    fn logs(&self) -> String {
        let previous = if self.runs_again() { " -p" } else { "" };
        kubectl(self.pod, &format!("logs {} -c {}{previous}", self.pod.key().name(), self.name))
    }

    /// A sentence with the last lines of its log, to follow another one. Empty if they are not known.
    fn output(&self, reader: &Reader<'_>, is_previous: bool) -> String {
        let lines = if is_previous { Lines::LastOfPreviousRun } else { Lines::Last };
        let log = Log { pod_uid: self.pod.meta().uid().to_owned(), container: self.name.to_owned(), lines };
        let quoted = output::quoted(reader.log(self.pod, &log).unwrap_or_default());
        if quoted.is_empty() { quoted } else { format!(". Its log ends with: {quoted}") }
    }

    /// The remedy for a failure with this `output`.
    fn advice(&self, reader: &Reader<'_>, output: &str) -> String {
        let hint = if addresses::lacks_cluster_dns(self.pod_spec) && output::has_unresolved_name(output) {
            Some(NODE_DNS.to_owned())
        } else {
            let of_objects = addresses::hint(reader, self.pod, output)
                .or_else(|| variables::hint(reader, self.pod, self.spec, output));
            let of_words = of_objects.or_else(|| output::hint(output).map(str::to_owned));
            let of_mounts = || mounts::of_missing_file(self.pod_spec, self.spec, output::missing_file(output)?);
            of_words.or_else(of_mounts).or_else(|| policies::hint(reader, self.pod, output))
        };
        hint.map_or_else(|| format!("See {}.", self.logs()), |hint| format!("{hint} See {}.", self.logs()))
    }

    /// Whether the `problem` of its `exit` is one. Some containers are meant to end.
    fn is_fault(&self, problem: &Problem, exit: &Tree) -> bool {
        let time = |field: &str| Timestamp::parse(exit.text(field));
        let run_secs = time("finishedAt").zip(time("startedAt")).map_or(0, |(end, start)| end.secs_since(start));
        problem.reason != "ExitsAtOnce"
            || (self.pod_spec.text("restartPolicy") == "Always" && run_secs < BATCH_SECS_MIN)
    }

    fn of_tiny_limit(&self) -> Option<Problem> {
        let limit = self.spec.text("resources.limits.memory");
        let bytes = Quantity::parse(limit).ok()?.value();
        // Zero is no limit.
        (1..MEMORY_BYTES_MIN).contains(&bytes).then(|| {
            let what = format!("cannot run with the memory limit {limit}, whose unit is missing or wrong");
            self.problem("OutOfMemory", &what, remedies::MEMORY)
        })
    }

    fn of_waiting(&self) -> Option<Problem> {
        let why = self.status.text("state.waiting.message");
        let no_image = format!("cannot get the image {}", self.spec.text("image"));
        Some(match self.status.text("state.waiting.reason") {
            "InvalidImageName" => {
                self.problem("InvalidImageName", &format!("{no_image}: {why}"), "Correct the image's name.")
            }
            "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "RegistryUnavailable" => {
                self.known_problem(remedies::PULLS, &no_image, why)
            }
            "PostStartHookError" => self.of_failed_hook(why),
            "ContainerCreating" | "PodInitializing" => return None,
            _ if why.is_empty() => return None,
            _ => self.known_problem(remedies::STARTS, "cannot start", why),
        })
    }

    fn of_failed_hook(&self, why: &str) -> Problem {
        let what = format!("is killed because its postStart hook fails. {}", remedies::essence(why));
        self.problem("PostStartHookFails", &what, "Correct `lifecycle.postStart`, which has to succeed at every start.")
    }

    /// A container also shows as terminated during its back-off.
    fn of_restarts(&self, reader: &Reader<'_>, events: &[Event]) -> Option<Problem> {
        let exit = self.status.at("state.terminated").or_else(|| self.status.at("lastState.terminated"))?;
        let ended_secs = reader.secs_since(exit.text("finishedAt"));
        let is_recent = self.status.has("state.terminated") || ended_secs.is_some_and(|secs| secs < SILENT_GRACE_SECS);
        let is_repeated = self.status.int("restartCount").unwrap_or(0) >= 2;
        // A reboot ends containers too, and they count its restart.
        if !is_recent || !is_repeated || exit.text("reason") == "Unknown" {
            return None;
        }
        let problem = self.of_exit(reader, exit, events);
        self.is_fault(&problem, exit).then_some(problem)
    }

    fn of_exit(&self, reader: &Reader<'_>, exit: &Tree, events: &[Event]) -> Problem {
        match exit.text("reason") {
            "OOMKilled" => {
                let limit = self.spec.text("resources.limits.memory");
                if limit.is_empty() {
                    let remedy = "Set `resources.requests.memory` to what it needs, or give the node more memory.";
                    return self.problem("OutOfMemory", "was killed for lack of memory; it has no limit", remedy);
                }
                let what = format!("was killed for lack of memory; its limit is {limit}");
                return self.problem("OutOfMemory", &what, remedies::MEMORY);
            }
            "Fenced" => {
                let remedy =
                    "It starts again when its node reaches a server. Check that link, and the servers' quorum.";
                return self.problem("Fenced", "was killed because its node lost the lease of fail-over", remedy);
            }
            "StartError" => return self.known_problem(remedies::STARTS, "cannot start", exit.text("message")),
            _ => (),
        }

        let is_recent = |event: &Event| reader.now.secs_since(event.time) < RECENT_SECS;
        let has_hook = self.spec.has("lifecycle.postStart");
        if has_hook && events.iter().any(|event| is_recent(event) && event.reason == "FailedPostStartHook") {
            return self.of_failed_hook("");
        }

        for (word, probe) in [("liveness", "Liveness probe"), ("startup", "Startup probe")] {
            let killing = format!("ontainer {} failed {word} probe", self.name);
            if events.iter().any(|event| is_recent(event) && event.message.contains(&killing)) {
                let failure = events.iter().find(|event| event.message.starts_with(probe));
                let why = failure.map_or("", |event| event.message.as_str());
                let what = format!("is killed by its {word} probe. {why}");
                let remedy = of_refusal(why).unwrap_or("Correct the probe's port or path, or give it more time.");
                return self.problem("KilledByProbe", &what, remedy);
            }
        }

        let code = exit.int("exitCode").unwrap_or(0);
        let output = self.output(reader, self.runs_again());
        let limit = self.spec.text("resources.limits.memory");
        let remedy = match code {
            0 => {
                let what = format!("ends without an error, and is restarted again and again{output}");
                let hint = variables::hint(reader, self.pod, self.spec, &output);
                return self.problem(
                    "ExitsAtOnce",
                    &what,
                    hint.as_deref().unwrap_or("Keep its program in the foreground, or run it as a Job."),
                );
            }
            // A shell's codes for a program that it cannot run.
            126 => format!("{} See {}.", remedies::EXECUTABLE, self.logs()),
            127 => format!("Its command may be missing: see {}.", self.logs()),
            // SIGKILL. The runtime misses the kernel's notice if the container is gone at once.
            137 if !limit.is_empty() => {
                format!("It was killed, probably at its memory limit of {limit}. {}", remedies::MEMORY)
            }
            _ => self.advice(reader, &output),
        };
        self.problem("Crashed", &format!("exited with code {code}{output}"), &remedy)
    }

    fn of_readiness(&self, reader: &Reader<'_>, events: &[Event]) -> Option<Problem> {
        let running_secs = reader.secs_since(self.status.text("state.running.startedAt"))?;
        if !self.spec.has("readinessProbe") || running_secs < SLOW_GRACE_SECS + own_delay_secs(self.spec) {
            return None;
        }

        let failure = events.iter().find(|event| event.message.starts_with("Readiness probe"));
        let why = failure.map_or("Its readiness probe fails", |event| event.message.as_str());
        let output = self.output(reader, false);
        let what = format!("runs, but is not ready. {why}{output}");
        if let Some(remedy) = of_refusal(why) {
            return Some(self.problem(READINESS_PROBE_FAILS, &what, remedy));
        }
        if output::has_unresolved_name(&output) || policies::hint(reader, self.pod, &output).is_some() {
            return Some(self.problem(READINESS_PROBE_FAILS, &what, &self.advice(reader, &output)));
        }
        let part = if output::has_any(why, &["deadline exceeded", "timed out"]) {
            "`timeoutSeconds`"
        } else if self.spec.has("readinessProbe.exec") {
            "command"
        } else {
            "port, path and headers"
        };
        let remedy = format!(
            "See {}, and check the {part} of its `readinessProbe`. Leave the probe alone if the pod is a standby.",
            self.logs()
        );
        Some(self.problem(READINESS_PROBE_FAILS, &what, &remedy))
    }
}
