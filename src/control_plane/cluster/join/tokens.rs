//! The tokens that this server accepts from machines that join.
//!
//! The server token is in a file on each server. `skiff token rotate` writes the new one to a
//! [record](super::token_record) in the store, together with the retired ones. A server that still has a retired token switches to the
//! new one, also after downtime. So does a server that had yet another token when the rotation reached it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Result;
use arc_swap::ArcSwap;

use super::agent_token::AgentToken;
use super::retired;
use super::token_record::{self, Rotation, TokenRecord};
use crate::datastore;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_client::identity::Identity;
use skiff_object::{Revision, Status};
use skiff_security::join::{JoinToken, SERVER};
use skiff_security::pki::{Pki, SharedFiles};
use skiff_security::random_bytes;
use skiff_store::{Etcd, KeyRange, Store};

const RETRY: Duration = Duration::from_secs(5);

static NOT_APPLIED: Fault = Fault::error(
    "TokenNotRotated",
    "this server cannot apply the rotated token",
    "Check the disk. The server's log has the error.",
)
.after_secs(30);

pub struct JoinTokens {
    server: ArcSwap<JoinToken>,
    pub agent: Arc<AgentToken>,
    authority_pem: String,
    folder: PathBuf,
    store: Store,
    /// The external datastore, if any.
    etcd: Option<Etcd>,
    record: TokenRecord,
    /// The revision of the first state that this process had. An earlier rotation does not override a changed `--token`.
    first_revision: OnceLock<Revision>,
    /// The secret with which this process started.
    first_secret: String,
    /// Held from reading a rotation to adopting it, so that an older one cannot overtake it.
    adopting: tokio::sync::Mutex<()>,
    /// This lock is held while a rotation is applied, so that the files never get an older token last.
    applying: tokio::sync::Mutex<()>,
    rotations: tokio::sync::watch::Sender<()>,
}

impl JoinTokens {
    /// `server` is this server's token. The agent token is `agent`, or the one saved in `folder`.
    pub fn open(
        server: JoinToken,
        agent: Option<&str>,
        folder: &Path,
        pki: &Pki,
        (store, etcd): (Store, Option<Etcd>),
    ) -> Result<Arc<Self>> {
        let authority_pem = pki.server_ca.pem().to_owned();
        let agent = Arc::new(AgentToken::open(agent, folder, pki, store.clone())?);
        let record = TokenRecord::new(token_record::server_key(), store.clone(), pki)?;
        Ok(Arc::new(Self {
            first_revision: OnceLock::new(),
            first_secret: server.secret().to_owned(),
            server: ArcSwap::from_pointee(server),
            agent,
            authority_pem,
            folder: folder.to_owned(),
            store,
            etcd,
            record,
            adopting: tokio::sync::Mutex::default(),
            applying: tokio::sync::Mutex::default(),
            rotations: tokio::sync::watch::Sender::new(()),
        }))
    }

    /// Starts the task that applies token rotations.
    pub fn start(self: &Arc<Self>, scope: &Scope) {
        scope.supervise_with("join token", self.clone(), |tokens| Box::pin(tokens.follow()));
    }

    async fn follow(&self) {
        loop {
            let state = self.store.state();
            if let Err(error) = self.apply_rotation().await {
                tracing::warn!(error = %format!("{error:#}"), "cannot apply the rotated join token; retrying");
                NOT_APPLIED.raise("", "");
                tokio::time::sleep(RETRY).await;
                continue;
            }
            NOT_APPLIED.clear("");
            let range = KeyRange::resource(&token_record::resource());
            if !self.store.wait_for_change(range, state.revision()).await {
                return;
            }
        }
    }

    async fn apply_rotation(&self) -> Result<()> {
        let _applying = self.applying.lock().await;

        // The files come second, so that a full disk does not keep a retired token valid.
        let (rotation, _) = self.rotation().await?;
        self.catch_up().await?;
        if !rotation.secret.is_empty() {
            self.save(rotation)?;
        }
        self.agent.save().await
    }

    fn save(&self, rotation: Rotation) -> Result<()> {
        let token = JoinToken::clone(&self.server.load()).kept(&self.folder.join("token"))?;
        let former = [rotation.retired, vec![self.first_secret.clone()]].concat();
        Ok(retired::add(&self.folder, &former, token.secret())?)
    }

    /// The stored rotation, and the secret that follows from it for this server.
    async fn rotation(&self) -> Result<(Rotation, String)> {
        let state = self.store.state();
        // A server that joins has no state at first.
        let first_revision = (!state.is_empty()).then(|| *self.first_revision.get_or_init(|| state.revision()));
        let stored = state.get(&token_record::server_key()).cloned();
        let is_new = stored.as_ref().zip(first_revision).is_some_and(|(stored, first)| stored.revision() > first);

        let rotation = self.record.open(stored).await?;
        let current = match is_new && !rotation.secret.is_empty() {
            true => rotation.secret.clone(),
            false => rotation.current(self.server.load().secret()).to_owned(),
        };
        Ok((rotation, current))
    }

    /// Stops accepting a token that the local state has retired.
    pub(super) async fn catch_up(&self) -> Result<()> {
        let _adopting = self.adopting.lock().await;
        let current = self.current_secret().await?;
        if current != self.server.load().secret() {
            self.server.store(Arc::new(JoinToken::new(SERVER, &current, &self.authority_pem)));
            self.rotations.send_replace(());
            tracing::info!("the join token was rotated; if --token is set here, set it to what `skiff token` prints");
        }
        self.agent.catch_up().await
    }

    /// The secret of the server token, also if it was rotated a moment ago.
    pub async fn current_secret(&self) -> Result<String> {
        Ok(self.rotation().await?.1)
    }

    /// The secret of the server token, and the retired ones with the newest first.
    pub async fn secrets(&self) -> Result<(String, Vec<String>)> {
        let (rotation, current) = self.rotation().await?;

        // After a restore, the stored token may itself be older than that of this server.
        let former = rotation.retired.into_iter().chain([rotation.secret]).rev();
        let former = former.filter(|secret| !secret.is_empty() && *secret != current).collect();
        Ok((current, former))
    }

    /// Returns the secrets that this cluster has from a snapshot. The cluster that saved it may still use them.
    pub async fn inherited_secrets(&self) -> Result<Vec<String>> {
        Ok(self.record.read().await?.inherited_by(&self.incarnation()))
    }

    /// Returns the ID of the last restore, which is empty for a cluster that was never restored.
    fn incarnation(&self) -> String {
        let state = self.store.state();
        let identity = Identity::find(|key| state.get(key));
        identity.and_then(|identity| identity.restores().last().cloned()).unwrap_or_default()
    }

    /// Changes when this server adopts a rotated token.
    pub fn rotations(&self) -> tokio::sync::watch::Receiver<()> {
        self.rotations.subscribe()
    }

    /// Replaces the server token with `new` on all servers. Works only on the leader.
    pub async fn rotate(&self, new: &str) -> Result<JoinToken, Status> {
        let failed = |error: anyhow::Error| Status::internal(format!("{error:#}"));
        // Of two rotations at once, the second has to retire the token of the first.
        let adopting = self.adopting.lock().await;
        let (stored, own) = self.rotation().await.map_err(failed)?;
        let command = self.record.command(&stored.next(&own, new).written_by(&self.incarnation())).await?;
        if let Some(etcd) = &self.etcd {
            datastore::reseal(etcd, own, new.to_owned()).await.map_err(failed)?;
        }
        self.record.propose(command).await?;

        // With etcd, a restart needs the new token on this disk. If that fails now, `follow` logs it and tries again.
        drop(adopting);
        let _ = self.apply_rotation().await;
        Ok(JoinToken::new(SERVER, new, &self.authority_pem))
    }

    /// If the state is in etcd, replaces the files that starting servers decrypt there with the token.
    pub(crate) async fn share_in_etcd(&self, files: SharedFiles) -> Result<()> {
        let Some(etcd) = &self.etcd else { return Ok(()) };
        let secret = self.server.load().secret().to_owned();
        datastore::replace_files(etcd, secret, files).await
    }

    /// Returns the secrets of the server token and of the agent token.
    pub(super) fn accepted(&self) -> Vec<String> {
        let of_agents = self.agent.reveal().map(|token| JoinToken::parse(&token));
        [&**self.server.load()].into_iter().chain(&of_agents).map(|token| token.secret().to_owned()).collect()
    }

    /// Whether a server that offers this secret may join.
    pub(crate) fn accepts_server(&self, secret: &str) -> bool {
        self.server.load().accepts_secret(secret)
    }

    /// Whether an agent that offers this secret may join. The API server authenticates bootstrap tokens.
    pub(crate) fn accepts_agent(&self, secret: &str) -> bool {
        self.accepts_server(secret) || self.agent.accepts(secret)
    }
}

/// Whether a rotation in `store` has retired `secret`.
pub(crate) async fn is_retired(store: &Store, pki: &Pki, secret: &str) -> Result<bool> {
    let record = TokenRecord::new(token_record::server_key(), store.clone(), pki)?;
    Ok(record.read().await?.current(secret) != secret)
}

/// A new secret for all servers.
pub fn new_secret() -> String {
    skiff_base::hex::hex(&random_bytes::<16>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_rotation_reaches_every_server_that_has_the_old_token() {
        let folder = tempfile::tempdir().unwrap();
        let pki = Pki::open(&folder.path().join("tls"), Vec::new(), 1_800_000_000).unwrap();
        let store = Store::temporary().await;
        let server = |name: &str| {
            let own = folder.path().join(name);
            std::fs::create_dir(&own).unwrap();
            let token = JoinToken::ensure(&own.join("token"), Some("old"), pki.server_ca.pem()).unwrap();
            JoinTokens::open(token, Some("for agents"), &own, &pki, (store.clone(), None)).unwrap()
        };
        let (one, two) = (server("one"), server("two"));
        assert!(one.accepts_agent("for agents") && !one.accepts_server("for agents") && one.accepts_agent("old"));
        let scope = Scope::root("test");
        two.start(&scope);
        let token = one.rotate("new").await.unwrap();
        let path = folder.path().join("two/token");
        while std::fs::read_to_string(&path).unwrap().trim() != token.reveal() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(two.accepts_server("new") && !two.accepts_server("old"));
        assert!(scope.stop(Duration::from_secs(5)).await);
    }
}
