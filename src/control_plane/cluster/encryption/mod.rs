//! Encryption at rest: opens the keys of a server, and answers `skiff secrets-encrypt`.

mod serve;
mod watch;

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::settings::EncryptionConfig;
use skiff_base::clock::SystemClock;
use skiff_base::fs;
use skiff_base::seal::{SealError, SealRef};
use skiff_object::Timestamp;
use skiff_security::encryption::config::Config;
use skiff_security::encryption::{Keyring, View};

pub use serve::Encryption;
pub use watch::watch;

/// Endpoints for administrators and for the other servers.
pub const PATH: &str = "/v1-skiff/encryption";
pub(crate) const KEYS: &str = "/v1-skiff/encryption/keys";
pub(crate) const REWRITE: &str = "/v1-skiff/encryption/rewrite";
pub(crate) const VIEW: &str = "/v1-skiff/encryption/view";
/// Key file in the server's directory.
pub(crate) const FILE: &str = "encryption-keys.json";

/// A change of the encryption settings.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EncryptionChange {
    Enable,
    Disable,
    Rotate,
    Reencrypt,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeRequest {
    pub wish: EncryptionChange,
}

/// Encryption status of all servers. An unreachable one has an error instead.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EncryptionStatus {
    pub servers: Vec<ServerStatus>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerStatus {
    pub name: String,
    pub view: Option<View>,
    pub failure: String,
}

/// Opens the keys in `server_dir`, and the EncryptionConfiguration if one is set. KMS plugins must respond.
pub async fn open(server_dir: &Path, config: &EncryptionConfig) -> Result<Arc<Keyring>> {
    let now = now_secs();
    fs::private_dir(server_dir)?;
    let keyring = Keyring::open(server_dir.join(FILE)).context("cannot open the encryption keys")?;
    if let Some(path) = &config.keys {
        keyring
            .adopt(&given_keys(path)?)
            .with_context(|| format!("cannot use --encryption-keys {}", path.display()))?;
    }
    if config.secrets {
        keyring.begin(now).context("cannot create an encryption key")?;
    }
    if let Some(path) = &config.rules {
        keyring.configure(Some(Config::read(path)?), now, true).await.context("--encryption-provider-config")?;
    }
    Ok(keyring)
}

/// Opens keys for reading only, and writes nothing: those in `server_dir`, in `--encryption-keys`, in the key file
/// `more`, and in `rules`.
pub async fn look(
    server_dir: &Path,
    given: Option<&Path>,
    more: Option<&str>,
    rules: Option<Config>,
) -> Result<SealRef> {
    let keyring = Keyring::open(server_dir.join(FILE)).context("cannot open the encryption keys")?;
    if let Some(path) = given {
        keyring.know(&given_keys(path)?).with_context(|| format!("cannot use --encryption-keys {}", path.display()))?;
    }
    if let Some(text) = more {
        keyring.know(text)?;
    }
    if let Some(rules) = rules {
        keyring.look_at(rules).await.context("cannot use the EncryptionConfiguration")?;
    }
    Ok(keyring.seal())
}

/// Adds what to do if the store cannot be opened because a key is missing.
pub fn explain(error: anyhow::Error, server_dir: &Path) -> anyhow::Error {
    let no_key = |cause: &(dyn std::error::Error + 'static)| {
        matches!(cause.downcast_ref(), Some(SealError::NoKey { .. } | SealError::Damaged { .. }))
    };
    if !error.chain().any(no_key) {
        return error;
    }
    error.context(format!(
        "restore {} from a copy or from another server of the cluster; with --encryption-provider-config, restore the \
        key in that file",
        server_dir.join(FILE).display()
    ))
}

fn given_keys(path: &Path) -> Result<String> {
    fs::read_if_exists(path)?.with_context(|| format!("--encryption-keys {} does not exist", path.display()))
}

pub fn now_secs() -> i64 {
    Timestamp::from_nanos(SystemClock::shared().wall_nanos()).as_secs()
}
