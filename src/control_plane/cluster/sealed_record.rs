//! An object in which the servers share secrets. No API serves it.
//!
//! It is encrypted with a key that all servers have, and that changes only with the CAs. A former server knows that
//! key, so snapshots have such records only among their keys, which the token encrypts.

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use skiff_base::service::Scope;
use skiff_object::tree::json;
use skiff_object::{GroupResource, Key, ObjectRef, Reason, Revision, Status, TreePath};
use skiff_security::pki::Pki;
use skiff_security::sealed;
use skiff_store::{Action, Command, Expect, Outcome, Payload, Store, Write};

pub struct SealedRecord<T> {
    key: Key,
    store: Store,
    /// The first key encrypts, and all keys decrypt.
    sealing_keys: Vec<String>,
    /// Decrypting is slow, so the last content is kept with its revision.
    known: Mutex<(Revision, T)>,
}

impl<T: Clone + Default + Serialize + DeserializeOwned> SealedRecord<T> {
    pub fn new(key: Key, store: Store, pki: &Pki) -> Result<Self> {
        Ok(Self { key, store, sealing_keys: pki.sealing_keys()?, known: Mutex::default() })
    }

    /// Reads the content in this server's state. It is empty without a record.
    pub async fn read(&self) -> Result<T> {
        let stored = self.store.state().get(&self.key).cloned();
        self.open(stored).await
    }

    pub async fn open(&self, stored: Option<ObjectRef>) -> Result<T> {
        let Some(stored) = stored else { return Ok(T::default()) };
        {
            let known = self.known.lock();
            if known.0 == stored.revision() {
                return Ok(known.1.clone());
            }
        }

        let damaged = || format!("the record {} is damaged", self.key);
        let text = BASE64.decode(sealed_text(&stored)).with_context(damaged)?;
        let keys = self.sealing_keys.clone();
        let opened = Scope::blocking(move || keys.iter().find_map(|key| sealed::open(key, &text).transpose())).await;
        let content: T = match opened.transpose()? {
            // The parser's message may quote a secret.
            Some(json) => serde_json::from_slice(&json).ok().with_context(damaged)?,
            // It came with the snapshot of another cluster, and says nothing about this one.
            None => T::default(),
        };
        *self.known.lock() = (stored.revision(), content.clone());
        Ok(content)
    }

    /// Builds the command that stores `content`.
    pub async fn command(&self, content: &T) -> Result<Command, Status> {
        let action = Action::Put(self.seal(content).await?);
        Ok(Command::new(vec![Write { key: self.key.clone(), expect: Expect::Any, action }]))
    }

    /// Stores a record. This works only on the leader.
    pub async fn propose(&self, command: Command) -> Result<(), Status> {
        let unavailable = |why: String| Status::new(Reason::ServiceUnavailable, why);
        match self.store.propose(command).await.map_err(|error| unavailable(error.to_string()))? {
            Outcome::Committed { .. } => Ok(()),
            _ => Err(unavailable("another change came first: try again".into())),
        }
    }

    /// Stores `content` unless the record has changed since it was `stored`. This works only on the leader.
    pub async fn replace(&self, stored: Option<&ObjectRef>, content: &T) -> Result<(), Status> {
        let key = self.key.clone();
        let payload = self.seal(content).await?;
        let command = match stored {
            Some(stored) => Command::update(key, stored.revision(), payload),
            None => Command::create(key, payload),
        };
        self.propose(command).await
    }

    async fn seal(&self, content: &T) -> Result<Payload, Status> {
        let key = self.sealing_keys.first().cloned().ok_or_else(|| Status::internal("no key encrypts the record"))?;
        let text = serde_json::to_vec(content).map_err(Status::internal)?;
        let sealed = Scope::blocking(move || sealed::seal(&key, &text)).await.map_err(Status::internal)?;
        payload(&self.key, &BASE64.encode(sealed)).map_err(Status::internal)
    }
}

/// Returns the key of the record with the settings of the cluster.
pub fn settings_key() -> Key {
    Key::new(&settings_resource(), "", "settings")
}

pub fn settings_resource() -> GroupResource {
    GroupResource::new("skiff.io", "settings")
}

/// Returns the encrypted content of a record.
pub fn sealed_text(record: &ObjectRef) -> String {
    record.tree().text("spec.sealed").to_owned()
}

/// Builds the record with this [`sealed_text`].
pub fn payload(key: &Key, sealed_text: &str) -> Result<Payload> {
    let tree = json!({"metadata": {"name": key.name(), "resourceVersion": ""}, "spec": {"sealed": sealed_text}});
    Payload::find(tree.to_string()).context("the JSON has no empty resourceVersion")
}
