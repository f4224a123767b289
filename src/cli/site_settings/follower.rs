//! How an agent or a witness gets its part of the settings: it keeps one question open at a server.
//!
//! The machine's own flags and files outrank the answer, and concern no other machine.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::routes::{Answer, Question, WAIT};
use super::{Current, NODE_PATH, NOT_APPLIED, WITNESS_PATH, publish};
use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_client::remote::read;
use skiff_cluster::cluster::PeerClient;
use skiff_config::shared::memory::Memory;
use skiff_config::shared::{Machine, Shared, Values, fingerprint};
use skiff_object::Status;
use skiff_tunnel::ServerPool;

const ANSWER_TIMEOUT: Duration = WAIT.saturating_add(Duration::from_secs(10));
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// The way to the servers.
pub enum Servers {
    OfAgent { pool: Arc<ServerPool>, user: String },
    OfWitness(PeerClient),
}

pub struct Follower {
    servers: Servers,
    machine: Machine,
    own: Values,
    /// What a server has last sent, in this process or an earlier one.
    received: Option<Values>,
    /// The disk has `received`.
    is_saved: bool,
    failures: u32,
    current: watch::Sender<Arc<Shared>>,
}

impl Follower {
    /// `first` applies until a server answers.
    pub fn new(
        servers: Servers,
        machine: &Machine,
        own: &Values,
        memory: Option<&Memory>,
        first: &Arc<Shared>,
    ) -> Self {
        Self {
            servers,
            machine: machine.clone(),
            own: own.clone(),
            received: memory.map(|memory| memory.values.clone()),
            is_saved: true,
            failures: 0,
            current: watch::Sender::new(first.clone()),
        }
    }

    /// Waits for the first settings that this machine ever gets. Without them, it could pull from a forbidden registry.
    pub async fn wait_for_first(&mut self) {
        while self.received.is_none() {
            match self.ask().await {
                // A server of the previous release has no such endpoint.
                Err(status) if matches!(status.code(), 403 | 404) => return,
                Err(status) => tracing::warn!(%status, "cannot get the settings of the cluster yet; retrying"),
                Ok(()) => (),
            }
        }
    }

    pub fn start(self, scope: &Scope) -> Current {
        let current = self.current.subscribe();
        scope.supervise_with("cluster settings", self, |follower| Box::pin(follower.follow()));
        current
    }

    async fn follow(&mut self) {
        self.apply();
        loop {
            if let Err(status) = self.ask().await {
                tracing::debug!(%status, "cannot ask for the settings of the cluster; retrying");
            }
        }
    }

    /// Waits for one answer, and applies it. After a failure, it pauses first, and asks the next server.
    async fn ask(&mut self) -> Result<(), Status> {
        self.save().await;
        if self.failures > 0 {
            sleep(RETRY.delay(self.failures)).await;
        }

        let fingerprint = self.received.as_ref().map(fingerprint).unwrap_or_default();
        let question = Question { fingerprint, own: self.own.names() };
        let body = serde_json::to_vec(&question).map_err(Status::internal)?;
        let asked = timeout(ANSWER_TIMEOUT, self.servers.post(self.failures as usize, body.into())).await;
        self.failures += 1;
        let body = asked.map_err(|_| Status::internal("the server does not answer"))??;
        let answer: Answer = serde_json::from_slice(&body).map_err(|_| Status::internal("unexpected response"))?;
        self.failures = 0;

        if answer.values.is_some() {
            self.received = answer.values;
            self.is_saved = false;
            self.apply();
        }
        Ok(())
    }

    fn apply(&self) {
        let Some(received) = &self.received else { return };
        match Shared::read(received.under(&self.own), &self.machine, &mut Vec::new()) {
            Ok(shared) => {
                publish(&self.current, shared);
                NOT_APPLIED.clear("");
            }
            Err(error) => {
                tracing::error!("cannot use the settings of the cluster; the previous ones stay in use: {error:#}");
                NOT_APPLIED.raise("", &format!("{error:#}"));
            }
        }
    }

    async fn save(&mut self) {
        let Some(values) = self.received.clone().filter(|_| !self.is_saved) else { return };
        let dir = self.own_dir();
        let written = Scope::blocking(move || Memory { values, ..Memory::default() }.write(&dir)).await;
        self.is_saved = written.inspect_err(|error| tracing::debug!("cannot save the settings: {error:#}")).is_ok();
    }

    fn own_dir(&self) -> PathBuf {
        match self.servers {
            Servers::OfAgent { .. } => self.machine.data_dir.join("agent"),
            Servers::OfWitness(_) => self.machine.data_dir.join("server"),
        }
    }
}

impl Servers {
    /// Each `attempt` goes to another server.
    async fn post(&self, attempt: usize, body: Bytes) -> Result<Bytes, Status> {
        let none = || Status::internal("no server is known");
        match self {
            Self::OfAgent { pool, user } => {
                let server = pool.servers().into_iter().cycle().nth(attempt).ok_or_else(none)?;
                let request = http::Request::post(NODE_PATH).body(Full::new(body)).map_err(Status::internal)?;
                let response = server.remote.send(user, request).await?;
                let code = response.status();
                let body = read(response.into_body()).await?;
                if code.is_success() { Ok(body) } else { Err(Status::from_wire(code.as_u16(), &body)) }
            }
            Self::OfWitness(peers) => {
                let servers = peers.directory().all().into_iter().filter(|member| !member.is_witness);
                let server = servers.cycle().nth(attempt).ok_or_else(none)?;
                peers.post_to(&server.address, WITNESS_PATH, body, ANSWER_TIMEOUT).await.map_err(|it| it.status)
            }
        }
    }
}
