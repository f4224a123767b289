//! The tokens that this server accepts from machines that join.
//!
//! The server token is in a file on each server. `skiff token rotate` writes the new one to the store, encrypted with a
//! key that all servers have, together with the retired ones. A server that still has a retired token switches to the
//! new one, also after downtime. So does a server that had yet another token when the rotation reached it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::retired;
use crate::datastore;
use skiff_base::service::Scope;
use skiff_object::tree::json;
use skiff_object::{GroupResource, Key, ObjectRef, Reason, Revision, Status, TreePath};
use skiff_security::join::{AGENT, JoinToken, SERVER};
use skiff_security::pki::{Pki, SharedFiles};
use skiff_security::{random_bytes, sealed};
use skiff_store::{Action, Command, Etcd, Expect, KeyRange, Payload, Store, WatchEnd, WatchError, Write};

/// How many former tokens are remembered.
const RETIRED_MAX: usize = 64;
const RETRY: Duration = Duration::from_secs(5);

/// The record that `skiff token rotate` stores for all servers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Rotation {
    secret: String,
    /// Secrets that are no longer accepted, the newest last.
    retired: Vec<String>,
}

impl Rotation {
    async fn open(stored: &ObjectRef, sealing: String) -> Result<Self> {
        let text = BASE64.decode(stored.tree().text("spec.sealed")).context("the stored join token is damaged")?;
        match Scope::blocking(move || sealed::open(&sealing, &text)).await? {
            Some(opened) => serde_json::from_slice(&opened).context("the stored join token is damaged"),
            // It came with the snapshot of another cluster, and says nothing about the tokens of this one.
            None => Ok(Self::default()),
        }
    }

    /// The secret of a server that has `own`.
    fn current<'a>(&'a self, own: &'a str) -> &'a str {
        if self.retired.iter().any(|retired| retired == own) { &self.secret } else { own }
    }

    /// The record after `new` replaces `own`.
    fn next(&self, own: &str, new: &str) -> Self {
        let mut retired = self.retired.clone();
        retired.extend([self.secret.clone(), own.to_owned()]);
        retired.retain(|secret| !secret.is_empty() && secret != new);
        retired.dedup();
        let surplus = retired.len().saturating_sub(RETIRED_MAX);
        Self { secret: new.to_owned(), retired: retired.split_off(surplus) }
    }
}

pub struct JoinTokens {
    server: ArcSwap<JoinToken>,
    /// The token that admits agents but not servers.
    pub agent: Option<JoinToken>,
    authority_pem: String,
    folder: PathBuf,
    store: Store,
    /// The external datastore, if any.
    etcd: Option<Etcd>,
    /// The key that encrypts rotations.
    sealing: String,
    /// The last rotation that was read, and its revision.
    known: Mutex<(Revision, Rotation)>,
    /// The revision of the first state that this process had. An earlier rotation does not override a changed `--token`.
    first_revision: OnceLock<Revision>,
    /// The secret with which this process started.
    first_secret: String,
    /// Held from reading a rotation to adopting it, so that an older one cannot overtake it.
    adopting: tokio::sync::Mutex<()>,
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
        let agent = JoinToken::keep_if_any(&folder.join("agent-token"), agent, AGENT, &authority_pem);
        let sealing = pki.sealing_key()?;
        Ok(Arc::new(Self {
            first_revision: OnceLock::new(),
            first_secret: server.secret().to_owned(),
            server: ArcSwap::from_pointee(server),
            agent: agent.context("cannot save --agent-token")?,
            authority_pem,
            folder: folder.to_owned(),
            store,
            etcd,
            sealing,
            known: Mutex::default(),
            adopting: tokio::sync::Mutex::default(),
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
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let range = KeyRange::resource(&GroupResource::new("skiff.io", "jointokens"));
            let ended = match self.store.watch(range, state.revision()) {
                Ok(mut watch) => matches!(watch.next().await, Err(WatchEnd::Closed)),
                Err(error) => error == WatchError::Closed,
            };
            if ended {
                return;
            }
        }
    }

    async fn apply_rotation(&self) -> Result<()> {
        let (rotation, _) = self.rotation().await?;
        if rotation.secret.is_empty() {
            return Ok(());
        }
        self.catch_up().await?;

        // The files come second, so that a full disk does not keep a retired token valid.
        let token = JoinToken::clone(&self.server.load()).kept(&self.folder.join("token"))?;
        let former = [rotation.retired, vec![self.first_secret.clone()]].concat();
        Ok(retired::add(&self.folder, &former, token.secret())?)
    }

    /// The stored rotation, and the secret that follows from it for this server.
    async fn rotation(&self) -> Result<(Rotation, String)> {
        let state = self.store.state();
        // A server that joins has no state at first.
        let first_revision = (!state.is_empty()).then(|| *self.first_revision.get_or_init(|| state.revision()));
        let stored = state.get(&key()).cloned();
        let is_new = stored.as_ref().zip(first_revision).is_some_and(|(stored, first)| stored.revision() > first);

        let rotation = self.read(stored).await?.unwrap_or_default();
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
        Ok(())
    }

    async fn read(&self, stored: Option<ObjectRef>) -> Result<Option<Rotation>> {
        let Some(stored) = stored else { return Ok(None) };
        {
            let known = self.known.lock();
            if known.0 == stored.revision() {
                return Ok(Some(known.1.clone()));
            }
        }
        let rotation = Rotation::open(&stored, self.sealing.clone()).await?;
        *self.known.lock() = (stored.revision(), rotation.clone());
        Ok(Some(rotation))
    }

    /// The secret of the server token, also if it was rotated a moment ago.
    pub async fn current_secret(&self) -> Result<String> {
        Ok(self.rotation().await?.1)
    }

    /// The secret of the server token, and the retired ones with the newest first.
    pub(crate) async fn secrets(&self) -> Result<(String, Vec<String>)> {
        let (rotation, current) = self.rotation().await?;

        // After a restore, the stored token may itself be older than that of this server.
        let former = rotation.retired.into_iter().chain([rotation.secret]).rev();
        let former = former.filter(|secret| !secret.is_empty() && *secret != current).collect();
        Ok((current, former))
    }

    /// Changes when this server adopts a rotated token.
    pub(crate) fn rotations(&self) -> tokio::sync::watch::Receiver<()> {
        self.rotations.subscribe()
    }

    /// Replaces the server token with `new` on all servers. Works only on the leader.
    pub async fn rotate(&self, new: &str) -> Result<JoinToken, Status> {
        let failed = |error: anyhow::Error| Status::internal(format!("{error:#}"));
        // Of two rotations at once, the second has to retire the token of the first.
        let adopting = self.adopting.lock().await;
        let (stored, own) = self.rotation().await.map_err(failed)?;
        let next = stored.next(&own, new);
        let (sealing, text) = (self.sealing.clone(), serde_json::to_vec(&next).map_err(Status::internal)?);
        let sealed = Scope::blocking(move || sealed::seal(&sealing, &text)).await.map_err(Status::internal)?;
        let name = key().name().to_owned();
        let tree = json!({
            "metadata": {"name": name, "resourceVersion": ""}, "spec": {"sealed": BASE64.encode(sealed)},
        });
        let payload =
            Payload::find(tree.to_string()).ok_or_else(|| Status::internal("the JSON has no empty resourceVersion"))?;
        let write = Write { key: key(), expect: Expect::Any, action: Action::Put(payload) };
        if let Some(etcd) = &self.etcd {
            datastore::reseal(etcd, own, new.to_owned()).await.map_err(failed)?;
        }
        let written = self.store.propose(Command::new(vec![write])).await;
        written.map_err(|error| Status::new(Reason::ServiceUnavailable, error.to_string()))?;

        // With etcd, a restart needs the new token on this disk. If that fails now, `follow` logs it and tries again.
        drop(adopting);
        let _ = self.apply_rotation().await;
        Ok(JoinToken::new(SERVER, new, &self.authority_pem))
    }

    /// If the state is in etcd, replaces the files that starting servers decrypt there with the token.
    pub async fn share_in_etcd(&self, files: SharedFiles) -> Result<()> {
        let Some(etcd) = &self.etcd else { return Ok(()) };
        let secret = self.server.load().secret().to_owned();
        datastore::replace_files(etcd, secret, files).await
    }

    /// Whether a server that offers this secret may join.
    pub fn accepts_server(&self, secret: &str) -> bool {
        self.server.load().accepts_secret(secret)
    }

    /// Whether an agent that offers this secret may join. The API server authenticates bootstrap tokens.
    pub fn accepts_agent(&self, secret: &str) -> bool {
        self.accepts_server(secret) || self.agent.as_ref().is_some_and(|token| token.accepts_secret(secret))
    }
}

/// Whether a rotation in `store` has retired `secret`.
pub(crate) async fn is_retired(store: &Store, pki: &Pki, secret: &str) -> Result<bool> {
    let Some(stored) = store.state().get(&key()).cloned() else { return Ok(false) };
    Ok(Rotation::open(&stored, pki.sealing_key()?).await?.current(secret) != secret)
}

/// Where the store keeps the rotations.
pub fn key() -> Key {
    Key::new(&GroupResource::new("skiff.io", "jointokens"), "", "server")
}

/// A new secret for all servers.
pub fn new_secret() -> String {
    skiff_base::hex::hex(&random_bytes::<16>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retired_token_maps_to_the_current_one() {
        let first = Rotation::default().next("a", "b");
        assert_eq!((first.current("a"), first.current("b"), first.current("other")), ("b", "b", "other"));
        let second = first.next("b", "c");
        assert_eq!((second.current("a"), second.current("b")), ("c", "c"));
        let back = second.next("c", "a");
        assert_eq!((back.current("a"), back.current("c")), ("a", "a"));
        let many = (0..200).fold(back, |all, number| all.next("", &format!("t{number}")));
        assert_eq!((many.retired.len(), many.current("t198")), (RETIRED_MAX, "t199"));
    }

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
