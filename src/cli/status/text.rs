//! The report as one screen of text.

use super::report::{MachineRole, NodeRow, Nodes, Report, Server, Severity, Snapshots};
use skiff_admin::sizes;
use skiff_admin::table::table;
use skiff_diagnosis::Diagnosis;
use skiff_object::Timestamp;
use skiff_object::time::human_duration;

const NODES_MAX: usize = 8;
const PROBLEMS_MAX: usize = 10;

pub fn render(report: &Report) -> String {
    let mut text = String::new();
    for (label, value) in summary(report) {
        text += &format!("{:<14}{}\n", format!("{label}:"), printable(&value));
    }

    if !report.servers.is_empty() {
        text += &format!("\n{}", servers(&report.servers));
    }
    if let Some(all) = report.nodes.as_ref().filter(|nodes| nodes.total > 0) {
        text += &format!("\n{}", nodes(all));
    }
    text + "\n" + &problems(report)
}

fn summary(report: &Report) -> Vec<(&'static str, String)> {
    let Report { machine, api, time, .. } = report;
    let mut lines = vec![("Version", report.version.clone())];
    if machine.role != MachineRole::Client {
        let state = if machine.running { "running" } else { "not running" };
        lines.push(("Machine", format!("{}, {}, {state}", machine.name, word(machine.role))));
    }
    if !api.url.is_empty() {
        lines.push(("API", format!("{}, {}", api.url, if api.reachable { "reachable" } else { "not reachable" })));
    }
    lines.extend(report.datastore.map(|datastore| ("Datastore", word(datastore))));
    lines.extend(report.nodes.as_ref().map(|nodes| ("Nodes", format!("{} of {} Ready", nodes.ready, nodes.total))));
    lines.extend(report.snapshots.as_ref().map(|all| ("Snapshots", snapshots(all, *time))));

    let first = report.certificates.iter().find_map(|it| Some((&it.name, it.expires?)));
    if let Some((name, expires)) = first {
        let verb = if expires < *time { "expired" } else { "expires" };
        lines.push(("Certificates", format!("{name} {verb} first, {}", relative(expires, *time))));
    }
    if let Some(disk) = &report.disk {
        let free = sizes::bytes(disk.available_bytes);
        lines.push(("Disk", format!("{} is {}% full, {free} free", disk.path, disk.used_percent)));
    }
    lines
}

fn snapshots(all: &Snapshots, now: Timestamp) -> String {
    let last = match &all.last {
        Some(last) => format!("{}, the last {} ({})", all.count, relative(last.time, now), sizes::bytes(last.bytes)),
        None => "none yet".to_owned(),
    };
    last + &all.next.map(|next| format!(", the next {}", relative(next, now))).unwrap_or_default()
}

fn servers(all: &[Server]) -> String {
    table(
        all,
        &[
            ("SERVER", |it: &Server| printable(&it.name)),
            ("ROLE", |it| word(it.role)),
            ("STATE", |it| word(it.state)),
            ("ADDRESS", |it| printable(&it.address)),
            ("VERSION", |it| printable(&it.version)),
        ],
    )
}

fn nodes(all: &Nodes) -> String {
    let shown = &all.items[..all.items.len().min(NODES_MAX)];
    let text = table(
        shown,
        &[
            ("NODE", |it: &NodeRow| printable(&it.name)),
            ("STATUS", |it| {
                let cordoned = if it.cordoned { ",SchedulingDisabled" } else { "" };
                format!("{}{cordoned}", if it.ready { "Ready" } else { "NotReady" })
            }),
            ("ADDRESS", |it| printable(&it.address)),
            ("VERSION", |it| printable(&it.version)),
        ],
    );
    match all.total.saturating_sub(shown.len()) {
        0 => text,
        more => format!("{text}and {more} more\n"),
    }
}

fn problems(report: &Report) -> String {
    if report.problems.is_empty() {
        return match &report.workloads {
            Some(found) if found.is_conclusive() => diagnosis(found),
            Some(found) => format!("No problems of servers or nodes.\n{}", diagnosis(found)),
            None => "No problems.\n".to_owned(),
        };
    }

    let mut text = String::new();
    for problem in report.problems.iter().take(PROBLEMS_MAX) {
        let label = if problem.severity == Severity::Error { "error:  " } else { "warning:" };
        text += &format!("{label} {}\n", printable(&problem.message));
        if !problem.remedy.is_empty() {
            text += &format!("         {}\n", printable(&problem.remedy));
        }
    }
    if report.problems.len() > PROBLEMS_MAX {
        text += &format!("and {} more: `skiff status -o json` has them\n", report.problems.len() - PROBLEMS_MAX);
    }
    text.extend(
        report.workloads.as_ref().filter(|found| !found.problems.is_empty() || found.incomplete).map(diagnosis),
    );
    text
}

/// Each problem from its symptom to its cause and the remedy.
pub fn diagnosis(found: &Diagnosis) -> String {
    let mut text = String::new();
    for problem in found.problems.iter().take(PROBLEMS_MAX) {
        for (at, link) in problem.chain.iter().enumerate() {
            let label = if at == 0 { "problem:" } else { "  cause:" };
            text += &format!("{label} {}: {}\n", printable(&link.identity()), printable(&link.message));
        }
        text += &format!("         {}\n", printable(&problem.remedy));
    }

    let more = found.more + found.problems.len().saturating_sub(PROBLEMS_MAX);
    if more > 0 {
        text += &format!("and {more} more: `-o json` has up to 100, and `-n NAMESPACE` those of a namespace\n");
    } else if found.problems.is_empty() && !found.is_conclusive() {
        text += "Cannot tell whether the workloads are well.\n";
    } else if found.problems.is_empty() {
        text += if found.starting { "No problems so far; pods are not ready yet.\n" } else { "No problems.\n" };
    }
    for hint in &found.hints {
        for link in &hint.chain {
            text += &format!("hint:    {}: {}\n", printable(&link.identity()), printable(&link.message));
        }
        text += &format!("         {}\n", printable(&hint.remedy));
    }
    if found.incomplete {
        text += "There are too many objects to examine all: choose a namespace with -n.\n";
    }
    if found.sampled && !found.incomplete {
        text += "Only some pods were asked for their ports and logs: choose a namespace or an object for the others.\n";
    }
    if !found.not_checked.is_empty() {
        text += &format!("Not checked, for lack of rights: {}.\n", printable(&found.not_checked.join(", ")));
    }
    text
}

/// The name of a variant, as in the JSON.
fn word(variant: impl std::fmt::Debug) -> String {
    format!("{variant:?}").to_lowercase()
}

/// A node must not be able to send escape sequences to the administrator's terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn relative(time: Timestamp, now: Timestamp) -> String {
    match time.as_secs() - now.as_secs() {
        ahead @ 1.. => format!("in {}", human_duration(ahead)),
        behind => format!("{} ago", human_duration(-behind)),
    }
}
