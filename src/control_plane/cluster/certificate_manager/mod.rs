//! Renews certificates while they are in use, so that a process never has to be restarted for it.
//!
//! Certificates are checked every hour, and when the machine's clock is set or the machine wakes up. New connections
//! use the renewed ones. Failures are reported in the log, as Events of the node and in the metrics, and retried.
//! Certificate authorities are replaced only on request; their expiry is reported a year ahead.

mod agent;
mod metrics;
mod server;
#[cfg(test)]
pub(crate) mod test_server;
#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::future::BoxFuture;

pub use agent::AgentCertificates;
pub(crate) use metrics::render_metrics;
pub use server::ServerCertificates;

use skiff_base::backoff::Backoff;
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_client::{EventRecorder, ObjectEvent};
use skiff_object::Timestamp;
use skiff_object::view::Reference;

const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// Retry delay. Certificates are renewed four months before they expire.
const BACKOFF: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(6 * 3_600));
/// Retry faster if a certificate has expired or expires soon: nodes and servers then stop working.
const URGENT: Duration = Duration::from_secs(24 * 3_600);
const URGENT_RETRY: Duration = Duration::from_secs(300);
/// Smaller corrections of the clock are ignored.
const STEP_MIN: Duration = Duration::from_secs(60);
/// For steps that the kernel does not announce. A server whose certificates are from the future has no quorum.
const STEP_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// A set of certificates that are renewed together. Clones share them.
pub trait CertificateSet: Clone + Send + 'static {
    /// Renews the certificates that are due at this time. Returns the problems.
    fn renew_if_due(&self, now_secs: i64) -> BoxFuture<'static, Vec<Problem>>;
}

/// A problem that an administrator has to fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub reason: &'static str,
    /// What failed, and how to fix it.
    pub message: String,
    /// Expiry of the certificate, if its renewal is retried.
    pub ends_secs: Option<i64>,
}

/// Checks certificates until the scope stops.
#[derive(Clone)]
pub struct CertificateManager<R> {
    pub certificates: R,
    pub clock: ClockRef,
    /// Node name and event recorder. A witness has no API to record events.
    pub node: String,
    pub recorder: Option<EventRecorder>,
}

impl<R: CertificateSet> CertificateManager<R> {
    pub fn start(self, scope: &Scope) {
        scope.supervise("certificates", move || self.clone().run());
    }

    async fn run(self) -> Result<(), !> {
        let mut failures = 0;
        loop {
            let (now_secs, before) = (Timestamp::from_nanos(self.clock.wall_nanos()).as_secs(), ahead(&self.clock));
            let problems = self.certificates.renew_if_due(now_secs).await;
            let soonest = problems.iter().filter_map(|problem| problem.ends_secs).min();
            failures = soonest.map_or(0, |_| failures + 1);
            problems.into_iter().for_each(|problem| self.report_problem(problem));
            let wait = wait(failures, soonest.map(|ends| ends.saturating_sub(now_secs)));
            // Check again after a timeout as well as after a clock change.
            let _ = tokio::time::timeout(wait, stepped(&self.clock, before)).await;
        }
    }

    fn report_problem(&self, Problem { reason, message, .. }: Problem) {
        tracing::warn!(reason, "{message}");
        let Some(recorder) = &self.recorder else { return };
        let node = Reference {
            api_version: "v1".into(),
            kind: "Node".into(),
            name: self.node.clone(),
            uid: self.node.clone(),
            ..Reference::default()
        };
        recorder.record(ObjectEvent::warning(node, reason, message));
    }
}

/// Time until the next check after `failures` failed ones; `left_secs` is the remaining lifetime of the certificate
/// that expires first.
fn wait(failures: u32, left_secs: Option<i64>) -> Duration {
    match left_secs {
        None => CHECK_INTERVAL,
        Some(left) if left < URGENT.as_secs() as i64 => URGENT_RETRY,
        Some(_) => BACKOFF.delay(failures),
    }
}

/// Difference between the wall clock and the monotonic clock.
fn ahead(clock: &ClockRef) -> i128 {
    clock.wall_nanos() - clock.elapsed().as_nanos() as i128
}

/// Returns when the difference is no longer `before`: the wall clock was set.
async fn stepped(clock: &ClockRef, before: i128) {
    loop {
        let set = clock.set();
        if ahead(clock).abs_diff(before) >= STEP_MIN.as_nanos() {
            return;
        }
        let _ = tokio::time::timeout(STEP_POLL_INTERVAL, set).await; // either way, compare again
    }
}
