//! Ends a connection to the kubelet, and the stream that it has become, with the credential of its client.
//!
//! As in the API server, a running request is authenticated again but not authorized again.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::access::Access;
use skiff_base::clock::ClockRef;
use skiff_object::Timestamp;
use skiff_transport::listener::rarely;

/// Only the API server learns that a token is revoked, so the kubelet asks it at this interval.
const TOKEN_INTERVAL: Duration = Duration::from_secs(10);
/// A request outlasts an outage of the API server by this much.
const OUTAGE_MAX: Duration = Duration::from_secs(3_600);
/// A timer does not notice that the clock is set, so the clock is read again after this time.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// What the client of one connection has authenticated with. The connection has one request at a time.
pub struct Credential {
    access: Arc<Access>,
    clock: ClockRef,
    /// The client's certificate and its issuers are valid up to and including this Unix time.
    last_valid_secs: Option<i64>,
    /// This is the token of the running request, if it has one.
    token: watch::Sender<Option<String>>,
}

impl Credential {
    pub fn new(access: Arc<Access>, clock: ClockRef, last_valid_secs: Option<i64>) -> Arc<Self> {
        Arc::new(Self { access, clock, last_valid_secs, token: watch::Sender::new(None) })
    }

    pub fn set_token(&self, token: Option<&str>) {
        self.token.send_replace(token.map(str::to_owned));
    }

    /// Runs `work` until it finishes or the credential ends.
    pub async fn limit(&self, work: impl Future) {
        tokio::select! {
            biased;
            () = rarely(self.expired()) => tracing::debug!("closing a connection whose certificate has expired"),
            () = rarely(self.revoked()) => tracing::debug!("closing a connection whose token is no longer valid"),
            _ = work => (),
        }
    }

    async fn expired(&self) {
        let Some(last_valid_secs) = self.last_valid_secs else { return std::future::pending().await };
        loop {
            let now_secs = Timestamp::from_nanos(self.clock.wall_nanos()).as_secs();
            let Ok(left_secs) = u64::try_from(last_valid_secs.saturating_sub(now_secs)) else { return };
            sleep(Duration::from_secs(left_secs + 1).min(CLOCK_INTERVAL)).await;
        }
    }

    async fn revoked(&self) {
        let mut tokens = self.token.subscribe();
        loop {
            let token = tokens.borrow_and_update().clone();
            tokio::select! {
                // This cannot fail, because `self` has the sender.
                _ = tokens.changed() => (),
                () = self.refused(token) => return,
            }
        }
    }

    async fn refused(&self, token: Option<String>) {
        let Some(token) = token else { return std::future::pending().await };
        let mut confirmed_at = Instant::now();
        loop {
            sleep(TOKEN_INTERVAL).await;
            match tokio::time::timeout(TOKEN_INTERVAL, Box::pin(self.access.user_of(&token))).await {
                Ok(Ok(Some(_))) => confirmed_at = Instant::now(),
                Ok(Ok(None)) => return,
                Ok(Err(_)) | Err(_) if confirmed_at.elapsed() < OUTAGE_MAX => (),
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }
}
