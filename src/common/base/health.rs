//! The lasting states in which a component of this process cannot do its job.
//!
//! A component declares a [`Fault`], raises it when its work fails, and clears it when the work succeeds. `skiff status`,
//! metrics and alerts read [`current`], on servers, witnesses and agents alike. The component logs the failure itself.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::text::abbreviate;

/// The limit for each fault. Further parts are not recorded, since the fault shows already.
const PARTS_MAX: usize = 16;
const TEXT_BYTES_MAX: usize = 300;

/// The raised faults by reason and part.
static RAISED: Mutex<BTreeMap<(&'static str, String), Raised>> = Mutex::new(BTreeMap::new());

/// One way in which a component can fail.
#[derive(Debug)]
pub struct Fault {
    /// Scripts and alerts know the fault by this name.
    pub reason: &'static str,
    /// Something does not work now. Otherwise the fault is a warning.
    pub is_error: bool,
    pub remedy: &'static str,
    effect: &'static str,
    grace: Duration,
}

/// A fault that has lasted.
#[derive(Debug)]
pub struct Finding {
    pub fault: &'static Fault,
    /// The effect, with the first part that fails and its cause.
    pub message: String,
}

/// Clears all parts of a fault when it is dropped.
#[must_use]
pub struct ClearOnDrop(&'static Fault);

struct Raised {
    fault: &'static Fault,
    cause: String,
    since: Instant,
    /// When the component has last reported the failure.
    last: Instant,
    lifetime: Option<Duration>,
}

/// One finding for each fault that has lasted, ordered by reason.
pub fn current() -> Vec<Finding> {
    let now = Instant::now();
    let mut all = RAISED.lock();
    all.retain(|_, raised| !raised.has_expired(now));

    let lasting = Vec::from_iter(all.iter().filter(|(_, raised)| raised.has_lasted(now)));
    let mut findings = Vec::new();
    for parts in lasting.chunk_by(|(a, _), (b, _)| a.0 == b.0) {
        let ((_, part), Raised { fault, cause, .. }) = parts[0];
        let mut words = vec![fault.effect, part.as_str(), cause.as_str()];
        words.retain(|word| !word.is_empty());

        let more = if parts.len() > 1 { format!(", and {} more", parts.len() - 1) } else { String::new() };
        findings.push(Finding { fault, message: words.join(": ") + &more });
    }
    findings
}

impl Fault {
    pub const fn error(reason: &'static str, effect: &'static str, remedy: &'static str) -> Self {
        Self { reason, is_error: true, remedy, effect, grace: Duration::ZERO }
    }

    pub const fn warning(reason: &'static str, effect: &'static str, remedy: &'static str) -> Self {
        Self { is_error: false, ..Self::error(reason, effect, remedy) }
    }

    /// Hides the fault until it has lasted for this long, because a retry often repairs it.
    pub const fn after_secs(self, secs: u64) -> Self {
        Self { grace: Duration::from_secs(secs), ..self }
    }

    /// Reports that `part`, such as a file or a webhook, fails until it is cleared. Both texts may be empty.
    ///
    /// Alerts carry both texts off the site. Leave out a `cause` that may quote a pod, a secret or another program's answer.
    pub fn raise(&'static self, part: &str, cause: &str) {
        self.record(part, cause, None);
    }

    /// Raises the fault for `lifetime`, for work whose success nobody sees. Only a failure that repeats outlasts the grace.
    pub fn raise_for(&'static self, part: &str, cause: &str, lifetime: Duration) {
        self.record(part, cause, Some(lifetime));
    }

    pub fn clear(&self, part: &str) {
        RAISED.lock().remove(&self.key(part));
    }

    /// Raises the fault with a cause, and clears it without one.
    pub fn set(&'static self, part: &str, cause: Option<&str>) {
        match cause {
            Some(cause) => self.raise(part, cause),
            None => self.clear(part),
        }
    }

    /// Makes these the only parts that fail, for work that goes through all parts each time.
    pub fn set_parts(&'static self, parts: &[String]) {
        let keys = Vec::from_iter(parts.iter().map(|part| self.key(part)));
        RAISED.lock().retain(|key, _| key.0 != self.reason || keys.contains(key));
        parts.iter().for_each(|part| self.raise(part, ""));
    }

    /// Ties the fault to a task that may be cancelled, as the leader's tasks are.
    pub fn clear_on_drop(&'static self) -> ClearOnDrop {
        ClearOnDrop(self)
    }

    fn record(&'static self, part: &str, cause: &str, lifetime: Option<Duration>) {
        let now = Instant::now();
        let key = self.key(part);
        let mut all = RAISED.lock();
        all.retain(|_, raised| !raised.has_expired(now));

        let since = all.get(&key).map(|raised| raised.since);
        if since.is_some() || all.keys().filter(|(reason, _)| *reason == self.reason).count() < PARTS_MAX {
            let cause = abbreviate(cause, TEXT_BYTES_MAX).into_owned();
            all.insert(key, Raised { fault: self, cause, since: since.unwrap_or(now), last: now, lifetime });
        }
    }

    fn key(&self, part: &str) -> (&'static str, String) {
        (self.reason, abbreviate(part, TEXT_BYTES_MAX).into_owned())
    }
}

impl Drop for ClearOnDrop {
    fn drop(&mut self) {
        self.0.set_parts(&[]);
    }
}

impl Raised {
    fn has_expired(&self, now: Instant) -> bool {
        self.lifetime.is_some_and(|lifetime| now - self.last >= lifetime)
    }

    fn has_lasted(&self, now: Instant) -> bool {
        let known_until = if self.lifetime.is_some() { self.last } else { now };
        known_until - self.since >= self.fault.grace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(fault: &Fault) -> Option<String> {
        current().into_iter().find(|it| it.fault.reason == fault.reason).map(|it| it.message)
    }

    #[test]
    fn a_fault_is_one_finding_until_its_last_part_is_cleared() {
        static FAULT: Fault = Fault::error("Parts", "it fails", "");
        FAULT.raise("a", "why");
        (0..100).for_each(|number| FAULT.raise(&format!("b{number}"), ""));
        assert_eq!(shown(&FAULT).as_deref(), Some("it fails: a: why, and 15 more"));

        FAULT.set_parts(&["c".into()]);
        assert_eq!(shown(&FAULT).as_deref(), Some("it fails: c"));
        drop(FAULT.clear_on_drop());
        assert_eq!(shown(&FAULT), None);
    }

    #[test]
    fn only_a_failure_that_lasts_or_repeats_outlasts_the_grace() {
        static FAULT: Fault = Fault::warning("Grace", "it fails", "").after_secs(10);
        let since = Instant::now();
        let at = |secs| since + Duration::from_secs(secs);
        let is_shown = |last_secs, lifetime_secs: Option<u64>, now_secs| {
            let lifetime = lifetime_secs.map(Duration::from_secs);
            let raised = Raised { fault: &FAULT, cause: String::new(), since, last: at(last_secs), lifetime };
            raised.has_lasted(at(now_secs)) && !raised.has_expired(at(now_secs))
        };
        assert_eq!([is_shown(0, None, 9), is_shown(0, None, 10)], [false, true]);
        assert_eq!(
            [is_shown(0, Some(60), 30), is_shown(10, Some(60), 30), is_shown(10, Some(60), 70)],
            [false, true, false]
        );
    }
}
