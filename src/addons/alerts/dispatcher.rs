//! Keeps one ledger, and delivers what is due. It goes on in memory if it cannot store the ledger, as on a full disk.

use std::io;
use std::path::PathBuf;
use std::slice;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::endpoint::{Cause, Undelivered};
use crate::ledger::{Ledger, Notice, Now, Observation, Timers};
use crate::{Format, Receiver};
use skiff_base::backoff::Backoff;
use skiff_base::fs;
use skiff_base::service::Scope;
use skiff_client::Client;
use skiff_object::kind::CONFIG_MAP;
use skiff_object::tree::json;
use skiff_object::{Key, ObjectRef, Timestamp, TreePath};

/// Alertmanager takes an alert for resolved if it has not heard of it for five minutes.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));
/// So many notices go alone at one look. Chat services limit the rate of messages.
const SINGLES_MAX: usize = 5;
const STORAGE_TIMEOUT: Duration = Duration::from_secs(5);

pub enum Storage {
    /// A server keeps the problems of its own machine in this file, which needs no quorum.
    File(PathBuf),
    /// The leader keeps the problems of the cluster in a ConfigMap, where the next leader finds them.
    Shared(Client),
}

pub struct Dispatcher {
    receiver: Receiver,
    site: String,
    storage: Storage,
    ledger: Ledger,
    stored: Ledger,
    timers: Timers,
    start: Instant,
    failures: u32,
    /// The next attempt comes no sooner after the last one.
    pause_min: Duration,
    /// The receiver has objected to these even in their brief form. The latest is last.
    refused: Vec<Notice>,
    /// Until then, the refused notices wait, and the others go without them.
    refused_until: Instant,
    attempted_at: Option<Instant>,
    /// When the receiver has last got all open alerts.
    repeated_at: Option<Instant>,
}

/// The key of the ConfigMap of [`Storage::Shared`].
pub fn shared_key() -> Key {
    CONFIG_MAP.key("kube-system", "skiff-alerts")
}

/// Why the leader cannot deliver its messages, according to that ConfigMap.
pub fn failure_in(shared: &ObjectRef) -> Option<String> {
    serde_json::from_str::<Ledger>(shared.tree().text("data.ledger")).ok()?.failure
}

impl Dispatcher {
    /// Returns `None` if the API has not answered. An empty ledger would later replace the messages that wait there.
    pub async fn open(receiver: Receiver, site: String, storage: Storage) -> Option<Self> {
        let text = match storage.load().await {
            Err(_) if matches!(storage, Storage::Shared(_)) => return None,
            text => text,
        };
        let parsed =
            text.and_then(|text| Ok(text.as_deref().map(serde_json::from_str).transpose()?.unwrap_or_default()));
        let ledger: Ledger = parsed.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read which alerts were sent; the open ones will be sent again");
            Ledger::default()
        });

        Some(Self {
            receiver,
            site,
            storage,
            stored: ledger.clone(),
            ledger,
            timers: Timers::default(),
            start: Instant::now(),
            failures: 0,
            pause_min: Duration::ZERO,
            refused: Vec::new(),
            refused_until: Instant::now(),
            attempted_at: None,
            repeated_at: None,
        })
    }

    pub fn failure(&self) -> Option<&str> {
        self.ledger.failure.as_deref()
    }

    pub async fn dispatch(&mut self, observation: Observation, wall: Timestamp) {
        self.ledger.observe(&mut self.timers, observation, &self.site, Now { elapsed: self.start.elapsed(), wall });
        self.deliver().await;

        if self.ledger != self.stored {
            match self.storage.save(&self.ledger).await {
                Ok(()) => self.stored.clone_from(&self.ledger),
                Err(error) => tracing::debug!(%error, "cannot store the alerts; retrying"),
            }
        }
    }

    async fn deliver(&mut self) {
        let pause = self.attempted_at.map_or(Duration::MAX, |at| at.elapsed());
        let is_stale = self.repeated_at.is_none_or(|at| at.elapsed() >= REPEAT_INTERVAL);
        let repeats_open = self.receiver.format == Format::Alertmanager && is_stale;
        let mut notices = self.ledger.due(repeats_open);
        self.refused.retain(|refused| notices.contains(refused));
        let holds_back = !self.refused.is_empty() && Instant::now() < self.refused_until;
        notices.retain(|notice| !(holds_back && self.refused.contains(notice)));
        if notices.is_empty() || pause < self.pause_min {
            return;
        }

        self.attempted_at = Some(Instant::now());
        self.pause_min = Duration::ZERO;
        match self.send(&notices).await {
            Ok(()) => {
                if repeats_open {
                    self.repeated_at = self.attempted_at;
                }
                if !holds_back {
                    self.failures = 0;
                    self.ledger.failure = None;
                }
            }
            Err(error) => self.note_failure(&error),
        }
    }

    fn note_failure(&mut self, error: &Undelivered) {
        if self.failures == 0 {
            tracing::warn!(%error, "cannot deliver alerts; they wait for the receiver");
        }
        self.failures = self.failures.saturating_add(1);
        self.ledger.failure = Some(error.to_string());

        let delay = RETRY.delay(self.failures);
        match error.cause {
            Cause::Busy(pause) => self.pause_min = pause.max(delay),
            Cause::Other => self.pause_min = delay,
            Cause::Content => self.refused_until = Instant::now() + delay,
        }
    }

    /// If the receiver objects to the message, each notice goes alone, so that none holds up the others.
    async fn send(&mut self, notices: &[Notice]) -> Result<(), Undelivered> {
        match self.receiver.send(notices).await {
            Err(error) if error.cause == Cause::Content => (),
            sent => return sent.inspect(|()| self.ledger.note_delivery(notices)),
        }

        // Those that were refused last time come last.
        let mut singles = notices.to_vec();
        singles.sort_by_key(|notice| self.refused.iter().position(|refused| refused == notice));
        let mut outcome = Ok(());
        for notice in singles.iter().take(SINGLES_MAX) {
            match self.send_alone(notice).await {
                Ok(()) => self.ledger.note_delivery(slice::from_ref(notice)),
                Err(error) if error.cause == Cause::Content => {
                    self.refused.retain(|refused| refused != notice);
                    self.refused.push(notice.clone());
                    outcome = Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        outcome
    }

    async fn send_alone(&self, notice: &Notice) -> Result<(), Undelivered> {
        match self.receiver.send(slice::from_ref(notice)).await {
            Err(error) if error.cause == Cause::Content => self.receiver.send(&[notice.brief()]).await,
            sent => sent,
        }
    }
}

impl Storage {
    async fn load(&self) -> io::Result<Option<String>> {
        Ok(match self {
            Self::File(path) => fs::read_if_exists(path).map_err(io::Error::other)?,
            Self::Shared(client) => {
                let key = shared_key();
                let found = timeout(STORAGE_TIMEOUT, client.find(&CONFIG_MAP, key.namespace(), key.name())).await?;
                found.map_err(io::Error::other)?.map(|object| object.tree().text("data.ledger").to_owned())
            }
        })
    }

    async fn save(&self, ledger: &Ledger) -> io::Result<()> {
        let text = serde_json::to_string(ledger)?;
        match self {
            Self::File(path) => {
                let path = path.clone();
                let written = Scope::blocking(move || fs::write_atomic(&path, text.as_bytes(), 0o600));
                timeout(STORAGE_TIMEOUT, written).await?.map_err(io::Error::other)
            }
            Self::Shared(client) => {
                let key = shared_key();
                let object =
                    json!({"metadata": {"namespace": key.namespace(), "name": key.name()}, "data": {"ledger": text}});
                let applied = timeout(STORAGE_TIMEOUT, client.apply(&CONFIG_MAP, object, "skiff-alerts", true)).await?;
                applied.map(drop).map_err(io::Error::other)
            }
        }
    }
}
