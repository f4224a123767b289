//! The token that admits agents but not servers. A cluster has at most one.
//!
//! A server that starts with an `--agent-token` which the cluster has never had announces it to the leader, which
//! retires the one before. All servers follow the [record](super::token_record), so a retired token in a flag or a file
//! has no effect.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};

use super::token_record::{self, Rotation, TokenRecord};
use crate::cluster::PeerClient;
use skiff_base::backoff::Backoff;
use skiff_base::fs;
use skiff_base::service::Scope;
use skiff_object::Status;
use skiff_security::join::{AGENT, JoinToken};
use skiff_security::pki::Pki;
use skiff_store::{Role, Store};

/// For other servers. Only the leader accepts an [`Announcement`].
pub(crate) const ANNOUNCE: &str = "/v1-skiff/token/agent";
/// A leader of an earlier version refuses until it is upgraded.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Announcement {
    secret: String,
    /// What the sender had before, or empty. The record lacks it if an earlier version has accepted it.
    replaces: String,
}

pub struct AgentToken {
    current: ArcSwapOption<JoinToken>,
    /// `None` without `--agent-token`.
    given: Option<Announcement>,
    file: PathBuf,
    authority_pem: String,
    record: TokenRecord,
    /// Held from reading the record to acting on it.
    changing: tokio::sync::Mutex<()>,
}

impl AgentToken {
    /// Until the record is read, the token is `given`, or the one saved in `folder`.
    pub(super) fn open(given: Option<&str>, folder: &Path, pki: &Pki, store: Store) -> Result<Self> {
        let secret_of = |token: &str| JoinToken::parse(token).secret().to_owned();
        let file = folder.join("agent-token");
        let replaces = fs::read_if_exists(&file)?.as_deref().map(secret_of).unwrap_or_default();

        let authority_pem = pki.server_ca.pem().to_owned();
        let token = JoinToken::keep_if_any(&file, given, AGENT, &authority_pem).context("cannot save --agent-token")?;
        Ok(Self {
            current: ArcSwapOption::from_pointee(token),
            given: given.map(|token| Announcement { secret: secret_of(token), replaces }),
            file,
            authority_pem,
            record: TokenRecord::new(token_record::agent_key(), store, pki)?,
            changing: tokio::sync::Mutex::default(),
        })
    }

    /// The full token, including the secret.
    pub fn reveal(&self) -> Option<String> {
        self.current.load_full().map(|token| token.reveal())
    }

    /// Whether `--agent-token` is set to a token that the cluster has retired.
    pub fn is_flag_retired(&self) -> bool {
        let current = self.current.load_full();
        self.given.as_ref().zip(current).is_some_and(|(given, current)| given.secret != current.secret())
    }

    pub(super) fn accepts(&self, secret: &str) -> bool {
        self.current.load_full().is_some_and(|token| token.accepts_secret(secret))
    }

    /// Stops accepting a token that the local state has replaced.
    pub(super) async fn catch_up(&self) -> Result<()> {
        let _changing = self.changing.lock().await;
        let rotation = self.record.read().await?;
        let given = self.given.as_ref().map(|given| given.secret.as_str());
        if let Some(secret) = in_effect(&rotation, given).filter(|secret| !self.accepts(secret)) {
            self.current.store(Some(Arc::new(JoinToken::new(AGENT, secret, &self.authority_pem))));
            tracing::info!("using the agent token that another server has set");
        }
        Ok(())
    }

    /// Writes the token to its file, if that has another one.
    pub(super) fn save(&self) -> Result<()> {
        if let Some(token) = self.current.load_full() {
            JoinToken::clone(&token).kept(&self.file)?;
        }
        Ok(())
    }

    /// Makes the announced token that of the cluster, unless the cluster has had it before. Works only on the leader.
    pub(crate) async fn accept(&self, announced: &Announcement) -> Result<(), Status> {
        let _changing = self.changing.lock().await;
        let stored = self.record.read().await.map_err(|error| Status::internal(format!("{error:#}")))?;
        if !is_news(&stored, &announced.secret) {
            return Ok(());
        }

        let command = self.record.command(&stored.next(&announced.replaces, &announced.secret)).await?;
        self.record.propose(command).await
    }

    /// Starts the task that tells the leader about `--agent-token`.
    pub(crate) fn start(self: &Arc<Self>, scope: &Scope, store: Store, peers: PeerClient) {
        scope.supervise_with("agent token", (self.clone(), store, peers), |(token, store, peers)| {
            Box::pin(token.announce(store, peers))
        });
    }

    async fn announce(&self, store: &Store, peers: &PeerClient) {
        let Some(given) = &self.given else { return };
        for failures in 1.. {
            let role = *store.role().borrow();
            let answer = match role {
                Role::Leader { .. } => self.accept(given).await,
                Role::Follower { leader: Some(leader), .. } if leader != store.id() => send(peers, leader, given).await,
                Role::Follower { .. } => Err(Status::internal("no server is the leader")),
            };
            let Err(status) = answer else { return };

            tracing::debug!(%status, "cannot announce --agent-token yet; retrying");
            let mut roles = store.role();
            let other_leader = async {
                // A store that has closed must not make this loop spin.
                if roles.wait_for(|it| *it != role).await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let _ = tokio::time::timeout(RETRY.delay(failures), other_leader).await;
        }
    }
}

async fn send(peers: &PeerClient, leader: u64, given: &Announcement) -> Result<(), Status> {
    let body = serde_json::to_vec(given).map_err(Status::internal)?;
    peers.post(leader, ANNOUNCE, body.into()).await.map(drop).map_err(|failure| failure.status)
}

/// The secret of a server whose flag has `given`. `None` if neither that nor the cluster has one.
fn in_effect<'a>(stored: &'a Rotation, given: Option<&'a str>) -> Option<&'a str> {
    Some(given.map_or(stored.secret.as_str(), |given| stored.current(given))).filter(|secret| !secret.is_empty())
}

fn is_news(stored: &Rotation, secret: &str) -> bool {
    !secret.is_empty() && stored.secret != secret && stored.current(secret) == secret
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_flag_replaces_the_token_and_a_stale_one_does_not() {
        assert_eq!(in_effect(&Rotation::default(), None), None);

        let stored = Rotation::default().next("old", "present");
        let effects = [None, Some("old"), Some("present"), Some("next")].map(|given| in_effect(&stored, given));
        assert_eq!(effects, [Some("present"), Some("present"), Some("present"), Some("next")]);
        assert_eq!(["old", "present", "next"].map(|secret| is_news(&stored, secret)), [false, false, true]);
    }
}
