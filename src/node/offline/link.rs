//! Whether a server with a quorum answers. While none does, requests fail at once and one probe looks for its return.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use skiff_base::backoff::Backoff;
use skiff_base::rand::SystemRand;
use skiff_client::outage::is_outage;
use skiff_object::{Reason, Status};

const PROBE_PAUSE_MIN: Duration = Duration::from_millis(100);
/// A shorter outage, such as the restart of a server, is not logged.
const QUIET_FOR: Duration = Duration::from_secs(3);

pub struct Link {
    is_down: watch::Sender<bool>,
    outages: AtomicU64,
    suspected: Notify,
}

impl Link {
    pub fn new(is_down: bool) -> Self {
        Self { is_down: watch::Sender::new(is_down), outages: AtomicU64::new(0), suspected: Notify::new() }
    }

    pub(crate) fn is_down(&self) -> bool {
        *self.is_down.borrow()
    }

    /// How many have ended.
    pub(crate) fn outages(&self) -> u64 {
        self.outages.load(Ordering::Relaxed)
    }

    pub(crate) async fn until_up(&self) {
        // `self` has the sender.
        let _ = self.is_down.subscribe().wait_for(|is_down| !is_down).await;
    }

    /// One failed request proves nothing: its cause may be a webhook.
    pub(crate) fn observe(&self, status: &Status) {
        if is_outage(status) {
            self.suspected.notify_one();
        }
    }

    /// Probes after a failure, until a server answers.
    pub async fn run<F: Future<Output = Result<(), Status>>>(&self, probe: impl Fn() -> F, pause_max: Duration) {
        let rand = SystemRand::shared();
        loop {
            if !self.is_down() {
                self.suspected.notified().await;
            }
            let began = Instant::now();
            let mut logged = None;
            for failures in 1.. {
                let Some(status) = probe().await.err().filter(is_outage) else { break };
                self.is_down.send_replace(true);
                let advice = advice(&status);
                if began.elapsed() >= QUIET_FOR && logged.is_none_or(|logged| logged != advice && !advice.is_empty()) {
                    logged = Some(advice);
                    tracing::warn!(error = %status, "no server answers: this node goes on with what it knows{advice}");
                }
                // With jitter, so that agents do not all return at once.
                let pause = Backoff::new(PROBE_PAUSE_MIN, pause_max).delay(failures);
                sleep(pause.mul_f64(0.5 + (rand.next_u64() % 1_000) as f64 / 2_000.0)).await;
            }

            if self.is_down() {
                self.outages.fetch_add(1, Ordering::Relaxed);
                self.is_down.send_replace(false);
            }
            if logged.is_some() {
                tracing::info!(after_secs = began.elapsed().as_secs(), "a server answers again");
            }
        }
    }
}

/// For an outage that does not end by itself.
fn advice(status: &Status) -> &'static str {
    let message = status.message.to_lowercase();
    if message.contains("--tls-san") {
        "; to reconnect, it needs a server whose certificate has the address in --server"
    } else if message.contains("unknownissuer") || message.contains("badsignature") {
        "; the server has another CA: check --server, or restart this agent with the --token of that cluster. If \
         the cluster was restored with earlier CAs, first delete agent/server-ca.crt in the data directory"
    } else if status.is(Reason::Unauthorized) || message.contains("certificate") {
        "; to rejoin, set this machine's clock, and if its certificates have expired, restart it with a valid --token"
    } else {
        ""
    }
}
