//! The token that admits agents but not servers. A cluster has at most one.
//!
//! A server that starts with an `--agent-token` which the cluster has never had announces it to the leader, which
//! retires the one before. All servers follow the [record](super::token_record), so a retired token in a flag or a file
//! has no effect.
//!
//! A restore can bring back an older record. So each server also lists the [retired] tokens on its disk, never accepts
//! those again, and announces its own token if the record has one of them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};

use super::retired;
use super::token_record::{self, Rotation, TokenRecord};
use crate::cluster::PeerClient;
use skiff_base::backoff::Backoff;
use skiff_base::fs;
use skiff_base::service::Scope;
use skiff_object::Status;
use skiff_security::join::{AGENT, JoinToken};
use skiff_security::pki::Pki;
use skiff_store::{Role, Store};

/// Servers send an [`Announcement`] to this path. Only the leader accepts it.
pub(crate) const ANNOUNCE: &str = "/v1-skiff/token/agent";
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
const FILE: &str = "agent-token";

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Announcement {
    secret: String,
    /// The sender had this secret before, if it is not empty. The record lacks it if an earlier version has accepted it.
    replaces: String,
}

pub struct AgentToken {
    current: ArcSwapOption<JoinToken>,
    /// This is `None` unless `--agent-token` has a token that this server has not retired.
    given: Option<Announcement>,
    was_flag_retired: bool,
    folder: PathBuf,
    authority_pem: String,
    record: TokenRecord,
    /// This lock is held from reading the record to acting on it.
    changing: tokio::sync::Mutex<()>,
}

impl AgentToken {
    /// Until the record is read, the token is `given`, or the one saved in `folder`.
    pub(super) fn open(given: Option<&str>, folder: &Path, pki: &Pki, store: Store) -> Result<Self> {
        let secret_of = |token: &str| JoinToken::parse(token).secret().to_owned();
        let file = folder.join(FILE);
        let replaces = fs::read_if_exists(&file)?.as_deref().map(secret_of).unwrap_or_default();

        let is_retired = |token: &str| retired::contains_agent(folder, &secret_of(token));
        let was_flag_retired = given.map_or(Ok(false), is_retired)?;
        let given = given.filter(|_| !was_flag_retired);

        let authority_pem = pki.server_ca.pem().to_owned();
        let mut token =
            JoinToken::keep_if_any(&file, given, AGENT, &authority_pem).context("cannot save --agent-token")?;
        // A restore that replaces lost CAs also writes the snapshot's token to the file.
        if token.as_ref().map_or(Ok(false), |token| is_retired(token.secret()))? {
            tracing::warn!("the saved agent token was retired, and admits no agent: set a new --agent-token");
            token = None;
        }

        Ok(Self {
            current: ArcSwapOption::from_pointee(token),
            given: given.map(|token| Announcement { secret: secret_of(token), replaces }),
            was_flag_retired,
            folder: folder.to_owned(),
            authority_pem,
            record: TokenRecord::new(token_record::agent_key(), store, pki)?,
            changing: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the full token, including the secret.
    pub fn reveal(&self) -> Option<String> {
        self.current.load_full().map(|token| token.reveal())
    }

    /// Whether `--agent-token` is set to a token that the cluster has retired.
    pub fn is_flag_retired(&self) -> bool {
        let current = self.current.load_full();
        self.was_flag_retired
            || self.given.as_ref().zip(current).is_some_and(|(given, current)| given.secret != current.secret())
    }

    pub(super) fn accepts(&self, secret: &str) -> bool {
        self.current.load_full().is_some_and(|token| token.accepts_secret(secret))
    }

    /// Stops accepting a token that the local state has replaced.
    pub(super) async fn catch_up(&self) -> Result<()> {
        let _changing = self.changing.lock().await;
        let rotation = self.record.read().await?;
        let given = self.given.as_ref().map(|given| given.secret.as_str());
        if let Some(secret) = in_effect(&rotation, given).filter(|secret| !self.accepts(secret))
            && !self.is_retired(secret)?
        {
            self.current.store(Some(Arc::new(JoinToken::new(AGENT, secret, &self.authority_pem))));
            tracing::info!("using the agent token that another server has set");
        }
        Ok(())
    }

    /// Writes the token and the hashes of the retired ones to their files, if these have changed.
    pub(super) async fn save(&self) -> Result<()> {
        let mut former = self.record.read().await?.retired;
        if let Some(token) = self.current.load_full() {
            JoinToken::clone(&token).kept(&self.folder.join(FILE))?;
            // The record may have changed since the last `catch_up`. The next call then has the successor.
            former.retain(|secret| secret != token.secret());
        }
        Ok(retired::add_agents(&self.folder, &former)?)
    }

    /// Makes the announced token that of the cluster, unless the cluster has had it before.
    ///
    /// This works only on the leader.
    pub(crate) async fn accept(&self, announced: &Announcement) -> Result<(), Status> {
        let _changing = self.changing.lock().await;
        let failed = |error: anyhow::Error| Status::internal(format!("{error:#}"));
        let stored = self.record.read().await.map_err(failed)?;
        if !is_news(&stored, &announced.secret) {
            return Ok(());
        }

        let next = if self.is_retired(&announced.secret).map_err(failed)? {
            // A restored record has forgotten this token. The sender accepts it until the record retires it again.
            let Some(successor) = self.valid_secret(&stored).map_err(failed)? else { return Ok(()) };
            stored.next(&announced.secret, &successor)
        } else {
            stored.next(&announced.replaces, &announced.secret)
        };
        self.record.propose(self.record.command(&next).await?).await
    }

    fn is_retired(&self, secret: &str) -> Result<bool> {
        Ok(retired::contains_agent(&self.folder, secret)?)
    }

    /// Returns the secret in `stored`, or this server's own if the record is empty or has a retired one.
    fn valid_secret(&self, stored: &Rotation) -> Result<Option<String>> {
        if !stored.secret.is_empty() && !self.is_retired(&stored.secret)? {
            return Ok(Some(stored.secret.clone()));
        }
        Ok(self.current.load_full().map(|token| token.secret().to_owned()))
    }

    /// Returns what the leader has to learn: the flag's token, or the successor of a token that a restore has brought back.
    async fn announcement(&self) -> Result<Option<Announcement>> {
        if self.given.is_some() {
            return Ok(self.given.clone());
        }

        let stored = self.record.read().await?;
        let successor =
            self.valid_secret(&stored)?.filter(|secret| !stored.secret.is_empty() && *secret != stored.secret);
        Ok(successor.map(|secret| Announcement { secret, replaces: String::new() }))
    }

    /// Starts the task that tells the leader about this server's token.
    pub(crate) fn start(self: &Arc<Self>, scope: &Scope, store: Store, peers: PeerClient) {
        scope.supervise_with("agent token", (self.clone(), store, peers), |(token, store, peers)| {
            Box::pin(token.announce(store, peers))
        });
    }

    async fn announce(&self, store: &Store, peers: &PeerClient) {
        let announcement = self.announcement().await.unwrap_or_else(|error| {
            tracing::warn!(error = %format!("{error:#}"), "cannot compare the agent token with that of the cluster");
            None
        });
        let Some(given) = &announcement else { return };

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

/// Returns the secret of a server whose flag has `given`, or `None` if neither the flag nor the cluster has one.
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

    #[tokio::test]
    async fn a_restored_record_brings_no_retired_token_back() {
        let folder = tempfile::tempdir().unwrap();
        let pki = Pki::open(&folder.path().join("tls"), Vec::new(), 1_800_000_000).unwrap();
        let store = Store::temporary().await;
        let start = async |flag: &str| {
            let server = AgentToken::open(Some(flag), folder.path(), &pki, store.clone()).unwrap();
            server.catch_up().await.unwrap();
            server.accept(&server.announcement().await.unwrap().unwrap()).await.unwrap();
            server.catch_up().await.unwrap();
            server.save().await.unwrap();
            server
        };
        let record = start("first").await.record;
        let snapshot = record.read().await.unwrap();
        start("second").await;
        start("third").await;

        record.propose(record.command(&snapshot).await.unwrap()).await.unwrap();
        let server = start("first").await;
        assert_eq!(["first", "second", "third"].map(|secret| server.accepts(secret)), [false, false, true]);
        assert!(server.is_flag_retired());

        // Another server joins again with its old flag.
        server.accept(&Announcement { secret: "second".into(), replaces: "third".into() }).await.unwrap();
        let stored = record.read().await.unwrap();
        assert_eq!(["first", "second"].map(|flag| in_effect(&stored, Some(flag))), [Some("third"); 2]);
    }
}
