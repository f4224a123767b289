//! The keys in a snapshot: what a new machine needs besides the objects, encrypted with the server token.
//!
//! Keys that a KMS plugin encrypted stay encrypted: the key file has them in no other form.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use skiff_backup::{KeyError, KeySource};
use skiff_base::service::Scope;
use skiff_cluster::join::token_record;
use skiff_cluster::join::tokens::JoinTokens;
use skiff_cluster::sealed_record;
use skiff_config::file::Settings;
use skiff_config::{ServerConfig, restored};
use skiff_object::Key;
use skiff_security::encryption::Keyring;
use skiff_security::join;
use skiff_security::pki::{Pki, SharedFiles};
use skiff_security::{rotation, sealed};
use skiff_store::{PendingReset, State};

/// The identity of a cluster.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterKeys {
    /// The CAs and the service account key.
    pub files: SharedFiles,
    /// The CAs for the next start, during a rotation. Other machines may use them already.
    pub staged: Option<SharedFiles>,
    pub agent_token: Option<String>,
    /// The sealed records with the tokens and the settings, by name. Earlier versions left them among the objects.
    #[serde(default)]
    token_records: BTreeMap<String, String>,
    /// The key file of encryption at rest.
    pub encryption_keys: String,
    /// The EncryptionConfiguration.
    pub encryption_config: Option<String>,
    pub settings: Settings,
    /// Decrypts the rest of the snapshot, if that is encrypted. Earlier versions saved none.
    #[serde(default)]
    pub snapshot_key: String,
}

/// [`ClusterKeys`] as a snapshot contains them.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SealedKeys {
    /// Hash of the server CA. It tells without the token whether a data directory has these keys.
    pub authority_hash: String,
    /// Earlier versions saved none.
    #[serde(default)]
    pub lineage: Option<Lineage>,
    /// In base64.
    sealed: String,
}

impl ClusterKeys {
    /// Adds the records of the tokens to a restored state, except those among `kept` that the present state has.
    pub(crate) fn restore_token_records(&self, pending: &mut PendingReset, kept: &[Key]) -> Result<()> {
        for key in token_record::keys() {
            let is_kept = kept.contains(&key) && pending.existing().is_some_and(|state| state.get(&key).is_some());
            if let Some(text) = self.token_records.get(key.name()).filter(|_| !is_kept) {
                let payload = sealed_record::payload(&key, text)?;
                pending.add(key, payload);
            }
        }
        Ok(())
    }
}

impl SealedKeys {
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        serde_json::from_slice(bytes).context("the keys in the snapshot have an unknown format")
    }

    /// Decrypts the keys; `None` if `secret` is not that of the server token. Slow on purpose.
    pub fn open(&self, secret: &str) -> Result<Option<ClusterKeys>> {
        let Some(text) = sealed::open(secret, &BASE64.decode(&self.sealed)?)? else { return Ok(None) };
        // The parser's message may contain secrets.
        serde_json::from_slice(&text).ok().map(Some).context("the keys in the snapshot have an unknown format")
    }
}

/// Collects the keys of a running server.
#[derive(Clone)]
pub struct ServerKeys {
    files: SharedFiles,
    tls_dir: PathBuf,
    authority_hash: String,
    settings: Settings,
    tokens: Arc<JoinTokens>,
    keyring: Arc<Keyring>,
}

impl ServerKeys {
    pub fn new(config: &ServerConfig, pki: &Pki, tokens: Arc<JoinTokens>, keyring: Arc<Keyring>) -> Result<Self> {
        Ok(Self {
            // Read once: these are in use until the next start, whatever happens to the files.
            files: pki.shared()?,
            tls_dir: pki.folder().to_owned(),
            authority_hash: join::hash(pki.server_ca.pem()),
            settings: restored::settings_of(config),
            tokens,
            keyring,
        })
    }

    async fn seal(
        &self,
        lineage: Option<Lineage>,
        token_records: BTreeMap<String, String>,
        snapshot_key: String,
    ) -> Result<Vec<u8>> {
        let keys = ClusterKeys {
            files: self.files.clone(),
            staged: rotation::staged(&self.tls_dir)?,
            agent_token: self.tokens.agent.reveal(),
            token_records,
            encryption_keys: self.keyring.text(),
            encryption_config: self.keyring.config_text(),
            settings: self.settings.clone(),
            snapshot_key,
        };
        let text = serde_json::to_vec(&keys)?;

        let secret = self.tokens.current_secret().await?;
        let sealed = Scope::blocking(move || sealed::seal(&secret, &text)).await?;
        let sealed = SealedKeys { authority_hash: self.authority_hash.clone(), lineage, sealed: BASE64.encode(sealed) };
        Ok(serde_json::to_vec(&sealed)?)
    }
}

impl KeySource for ServerKeys {
    fn sealed_for(&self, state: &State, snapshot_key: String) -> BoxFuture<'_, Result<Vec<u8>, KeyError>> {
        let lineage = Lineage::of(state);
        let record = |key: Key| Some((key.name().to_owned(), sealed_record::sealed_text(state.get(&key)?)));
        let records = token_record::keys().into_iter().filter_map(record).collect();
        Box::pin(async move { self.seal(lineage, records, snapshot_key).await.map_err(KeyError::from) })
    }

    fn sealed_objects(&self) -> Vec<Key> {
        token_record::keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_security::join::JoinToken;

    #[tokio::test]
    async fn keys_that_are_sealed_without_a_state_open_with_the_token_and_have_no_lineage() {
        let folder = tempfile::tempdir().unwrap();
        let pki = Pki::open(&folder.path().join("tls"), Vec::new(), skiff_apiserver::testing::NOW).unwrap();
        let token = JoinToken::ensure(&folder.path().join("token"), Some("sesame"), pki.server_ca.pem()).unwrap();
        let store = skiff_store::Store::temporary().await;
        let tokens = JoinTokens::open(token, None, folder.path(), &pki, (store, None)).unwrap();
        let keyring = Keyring::open(folder.path().join("keys.json")).unwrap();
        keyring.begin(1).unwrap();
        let keys = ServerKeys {
            files: pki.shared().unwrap(),
            tls_dir: pki.folder().to_owned(),
            authority_hash: String::new(),
            settings: Settings::new(),
            tokens,
            keyring: keyring.clone(),
        };

        let sealed = SealedKeys::parse(&keys.seal(None, BTreeMap::new(), String::new()).await.unwrap()).unwrap();
        assert!(sealed.lineage.is_none());
        assert_eq!(sealed.open("sesame").unwrap().unwrap().encryption_keys, keyring.text());
    }
}
