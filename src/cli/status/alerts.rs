//! Turns the problems of a report into alerts. Pure.
//!
//! An alert leaves the site, so it has no text that a tenant's program may have written.

use super::credentials::ROTATION_MISSED;
use super::failover::{CROWDED, NOT_FAILED_OVER};
use super::members::SETTINGS_DIFFER;
use super::redact::redact;
use super::report::{Problem, Severity};
use super::sole_copies::{NOT_BACKED_UP, ON_OWN_DISK};
use skiff_alerts::{Alert, Observation, Unknown};
use skiff_diagnosis::Diagnosis;
use skiff_failover::suspicion;
use skiff_network::overlay::PEERS_UNREACHABLE;

pub const NOT_DELIVERED: &str = "AlertsNotDelivered";
pub const NOT_EXAMINED: &str = "NotExamined";
const OF_WORKLOAD: &str = "WorkloadProblem";
const OF_MACHINE: &str = "MachineDown";
/// These are views of one event, and become one alert. The first has the best words.
const MACHINE_DOWN: [&str; 3] = [suspicion::CONDITION, "NodeNotReady", "ServerDown"];
/// These follow from a machine that is down.
const CONSEQUENCES: [&str; 2] = ["NoFaultTolerance", NOT_FAILED_OVER];
/// Beside the problems of claims, these come from the examinations that can run out of time.
const OF_OBJECTS: [&str; 9] = [
    NOT_BACKED_UP,
    ROTATION_MISSED,
    SETTINGS_DIFFER,
    "ClocksDiffer",
    "MoreProblems",
    "NodesFull",
    "NoPodNetwork",
    "PodsEvicted",
    "ServiceMisallocated",
];
/// Only `skiff status` mentions these.
const UNSENT: [&str; 4] = [CROWDED, NOT_DELIVERED, NOT_EXAMINED, ON_OWN_DISK];

/// The problems that only this server or witness knows.
pub fn of_machine(problems: &[Problem], name: &str) -> Observation {
    let sent = problems.iter().filter(|problem| !UNSENT.contains(&problem.reason.as_str()));
    let alerts = sent.map(|problem| {
        let subject = format!("server/{name}/{}", problem.subject).trim_end_matches('/').to_owned();
        Alert { subject, ..alert(&problem.clone().on("server", name)) }
    });
    Observation { alerts: alerts.collect(), unknown: Vec::new() }
}

pub fn of_cluster(problems: &[Problem], workloads: &Diagnosis) -> Observation {
    let down = MACHINE_DOWN.iter().flat_map(|reason| problems.iter().filter(move |problem| problem.reason == *reason));
    let mut alerts: Vec<Alert> = down.map(machine_down).collect();

    let consequences: &[&str] = if alerts.is_empty() { &[] } else { &CONSEQUENCES };
    let left_out = [&MACHINE_DOWN[..], &UNSENT, consequences].concat();
    alerts.extend(problems.iter().filter(|problem| !left_out.contains(&problem.reason.as_str())).map(alert));

    let mut unknown = Vec::new();
    for problem in &workloads.problems {
        let Some(alert) = of_workload(problem) else { continue };
        // The node has its own alert, and hides whatever else is wrong with the workload.
        if problem.chain.last().is_some_and(|link| link.kind == "Node") {
            unknown.push(Unknown::Subject(alert.subject));
        } else {
            alerts.push(alert);
        }
    }

    let silent = problems.iter().filter(|problem| MACHINE_DOWN.contains(&problem.reason.as_str()));
    unknown.extend(silent.map(|problem| Unknown::Subject(problem.subject.clone())));
    if problems.iter().any(|problem| problem.reason == suspicion::CONDITION) {
        unknown.push(Unknown::Reason(PEERS_UNREACHABLE));
    }
    // A member that is down does not say what its settings are.
    if problems.iter().any(|problem| problem.reason == "ServerDown") {
        unknown.push(Unknown::Reason(SETTINGS_DIFFER));
    }
    if workloads.incomplete || workloads.more > 0 {
        unknown.push(Unknown::Reason(OF_WORKLOAD));
    }
    // Servers and nodes are always examined, so the objects of a tenant cannot keep a machine's alert open.
    if problems.iter().any(|problem| problem.reason == NOT_EXAMINED) {
        unknown.push(Unknown::Kind("claim"));
        unknown.extend(OF_OBJECTS.map(Unknown::Reason));
    }
    Observation { alerts, unknown }
}

fn machine_down(problem: &Problem) -> Alert {
    let name = problem.subject.split_once('/').unwrap_or_default().1;
    Alert { reason: OF_MACHINE.into(), subject: format!("machine/{name}"), ..alert(problem) }
}

fn alert(problem: &Problem) -> Alert {
    let Problem { severity, reason, cause, subject, message, remedy } = problem;
    // The error of a backup may quote the output of a hook.
    let message = match subject.strip_prefix("claim/") {
        Some(claim) => format!("claim {claim} has the problem {reason}; `skiff status` has the details"),
        None => redact(message, &[]),
    };
    let reason = if cause.is_empty() { reason } else { cause };
    Alert { reason: reason.clone(), subject: subject.clone(), severity: *severity, message, remedy: remedy.clone() }
}

/// The cause is no part of the alert's identity, since it changes while a pod crashes and starts again.
fn of_workload(problem: &skiff_diagnosis::Problem) -> Option<Alert> {
    let object = problem.chain.first()?;
    // A tenant can write anything into the owner reference from which this name comes.
    let identity: String =
        object.identity().chars().filter(|it| it.is_ascii_alphanumeric() || " /.-".contains(*it)).collect();
    let namespace = if object.namespace.is_empty() { String::new() } else { format!(" -n {}", object.namespace) };
    Some(Alert {
        reason: OF_WORKLOAD.into(),
        subject: identity.replace(' ', "/"),
        severity: Severity::Warning,
        message: format!("{identity} has the problem {}", problem.reason),
        remedy: format!("`skiff status{namespace}` shows the cause and its remedy."),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn diagnosis(kinds: &[&str]) -> Diagnosis {
        let link =
            |kind| json!({"apiVersion": "v1", "kind": kind, "namespace": "shop", "name": "db", "message": "hunter2"});
        let chain = Vec::from_iter(kinds.iter().map(link));
        serde_json::from_value(json!({"problems": [{"reason": "Crashed", "chain": chain, "remedy": "hunter2"}]}))
            .unwrap()
    }

    #[test]
    fn a_dead_server_with_its_node_and_its_pods_has_one_identity() {
        let problems = [
            Problem::error("ServerDown", "", "").about("server", "n2"),
            Problem::error("NodeNotReady", "", "").about("node", "n2"),
            Problem::warning("NoFaultTolerance", "", ""),
        ];
        let alerts = of_cluster(&problems, &diagnosis(&["StatefulSet", "Pod", "Node"])).alerts;
        let identities = Vec::from_iter(alerts.iter().map(|alert| (alert.reason.as_str(), alert.subject.as_str())));
        assert_eq!(identities, [("MachineDown", "machine/n2"); 2]);
    }

    #[test]
    fn what_was_not_examined_keeps_only_its_own_alerts_open() {
        let workload = of_workload(&diagnosis(&["StatefulSet", "Pod"]).problems[0]).unwrap();
        let machine = machine_down(&Problem::error("NodeNotReady", "", "").about("node", "n2"));
        let backup = alert(&Problem::error("BackupFailed", "", "").about("claim", "shop/db"));
        let stay_open = |problems: &[Problem], workloads: &Diagnosis| {
            let observation = of_cluster(problems, workloads);
            [&machine, &workload, &backup].map(|alert| observation.is_unknown(alert))
        };

        assert_eq!(stay_open(&[], &Diagnosis::default()), [false, false, false]);
        assert_eq!(stay_open(&[], &Diagnosis { incomplete: true, ..Diagnosis::default() }), [false, true, false]);
        assert_eq!(stay_open(&[], &Diagnosis { more: 1, ..Diagnosis::default() }), [false, true, false]);
        assert_eq!(stay_open(&[], &diagnosis(&["StatefulSet", "Pod", "Node"])), [false, true, false]);
        assert_eq!(stay_open(&[Problem::warning(NOT_EXAMINED, "", "")], &Diagnosis::default()), [false, false, true]);
    }

    #[test]
    fn no_alert_quotes_what_a_pod_has_written() {
        let problems = [Problem::error("BackupFailed", "the hook said hunter2", "").about("claim", "shop/db")];
        let alerts = of_cluster(&problems, &diagnosis(&["StatefulSet", "Pod"])).alerts;
        assert!(alerts.len() == 2 && !format!("{alerts:?}").contains("hunter2"), "{alerts:?}");
    }
}
