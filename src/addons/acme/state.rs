//! What the next leader has to know: back-offs, budgets and the advice of the ACME server. Pure.
//!
//! Times are seconds since 1970.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::plan::Order;
use crate::secret::Certificate;
use crate::{NAMESPACE, STATE, digest};
use skiff_base::backoff::Backoff;
use skiff_base::text::abbreviate;
use skiff_object::tree::json;
use skiff_object::{ObjectRef, Tree, TreePath};

pub const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const WEEK: i64 = 7 * DAY;
/// Of one namespace. Its back-off lets one request fail 6 times in the first hour.
const NAMESPACE_FAILED_PER_HOUR_MAX: usize = 10;
/// Half of the 300 orders in 3 hours that Let's Encrypt allows an account.
const ACCOUNT_FAILED_PER_HOUR_MAX: usize = 50;
/// The longest window of Let's Encrypt's limits is a week.
const WAIT_MAX: i64 = WEEK + DAY;
const RETRY: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(6 * 3600));
const ERROR_BYTES_MAX: usize = 400;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct State {
    /// By `NAMESPACE/SECRET`.
    pub certificates: BTreeMap<String, Record>,
    /// A digest of the directory that the budgets and the pause are for.
    pub directory: String,
    pub namespaces: BTreeMap<String, Budget>,
    /// The ACME server has said that it is unavailable.
    pub paused_until: i64,
    pub problems: Vec<Problem>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    /// A digest of issuer and names. The failures are those of this request.
    pub request: String,
    /// A digest of the versions of the objects that ask.
    pub objects: String,
    pub failures: u32,
    pub retry_at: i64,
    /// The part of that wait which the server has asked for.
    pub limited_until: i64,
    pub error: String,

    /// Of the last certificate. A tenant can forge a Secret, but not this.
    pub fingerprint: String,
    pub issued_at: i64,

    /// The fingerprint of the certificate that `renew_at` is for.
    pub advised_for: String,
    pub renew_at: i64,
    pub next_advice_at: i64,
}

/// When the ACME orders of a namespace were made, the oldest first.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Budget {
    /// Without renewals.
    pub issued: Vec<i64>,
    pub failed: Vec<i64>,
}

/// A budget that is used up.
pub struct Exhausted {
    pub until: i64,
    pub why: String,
}

/// A line of `skiff status`, and an Event.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Problem {
    pub reason: String,
    /// `NAMESPACE/NAME`.
    pub secret: String,
    pub message: String,
    /// The certificate in the Secret has expired, or is about to.
    pub is_urgent: bool,
}

/// The times in the `Retry-After` of responses, or 0.
#[derive(Clone, Copy, Default)]
pub struct RetryAfter {
    /// Of status 429. It may be about the names of one tenant, so it must not stop the others.
    pub limited: i64,
    /// Of status 503.
    pub unavailable: i64,
}

/// The server's answer about one certificate.
pub struct Advice {
    pub start: i64,
    pub end: i64,
    pub retry_after: Option<i64>,
}

/// The problems in the ConfigMap [`STATE`].
pub fn problems(config_map: &ObjectRef) -> Vec<Problem> {
    State::read(config_map).map(|state| state.problems).unwrap_or_else(|error| {
        let message = format!(
            "no certificate is issued, because the ConfigMap {NAMESPACE}/{STATE} is invalid; delete it: {error}"
        );
        vec![Problem { reason: "CertificateFailed".into(), secret: String::new(), message, is_urgent: true }]
    })
}

impl State {
    pub fn read(config_map: &ObjectRef) -> serde_json::Result<Self> {
        serde_json::from_str(config_map.tree().text("data.state"))
    }

    pub fn config_map(&self) -> serde_json::Result<Tree> {
        let state = serde_json::to_string(self)?;
        Ok(json!({"metadata": {"namespace": NAMESPACE, "name": STATE}, "data": {"state": state}}))
    }

    /// A staging server's limits are not those of the real one.
    pub(crate) fn use_directory(&mut self, url: &str) {
        let directory = digest(url.as_bytes());
        if self.directory != directory {
            self.directory = directory;
            self.namespaces.clear();
            self.paused_until = 0;
        }
    }

    /// Forgets old orders, and the times that only a clock that was ahead can have written.
    pub(crate) fn expire(&mut self, now: i64) {
        for budget in self.namespaces.values_mut() {
            budget.issued.retain(|at| (now - WEEK + 1..now + WEEK).contains(at));
            budget.failed.retain(|at| (now - HOUR + 1..now + HOUR).contains(at));
        }
        self.namespaces.retain(|_, budget| !budget.issued.is_empty() || !budget.failed.is_empty());

        let forget_beyond = |time: &mut i64, wait_max: i64| {
            // The hour is for the clocks of different servers.
            if *time > now + wait_max + HOUR {
                *time = 0;
            }
        };
        forget_beyond(&mut self.paused_until, HOUR);
        for record in self.certificates.values_mut() {
            forget_beyond(&mut record.retry_at, WAIT_MAX);
            forget_beyond(&mut record.limited_until, WAIT_MAX);
            forget_beyond(&mut record.next_advice_at, DAY);
            forget_beyond(&mut record.issued_at, 0);
        }
    }

    /// The budget that keeps an ACME order waiting the longest. No other namespace can delay a renewal.
    pub(crate) fn exhausted(&self, order: &Order, weekly_limit: usize) -> Option<Exhausted> {
        let none = Budget::default();
        let own = self.namespaces.get(order.key.namespace()).unwrap_or(&none);
        let mut all = Budget::default();
        for budget in self.namespaces.values() {
            all.issued.extend(&budget.issued);
            all.failed.extend(&budget.failed);
        }
        all.issued.sort_unstable();
        all.failed.sort_unstable();

        let limits = [
            ("a namespace", &own.failed, NAMESPACE_FAILED_PER_HOUR_MAX, HOUR),
            ("a namespace", &own.issued, weekly_limit / 2, WEEK),
            ("the account", &all.failed, ACCOUNT_FAILED_PER_HOUR_MAX, HOUR),
            ("the account", &all.issued, weekly_limit, WEEK),
        ];
        let limits = if order.is_renewal { &limits[..1] } else { &limits[..] };
        let exhausted = limits.iter().filter_map(|&(who, times, max, period)| {
            let oldest = times.get(times.len().checked_sub(max)?)?;
            let what = if period == HOUR { "failed orders in an hour" } else { "new certificates in a week" };
            Some(Exhausted { until: oldest + period, why: format!("{who} may have {max} {what}") })
        });
        exhausted.max_by_key(|it| it.until)
    }

    /// Counts the attempt as failed until it succeeds, so that a leader that keeps crashing backs off too.
    pub fn begin(&mut self, order: &Order, now: i64) {
        let record = self.record(order);
        record.failures = record.failures.saturating_add(1);
        record.retry_at = now + RETRY.delay(record.failures).as_secs() as i64;
    }

    /// Charges an ACME order for both outcomes: other orders start before it ends, and nobody may learn how it did.
    pub(crate) fn charge(&mut self, order: &Order, now: i64) {
        let budget = self.budget(order);
        budget.failed.push(now);
        if !order.is_renewal {
            budget.issued.push(now);
        }
    }

    /// Takes back the outcome that the order did not have. A namespace has one order at a time, so that is its last.
    pub(crate) fn refund(&mut self, order: &Order, certificate: Option<&Certificate>) {
        let budget = self.budget(order);
        if certificate.is_some() {
            budget.failed.pop();
        } else if !order.is_renewal {
            budget.issued.pop();
        }
    }

    pub fn stored(&mut self, order: &Order, certificate: &Certificate, now: i64) {
        let record = self.record(order);
        record.fingerprint.clone_from(&certificate.fingerprint);
        record.issued_at = now;
        record.next_advice_at = 0;
        record.forget_failures();
    }

    pub fn failed(&mut self, order: &Order, error: &str, after: RetryAfter, now: i64) {
        let record = self.record(order);
        record.limited_until = after.limited.max(after.unavailable).min(now + WAIT_MAX);
        record.retry_at = record.limited_until.max(now + RETRY.delay(record.failures).as_secs() as i64);
        // A server can quote what a tenant has served, and escapes would multiply its size.
        record.error = abbreviate(error, ERROR_BYTES_MAX).replace(char::is_control, " ").replace(['"', '\\'], "'");
        self.paused_until = self.paused_until.max(after.unavailable.min(now + HOUR));
    }

    /// Without `advice`, an earlier one stays.
    pub(crate) fn advised(&mut self, secret: &str, certificate: &Certificate, advice: Option<Advice>, now: i64) {
        // The certificate may have been replaced since the question.
        let record = self.certificates.get_mut(secret).filter(|it| it.fingerprint == certificate.fingerprint);
        let Some(record) = record else { return };

        let asked = advice.as_ref().and_then(|advice| advice.retry_after);
        let next = asked.unwrap_or(now + 6 * HOUR).clamp(now + 60, now + DAY);
        // On the hour, so that the answers for many certificates share one write.
        record.next_advice_at = if next > now + HOUR { (next + HOUR - 1) / HOUR * HOUR } else { next };

        let Some(advice) = advice.filter(|advice| advice.start < advice.end) else { return };
        // Spread over the window, and the same after every question.
        let share = certificate.fingerprint.get(..2).and_then(|hex| i64::from_str_radix(hex, 16).ok()).unwrap_or(0);
        record.renew_at = advice.start + (advice.end - advice.start) * share / 256;
        record.advised_for.clone_from(&certificate.fingerprint);
    }

    fn record(&mut self, order: &Order) -> &mut Record {
        self.certificates.entry(order.secret()).or_default()
    }

    fn budget(&mut self, order: &Order) -> &mut Budget {
        self.namespaces.entry(order.key.namespace().to_owned()).or_default()
    }
}

impl Record {
    pub(crate) fn forget_failures(&mut self) {
        self.failures = 0;
        self.retry_at = 0;
        self.limited_until = 0;
        self.error.clear();
    }

    pub(crate) fn renewal_time(&self, certificate: &Certificate) -> i64 {
        let time = if self.advised_for == certificate.fingerprint {
            self.renew_at.min(certificate.last_part(10))
        } else {
            certificate.last_part(3)
        };
        if self.fingerprint != certificate.fingerprint {
            return time;
        }

        // A certificate that is due at once must not cause a stream of orders.
        time.max(self.issued_at + HOUR.min((certificate.ends_secs - self.issued_at) / 2))
    }
}

impl Budget {
    pub(crate) fn last_order(&self) -> i64 {
        self.issued.iter().chain(&self.failed).copied().max().unwrap_or(0)
    }
}
