//! The records in which the servers share their join tokens. No API serves them.
//!
//! A record is encrypted with a key that all servers have, and that changes only with the CAs. A former server knows that
//! key, so snapshots have the records only among their keys, which the token encrypts.

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use skiff_base::service::Scope;
use skiff_object::tree::json;
use skiff_object::{GroupResource, Key, ObjectRef, Reason, Revision, Status, TreePath};
use skiff_security::pki::Pki;
use skiff_security::sealed;
use skiff_store::{Action, Command, Expect, Payload, Store, Write};

/// A record remembers this many former tokens.
const RETIRED_MAX: usize = 64;

/// The content of a record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rotation {
    pub secret: String,
    /// These secrets are no longer accepted. The newest is the last.
    pub retired: Vec<String>,
    /// This incarnation has written the record. It is empty in a cluster that was never restored.
    incarnation: String,
    /// The incarnation has taken these secrets over from its snapshot.
    inherited: Vec<String>,
}

pub(super) struct TokenRecord {
    key: Key,
    store: Store,
    /// The first key encrypts, and all keys decrypt.
    sealing_keys: Vec<String>,
    /// Decrypting is slow, so the last content is kept with its revision.
    known: Mutex<(Revision, Rotation)>,
}

impl Rotation {
    /// Returns the secret that follows for a server that has `own`.
    pub fn current<'a>(&'a self, own: &'a str) -> &'a str {
        if self.retired.iter().any(|retired| retired == own) { &self.secret } else { own }
    }

    /// Returns the record after `new` replaces `own`.
    pub fn next(&self, own: &str, new: &str) -> Self {
        let mut retired = self.retired.clone();
        retired.extend([self.secret.clone(), own.to_owned()]);
        retired.retain(|secret| !secret.is_empty() && secret != new);
        retired.dedup();
        let surplus = retired.len().saturating_sub(RETIRED_MAX);
        Self { secret: new.to_owned(), retired: retired.split_off(surplus), ..self.clone() }
    }

    /// Returns the record as `incarnation` writes it, after [`Rotation::next`].
    pub fn written_by(self, incarnation: &str) -> Self {
        if self.incarnation == incarnation {
            return self;
        }
        Self { incarnation: incarnation.to_owned(), inherited: self.retired.clone(), ..self }
    }

    /// Returns the secrets that `incarnation` has not chosen itself. The cluster of its snapshot may still use them.
    pub fn inherited_by(&self, incarnation: &str) -> Vec<String> {
        if self.incarnation == incarnation {
            return self.inherited.clone();
        }
        self.retired.iter().chain([&self.secret]).cloned().collect()
    }
}

impl TokenRecord {
    pub fn new(key: Key, store: Store, pki: &Pki) -> Result<Self> {
        Ok(Self { key, store, sealing_keys: pki.sealing_keys()?, known: Mutex::default() })
    }

    /// Reads the content in this server's state. It is empty without a record.
    pub async fn read(&self) -> Result<Rotation> {
        let stored = self.store.state().get(&self.key).cloned();
        self.open(stored).await
    }

    pub async fn open(&self, stored: Option<ObjectRef>) -> Result<Rotation> {
        let Some(stored) = stored else { return Ok(Rotation::default()) };
        {
            let known = self.known.lock();
            if known.0 == stored.revision() {
                return Ok(known.1.clone());
            }
        }

        let text = BASE64.decode(sealed_text(&stored)).context("the stored join token is damaged")?;
        let keys = self.sealing_keys.clone();
        let opened = Scope::blocking(move || keys.iter().find_map(|key| sealed::open(key, &text).transpose())).await;
        let rotation: Rotation = match opened.transpose()? {
            Some(json) => serde_json::from_slice(&json).context("the stored join token is damaged")?,
            // It came with the snapshot of another cluster, and says nothing about the tokens of this one.
            None => Rotation::default(),
        };
        *self.known.lock() = (stored.revision(), rotation.clone());
        Ok(rotation)
    }

    /// Builds the command that stores `rotation`.
    pub async fn command(&self, rotation: &Rotation) -> Result<Command, Status> {
        let key = self.sealing_keys.first().cloned().ok_or_else(|| Status::internal("no key encrypts the token"))?;
        let text = serde_json::to_vec(rotation).map_err(Status::internal)?;
        let sealed = Scope::blocking(move || sealed::seal(&key, &text)).await.map_err(Status::internal)?;

        let payload = payload(&self.key, &BASE64.encode(sealed)).map_err(Status::internal)?;
        Ok(Command::new(vec![Write { key: self.key.clone(), expect: Expect::Any, action: Action::Put(payload) }]))
    }

    /// Stores a record. This works only on the leader.
    pub async fn propose(&self, command: Command) -> Result<(), Status> {
        let written = self.store.propose(command).await;
        written.map(drop).map_err(|error| Status::new(Reason::ServiceUnavailable, error.to_string()))
    }
}

pub(super) fn resource() -> GroupResource {
    GroupResource::new("skiff.io", "jointokens")
}

pub(super) fn server_key() -> Key {
    Key::new(&resource(), "", "server")
}

pub(super) fn agent_key() -> Key {
    Key::new(&resource(), "", "agent")
}

/// Returns the keys of all records.
pub fn keys() -> Vec<Key> {
    vec![server_key(), agent_key()]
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

    #[test]
    fn a_restored_cluster_has_inherited_the_tokens_of_its_snapshot_but_not_its_own() {
        let original = Rotation::default().next("a", "b").written_by("");
        assert!(original.inherited_by("").is_empty());
        assert_eq!(original.inherited_by("r1"), ["a", "b"]);

        let copy = original.next("b", "c").written_by("r1").next("c", "d").written_by("r1");
        assert_eq!(copy.inherited_by("r1"), ["a", "b"]);
    }
}
