//! Tells the owner of a site when a problem has lasted, and when it has ended.
//!
//! The caller says which problems exist. A `Ledger` decides what is due, `format` words it, and a [`Dispatcher`] stores
//! the ledger and sends the messages. A message can arrive twice, if its sender dies before it has noted the delivery.

mod dispatcher;
mod endpoint;
mod format;
mod ledger;
#[cfg(test)]
mod tests;

pub use dispatcher::{Dispatcher, Storage, failure_in, shared_key};
pub use endpoint::{Endpoint, Undelivered};
pub use format::Format;
pub use ledger::{Alert, Observation, Severity, Unknown};

use ledger::Notice;
use skiff_object::Timestamp;

const CLOCK_SKEW_MAX_SECS: i64 = 5;

#[derive(Clone)]
pub struct Settings {
    pub site: String,
    pub receiver: Option<Receiver>,
    pub heartbeat: Option<Endpoint>,
}

#[derive(Clone)]
pub struct Receiver {
    endpoint: Endpoint,
    format: Format,
}

impl Receiver {
    pub fn new(endpoint: Endpoint, format: Option<Format>) -> Self {
        Self { format: format.unwrap_or_else(|| Format::of_url(endpoint.host(), endpoint.path())), endpoint }
    }

    pub async fn test(&self, site: &str, now: Timestamp) -> Result<(), Undelivered> {
        let alert = Alert {
            reason: "Test".into(),
            subject: String::new(),
            severity: Severity::Warning,
            message: "this is a test of skiff's alerts".into(),
            remedy: "Nothing is wrong.".into(),
        };
        self.send(&[Notice { site: site.into(), alert, started: now, ended: None }]).await
    }

    async fn send(&self, notices: &[Notice]) -> Result<(), Undelivered> {
        let their_time = self.endpoint.post(self.format.render(notices)).await?;

        // If the site's clock is ahead, Alertmanager goes on firing until its own clock reaches the end.
        let Some(their_time) = their_time.filter(|_| self.format == Format::Alertmanager) else { return Ok(()) };
        let early = notices
            .iter()
            .filter(|notice| notice.ended.is_some_and(|ended| ended.secs_since(their_time) > CLOCK_SKEW_MAX_SECS));
        let corrected = Vec::from_iter(early.map(|notice| Notice { ended: Some(their_time), ..notice.clone() }));
        if !corrected.is_empty() {
            self.endpoint.post(self.format.render(&corrected)).await?;
        }
        Ok(())
    }
}
