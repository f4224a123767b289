//! The Secrets with the sealed keys of volume backups, and the tokens that may open them.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::BoxFuture;

use skiff_backup::KeyError;
use skiff_backup::repositories::{
    KEY_SECRET, KeyState, KeyStore, LATER_KEYS_SECRET, Repositories, RotationState, StoredKey, TOKEN_SECRET,
};
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_client::{Client, DeleteOptions};
use skiff_cluster::join::tokens::JoinTokens;
use skiff_object::kind::{NAMESPACE, SECRET};
use skiff_object::tree::json;
use skiff_object::{ObjectRef, Tree, TreePath};
use skiff_security::join::JoinToken;
use skiff_store::Store;

const SYSTEM: &str = "kube-system";
const RESEAL_RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
/// How long `skiff token rotate` waits for the destination.
const RESEAL_TIMEOUT: Duration = Duration::from_secs(10);

static KEY_UNVERIFIED: Fault = Fault::warning(
    "BackupKeyUnverified",
    "the current token may not open the volume backups",
    "Keep the previous token. Check the destination of the backups; the server's log has the error.",
)
.after_secs(300);

pub struct KeySecret {
    pub client: Client,
    pub tokens: Arc<JoinTokens>,
    pub store: Store,
}

impl KeySecret {
    /// Creates the Secret if `expected_version` is empty. Returns its new version.
    async fn put(&self, name: &str, expected_version: &str, data: Tree) -> Result<String, KeyError> {
        let secret = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"namespace": SYSTEM, "name": name, "resourceVersion": expected_version},
            "type": "Opaque",
            "data": data,
        });
        let written = if expected_version.is_empty() {
            self.client.create(&SECRET, secret).await?
        } else {
            self.client.update(&SECRET, secret).await?
        };
        Ok(version(&written))
    }
}

impl KeyStore for KeySecret {
    fn read(&self) -> BoxFuture<'_, Result<KeyState, KeyError>> {
        Box::pin(async move {
            let namespace = self.client.get(&NAMESPACE, "", SYSTEM).await?;
            let stored = self.client.find(&SECRET, SYSTEM, KEY_SECRET).await?;
            let offered = self.client.find(&SECRET, SYSTEM, TOKEN_SECRET).await?;
            // After the Secret, so that they include the token that seals it.
            let (token, retired_tokens) = self.tokens.secrets().await?;

            Ok(KeyState {
                cluster: namespace.meta().uid().to_string(),
                token,
                retired_tokens,
                offered_token: offered.map(|it| JoinToken::parse(text(&it, "data.token").trim()).secret().to_owned()),
                stored: stored.as_ref().map(stored_key),
            })
        })
    }

    fn write<'a>(&'a self, key: &'a StoredKey) -> BoxFuture<'a, Result<String, KeyError>> {
        let data = json!({
            "key": BASE64.encode(&key.sealed),
            "fingerprint": BASE64.encode(&key.fingerprint),
            "destination": BASE64.encode(&key.destination),
        });
        Box::pin(self.put(KEY_SECRET, &key.version, data))
    }

    fn decides(&self) -> bool {
        self.store.is_alone() || self.store.leads()
    }

    fn read_rotations(&self) -> BoxFuture<'_, Result<RotationState, KeyError>> {
        Box::pin(async move {
            let stored = self.client.find(&SECRET, SYSTEM, LATER_KEYS_SECRET).await?;
            let inherited_tokens = self.tokens.inherited_secrets().await?;
            Ok(RotationState { stored: stored.as_ref().map(stored_key), inherited_tokens })
        })
    }

    fn write_later_keys<'a>(&'a self, keys: &'a StoredKey) -> BoxFuture<'a, Result<String, KeyError>> {
        Box::pin(self.put(LATER_KEYS_SECRET, &keys.version, json!({"key": BASE64.encode(&keys.sealed)})))
    }

    fn delete_offered_token(&self) -> BoxFuture<'_, Result<(), KeyError>> {
        Box::pin(async move {
            if let Some(secret) = self.client.find(&SECRET, SYSTEM, TOKEN_SECRET).await? {
                self.client.delete(&SECRET, secret.key(), &DeleteOptions::default()).await?;
            }
            Ok(())
        })
    }
}

/// Keeps the master key sealed with the current token: after a start, which may follow a restore or an interrupted
/// rotation, and after each rotation.
pub fn follow_token(scope: &Scope, repositories: Arc<Repositories>, tokens: Arc<JoinTokens>) {
    scope.supervise_with("volume backup key", (repositories, tokens), |(repositories, tokens)| {
        Box::pin(reseal_after_rotations(repositories, tokens))
    });
}

/// Lets the new token open the backups when the command returns. If this fails, [`follow_token`] does it later.
pub async fn reseal_soon(repositories: &Repositories) {
    let _ = tokio::time::timeout(RESEAL_TIMEOUT, repositories.reseal()).await;
}

async fn reseal_after_rotations(repositories: &Repositories, tokens: &JoinTokens) {
    let mut rotations = tokens.rotations();
    let mut failures = 0;
    // The previous destination may have raised it.
    let _raised = KEY_UNVERIFIED.clear_on_drop();
    loop {
        if let Err(error) = repositories.reseal().await {
            failures += 1;
            KEY_UNVERIFIED.raise("", "");
            // After a rotation, all servers try to write the same Secrets, and only one of them succeeds at once.
            if failures > 1 {
                tracing::warn!(error = %ErrorChain(&error), "cannot verify the key of volume backups; retrying");
            }
            let _ = tokio::time::timeout(RESEAL_RETRY.delay(failures), rotations.changed()).await;
            continue;
        }

        failures = 0;
        KEY_UNVERIFIED.clear("");
        if rotations.changed().await.is_err() {
            return;
        }
    }
}

fn stored_key(secret: &ObjectRef) -> StoredKey {
    StoredKey {
        sealed: bytes(secret, "data.key"),
        fingerprint: text(secret, "data.fingerprint"),
        destination: text(secret, "data.destination"),
        version: version(secret),
    }
}

fn version(secret: &ObjectRef) -> String {
    secret.revision().0.to_string()
}

/// The API server admits only valid base64. An empty key is one that does not open.
fn bytes(secret: &ObjectRef, path: &str) -> Vec<u8> {
    BASE64.decode(secret.tree().text(path)).unwrap_or_default()
}

fn text(secret: &ObjectRef, path: &str) -> String {
    String::from_utf8_lossy(&bytes(secret, path)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_cluster::testing::{client, credentials};

    #[tokio::test]
    async fn the_offered_token_is_deleted_and_the_key_stays() {
        let world = skiff_apiserver::testing::world().await;
        let folder = tempfile::tempdir().unwrap();
        let store = world.api.store.clone();
        let secret = KeySecret { client: client(&world), tokens: credentials(folder.path(), &store).1, store };
        world.ok("POST /api/v1/namespaces", json!({"metadata": {"name": SYSTEM}})).await;
        secret.write(&StoredKey { sealed: b"key".to_vec(), ..StoredKey::default() }).await.unwrap();

        let offer = json!({"metadata": {"name": TOKEN_SECRET}, "stringData": {"token": "K10ab::server:former\n"}});
        world.ok("POST /api/v1/namespaces/kube-system/secrets", offer).await;
        assert_eq!(secret.read().await.unwrap().offered_token.as_deref(), Some("former"));

        // Another server may have deleted it already.
        for _ in 0..2 {
            secret.delete_offered_token().await.unwrap();
            let state = secret.read().await.unwrap();
            assert_eq!((state.offered_token, state.stored.unwrap().sealed), (None, b"key".to_vec()));
        }
    }
}
