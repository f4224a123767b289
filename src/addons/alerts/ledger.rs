//! Which problems the owner has heard of, and which messages are due. Pure.
//!
//! The ledger is also the queue. It has one entry for each problem, so a long outage of the uplink does not make it grow.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use skiff_base::text::abbreviate;
use skiff_object::Timestamp;

/// A restart or an election is over sooner.
const LASTS_AFTER: Duration = Duration::from_secs(25);
/// Each relapse makes this wait four times as long, so a problem that flaps stays open.
const ENDED_AFTER: Duration = Duration::from_secs(30);
/// A problem that cannot be examined keeps its age for this long, which is more than the longest pause between two looks.
const UNSEEN_MAX: Duration = Duration::from_secs(400);
const RELAPSES_MAX: u32 = 3;
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);
const ENTRIES_MAX: usize = 200;
/// Tenants can cause any number of warnings about workloads, which must leave room for other warnings.
const WARNINGS_OF_REASON_MAX: usize = 150;
const TEXT_BYTES_MAX: usize = 800;
const BRIEF_SUBJECT_BYTES_MAX: usize = 80;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub reason: String,
    pub subject: String,
    pub severity: Severity,
    pub message: String,
    pub remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Error,
    Warning,
}

/// The problems that exist now. Of several with one reason, subject and severity, the first counts.
pub struct Observation {
    pub alerts: Vec<Alert>,
    pub unknown: Vec<Unknown>,
}

/// Problems that could not be examined, so their absence does not show their end.
pub enum Unknown {
    Reason(&'static str),
    Subject(String),
    /// All subjects of this kind, such as `claim`.
    Kind(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// It stays as it was at the start, since Alertmanager knows an alert by its labels.
    pub site: String,
    #[serde(flatten)]
    pub alert: Alert,
    pub started: Timestamp,
    pub ended: Option<Timestamp>,
}

/// This state outlives the process. It changes only when a message becomes due, is delivered or fails.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    entries: BTreeMap<String, Entry>,
    /// Why the last message was not delivered.
    pub failure: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    notice: Notice,
    is_delivered: bool,
    relapses: u32,
}

/// Since when this process has seen each problem, or has missed it, on the monotonic clock.
#[derive(Default)]
pub struct Timers {
    present: BTreeMap<String, Sightings>,
    absent: BTreeMap<String, Duration>,
}

struct Sightings {
    alert: Alert,
    first: Duration,
    last: Duration,
}

#[derive(Clone, Copy)]
pub struct Now {
    pub elapsed: Duration,
    /// It only dates the messages.
    pub wall: Timestamp,
}

impl Ledger {
    pub fn observe(&mut self, timers: &mut Timers, observation: Observation, site: &str, now: Now) {
        let alerts: BTreeMap<String, &Alert> = observation.alerts.iter().rev().map(|it| (it.key(), it)).collect();
        // In a large cluster, most looks leave out the workloads.
        timers.present.retain(|key, seen| {
            alerts.contains_key(key) || (observation.is_unknown(&seen.alert) && now.elapsed - seen.last <= UNSEEN_MAX)
        });
        timers.absent.retain(|key, _| !alerts.contains_key(key) && self.entries.contains_key(key));

        self.entries.retain(|key, entry| {
            if alerts.contains_key(key) || (entry.notice.ended.is_none() && observation.is_unknown(&entry.notice.alert))
            {
                return true;
            }
            let absent_for = now.elapsed - *timers.absent.entry(key.clone()).or_insert(now.elapsed);
            if entry.notice.ended.is_none() && absent_for >= ENDED_AFTER * 4_u32.pow(entry.relapses.min(RELAPSES_MAX)) {
                entry.notice.ended = Some(now.wall);
                entry.is_delivered = false;
            }
            !entry.is_delivered || absent_for < FORGOTTEN_AFTER
        });

        for (key, alert) in alerts {
            let first = timers.present.get(&key).map_or(now.elapsed, |seen| seen.first);
            timers.present.insert(key.clone(), Sightings { alert: alert.bounded(), first, last: now.elapsed });
            let present_for = now.elapsed - first;
            if present_for >= LASTS_AFTER && self.entries.get(&key).is_none_or(|entry| entry.notice.ended.is_some()) {
                self.open(key, Notice { site: site.into(), alert: alert.bounded(), started: now.wall, ended: None });
            }
        }
    }

    /// The notices that the receiver lacks, and with `repeats_open` all open ones. Errors come first.
    pub fn due(&self, repeats_open: bool) -> Vec<Notice> {
        let due = self.entries.values().filter(|it| !it.is_delivered || (repeats_open && it.notice.ended.is_none()));
        let mut notices: Vec<Notice> = due.map(|entry| entry.notice.clone()).collect();
        notices.sort_by_key(|notice| (notice.ended.is_some(), notice.alert.severity));
        notices
    }

    pub fn note_delivery(&mut self, notices: &[Notice]) {
        let delivered = self.entries.values_mut().filter(|entry| notices.contains(&entry.notice));
        delivered.for_each(|entry| entry.is_delivered = true);
    }

    fn open(&mut self, key: String, notice: Notice) {
        let alike = self
            .entries
            .values()
            .filter(|it| it.notice.ended.is_none() && it.notice.alert.reason == notice.alert.reason);
        if notice.alert.severity == Severity::Warning && alike.count() >= WARNINGS_OF_REASON_MAX {
            return;
        }

        let relapses = self.entries.remove(&key).map_or(0, |entry| entry.relapses.saturating_add(1));
        if self.entries.len() >= ENTRIES_MAX {
            // What has ended gives way, and so does a warning to an error. Otherwise the new problem waits for room.
            let dispensable = self
                .entries
                .iter()
                .filter(|(_, it)| it.notice.ended.is_some() || it.notice.alert.severity > notice.alert.severity);
            let least =
                dispensable.min_by_key(|(_, it)| (it.notice.ended.is_none(), !it.is_delivered, it.notice.started));
            let Some(least) = least.map(|(key, _)| key.clone()) else { return };
            self.entries.remove(&least);
        }
        self.entries.insert(key, Entry { notice, is_delivered: false, relapses });
    }
}

impl Observation {
    pub fn is_unknown(&self, alert: &Alert) -> bool {
        self.unknown.iter().any(|unknown| match unknown {
            Unknown::Reason(reason) => alert.reason == *reason,
            Unknown::Subject(subject) => alert.subject == *subject,
            Unknown::Kind(kind) => alert.subject.split('/').next() == Some(kind),
        })
    }
}

impl Notice {
    /// Returns the short form, which is sent when a receiver has refused the whole text.
    pub fn brief(&self) -> Self {
        let message = format!("{} {}", self.alert.reason, abbreviate(&self.alert.subject, BRIEF_SUBJECT_BYTES_MAX));
        let alert = Alert { message, remedy: "Run `skiff status`.".into(), ..self.alert.clone() };
        Self { alert, ..self.clone() }
    }
}

impl Alert {
    fn key(&self) -> String {
        format!("{:?} {} {}", self.severity, self.reason, self.subject)
    }

    /// A line break could pass for the start of another problem.
    fn bounded(&self) -> Self {
        let line = |text: &str| abbreviate(text, TEXT_BYTES_MAX).replace(char::is_control, " ");
        Self { message: line(&self.message), remedy: line(&self.remedy), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(subject: &str, severity: Severity) -> Alert {
        Alert { reason: "R".into(), subject: subject.into(), severity, message: String::new(), remedy: String::new() }
    }

    fn at(secs: u64) -> Now {
        Now { elapsed: Duration::from_secs(secs), wall: Timestamp::UNIX_EPOCH }
    }

    /// Each letter is 10 s: `x` with the problem, `.` without it, `?` unknown, and `|` another leader. `X` and `_` are
    /// `x` and `.` without an uplink. The result has `B` for a message about the beginning, and `E` for the end.
    fn messages(history: &str) -> String {
        let mut ledger = Ledger::default();
        let mut timers = Timers::default();
        let mut sent = String::new();
        for (step, letter) in (0..).zip(history.chars()) {
            if letter == '|' {
                ledger = serde_json::from_str(&serde_json::to_string(&ledger).unwrap()).unwrap();
                timers = Timers::default();
                continue;
            }
            let alerts = Vec::from_iter("xX".contains(letter).then(|| alert("a", Severity::Error)));
            ledger.observe(
                &mut timers,
                Observation { alerts, unknown: Vec::from_iter((letter == '?').then_some(Unknown::Reason("R"))) },
                "site",
                at(10 * step),
            );
            if !"X_".contains(letter) {
                sent.extend(ledger.due(false).iter().map(|notice| if notice.ended.is_some() { 'E' } else { 'B' }));
                ledger.note_delivery(&ledger.due(false));
            }
        }
        sent
    }

    #[test]
    fn a_problem_that_lasts_is_told_once_with_its_end() {
        assert_eq!(messages("xxx.xxx......"), "");
        assert_eq!(messages("xxxxxx..xx........"), "BE");
        assert_eq!(messages("xxxx|xxxxx|....|....."), "BE");
        assert_eq!(messages("xxxx????????"), "B");
        assert_eq!([messages("x????x"), messages("x????.x")], ["B", ""]);
        assert_eq!(messages(&format!("x{}x", "?".repeat(50))), "");
    }

    #[test]
    fn a_problem_that_flaps_stays_open() {
        assert_eq!(messages(&"xxxxxx......".repeat(100)), "BEB");
    }

    #[test]
    fn messages_wait_for_the_uplink() {
        assert_eq!(messages("XXXXX|x"), "B");
        assert_eq!(messages(&format!("XXXXX{}|.", "_".repeat(1_000))), "E");
    }

    /// Returns what is due after `late` has joined 500 warnings, which have so many different reasons.
    fn due_in_a_flood(reasons: u32, late: &Alert) -> Vec<Notice> {
        let mut ledger = Ledger::default();
        let mut timers = Timers::default();
        let warning = |number: u32| Alert {
            reason: (number % reasons).to_string(),
            ..alert(&number.to_string(), Severity::Warning)
        };
        for secs in [0, 30, 60] {
            let mut alerts: Vec<Alert> = (0..500).map(warning).collect();
            alerts.extend((secs > 0).then(|| late.clone()));
            ledger.observe(&mut timers, Observation { alerts, unknown: Vec::new() }, "site", at(secs));
        }
        ledger.due(false)
    }

    #[test]
    fn a_flood_of_warnings_keeps_no_error_out() {
        let due = due_in_a_flood(10, &alert("node", Severity::Error));
        assert_eq!((due.len(), due[0].alert.subject.as_str()), (ENTRIES_MAX, "node"));
    }

    #[test]
    fn a_flood_of_one_warning_keeps_no_other_warning_out() {
        assert!(due_in_a_flood(1, &alert("disk", Severity::Warning)).iter().any(|it| it.alert.subject == "disk"));
    }
}
