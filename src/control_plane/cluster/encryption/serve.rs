//! Changes encryption keys at runtime, and distributes them to all servers.
//!
//! Each server encrypts its own files, so a server may learn of a change late. All servers have all keys, so that any
//! of them can open the snapshots of the others.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::{ChangeRequest, EncryptionChange, EncryptionStatus, KEYS, REWRITE, ServerStatus, VIEW, now_secs};
use crate::cluster::{Member, PeerClient};
use skiff_apiserver::extension::Reply;
use skiff_base::service::Scope;
use skiff_client::remote::Undelivered;
use skiff_object::{Reason, Status};
use skiff_security::encryption::{EncryptionError, Keyring, Resources, View};
use skiff_store::Store;

const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// Rewriting all data takes as long as the disk needs.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval at which servers compare their keys.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Encryption {
    pub keyring: Arc<Keyring>,
    pub store: Store,
    pub peer_client: PeerClient,
}

impl Encryption {
    /// Starts the task that compares keys with the other servers.
    pub fn start(&self, scope: &Scope) {
        scope.supervise_with("encryption keys", self.clone(), |encryption| Box::pin(encryption.compare()));
    }

    async fn compare(&self) {
        let mut members = self.store.members();
        loop {
            let alone = members.borrow_and_update().voters.len() < 2;
            if !alone {
                self.exchange().await;
            }
            tokio::select! {
                changed = members.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(COMPARE_INTERVAL), if !alone => (),
            }
        }
    }

    /// The status of all servers, for administrators.
    pub async fn views(&self) -> Reply {
        let own = ServerStatus { name: self.own_name(), view: Some(self.keyring.view()), failure: String::new() };
        let others = self.ask_all(VIEW, Bytes::new(), ASK_TIMEOUT, |view, answer| {
            view.view = serde_json::from_slice(answer).ok();
        });
        let mut servers = vec![own];
        servers.extend(others.await);
        Reply::json(&EncryptionStatus { servers })
    }

    /// Applies an administrator's change on all servers.
    pub async fn change(&self, body: &[u8]) -> Result<Reply, Status> {
        let wanted: ChangeRequest = crate::cluster::parse_body(body)?;
        let refused = |error: EncryptionError| match error {
            EncryptionError::Configured | EncryptionError::Disabled => Status::new(Reason::Conflict, error.to_string()),
            error => Status::internal(skiff_base::error::ErrorChain(&error)),
        };
        match wanted.wish {
            EncryptionChange::Enable => self.keyring.enable(now_secs()).map_err(refused)?,
            EncryptionChange::Disable => self.keyring.disable().map_err(refused)?,
            EncryptionChange::Rotate => self.keyring.rotate(now_secs()).map_err(refused)?,
            EncryptionChange::Reencrypt => (),
        }
        tracing::info!(action = ?wanted.wish, "changed encryption at rest");
        let mut servers = self.exchange().await;
        if wanted.wish == EncryptionChange::Reencrypt {
            self.rewrite().await?;
            servers.extend(self.compare_rules().await);
            servers.extend(self.ask_all(REWRITE, Bytes::new(), REWRITE_TIMEOUT, |_, _| ()).await);

            // Each server is listed once, with its first failure.
            servers.sort_by_key(|server| (server.name.clone(), server.failure.is_empty()));
            servers.dedup_by(|later, first| later.name == first.name);
        }
        Ok(Reply::json(&EncryptionStatus { servers }))
    }

    /// Gives new data a new key, if skiff generates the keys. A server that is down gets the key when it returns.
    pub(crate) async fn rotate_generated_key(&self) -> Result<(), Status> {
        match self.keyring.rotate(now_secs()) {
            Ok(()) => drop(self.exchange().await),
            Err(EncryptionError::Configured | EncryptionError::Disabled) => (),
            Err(error) => return Err(Status::internal(skiff_base::error::ErrorChain(&error))),
        }
        Ok(())
    }

    /// A server with other rules rewrites its data too, but goes on needing its old key.
    async fn compare_rules(&self) -> Vec<ServerStatus> {
        let own = rules_of(self.keyring.view());
        self.ask_all(VIEW, Bytes::new(), ASK_TIMEOUT, |server, answer| {
            if !serde_json::from_slice(answer).is_ok_and(|view| rules_of(view) == own) {
                server.failure = "it uses other keys: see its log, and `skiff secrets-encrypt status`".into();
            }
        })
        .await
    }

    /// Handles a request of another server.
    pub(crate) async fn answer_server(&self, path: &str, body: &[u8]) -> Result<Reply, Status> {
        match path {
            KEYS => {
                self.adopt(body).map_err(Status::bad_request)?;
                Ok(Reply::text(self.keyring.text()))
            }
            VIEW => Ok(Reply::json(&self.keyring.view())),
            _ => self.rewrite().await,
        }
    }

    async fn rewrite(&self) -> Result<Reply, Status> {
        self.store.rewrite().await.map_err(Status::internal)?;
        Ok(Reply::text(String::new()))
    }

    async fn exchange(&self) -> Vec<ServerStatus> {
        let text = self.keyring.text();
        self.ask_all(KEYS, text.into(), ASK_TIMEOUT, |view, answer| {
            if let Err(why) = self.adopt(answer) {
                view.failure = why;
            }
        })
        .await
    }

    fn adopt(&self, text: &[u8]) -> Result<(), String> {
        let text = std::str::from_utf8(text).map_err(|_| "invalid key file".to_owned())?;
        match self.keyring.adopt(text) {
            Ok(true) => tracing::info!("adopted encryption keys of another server"),
            Ok(false) => (),
            Err(error) => return Err(skiff_base::error::ErrorChain(&error).to_string()),
        }
        Ok(())
    }

    async fn ask_all(
        &self,
        path: &str,
        body: Bytes,
        limit: Duration,
        take: impl Fn(&mut ServerStatus, &[u8]),
    ) -> Vec<ServerStatus> {
        let others = self.others();
        let asking: Vec<_> =
            others.iter().map(|it| self.peer_client.post_to(&it.address, path, body.clone(), limit)).collect();
        let answers = join_all(asking).await;
        let fill = |(member, answer): (Member, Result<Bytes, Undelivered>)| {
            let mut view = ServerStatus { name: member.name, ..ServerStatus::default() };
            match answer {
                Ok(answer) => take(&mut view, &answer),
                Err(failure) => view.failure = failure.status.message,
            }
            view
        };
        others.into_iter().zip(answers).map(fill).collect()
    }

    fn others(&self) -> Vec<Member> {
        let members = self.store.members().borrow().clone();
        let stored = self.peer_client.directory().all_stored().into_iter();
        stored.filter(|it| it.number() != self.store.id() && members.contains(it.number())).collect()
    }

    fn own_name(&self) -> String {
        self.peer_client.own().map_or_else(String::new, |own| own.name.clone())
    }
}

/// Which key encrypts which resources. Each server has its own key for a KMS plugin, so only the plugin counts there.
fn rules_of(view: View) -> Vec<Resources> {
    let mut rules = view.resources;
    for Resources { key, .. } in rules.iter_mut().filter(|rule| rule.key.starts_with("kms:")) {
        key.truncate(key.rfind(':').unwrap_or(key.len()));
    }
    rules
}
