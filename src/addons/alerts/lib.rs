//! Tells the owner of a site when a problem has lasted, and when it has ended.
//!
//! The caller says which problems exist. A `Ledger` decides what is due, `format` words it, and a [`Dispatcher`] stores
//! the ledger and sends the messages. A message can arrive twice, if its sender dies before it has noted the delivery.

mod dispatcher;
mod endpoint;
mod format;
mod ledger;

use std::io;

pub use dispatcher::{Dispatcher, Storage, failure_in, shared_key};
pub use endpoint::Endpoint;
pub use format::Format;
pub use ledger::{Alert, Observation, Severity};

use ledger::Notice;
use skiff_object::Timestamp;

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

    pub async fn test(&self, site: &str, now: Timestamp) -> io::Result<()> {
        let alert = Alert {
            reason: "Test".into(),
            subject: String::new(),
            severity: Severity::Warning,
            message: "this is a test of skiff's alerts".into(),
            remedy: "Nothing is wrong.".into(),
        };
        self.send(&[Notice { site: site.into(), alert, started: now, ended: None }]).await
    }

    async fn send(&self, notices: &[Notice]) -> io::Result<()> {
        self.endpoint.post(self.format.render(notices)).await
    }
}
