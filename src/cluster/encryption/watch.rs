//! Reloads the EncryptionConfiguration when the file changes, and checks its KMS plugins.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::now_secs;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_base::watch::Watch;
use skiff_security::encryption::config::Config;
use skiff_security::encryption::{EncryptionError, Keyring};

/// How often the file is read without an event: after a failure, and for network file systems.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Plugins are checked every sixth time (each minute, as upstream does), and every time while one is unhealthy.
const PLUGIN_CHECK_ROUNDS: u32 = 6;

/// Watches the file at `path` until the scope stops.
pub fn watch(scope: &Scope, keyring: Arc<Keyring>, path: PathBuf) {
    scope.supervise_with("encryption rules", (keyring, path), |(keyring, path)| Box::pin(follow(keyring, path)));
}

async fn follow(keyring: &Keyring, path: &Path) {
    let mut watch = Watch::of_file(path);
    let mut seen = std::fs::read(path).ok();
    for round in 1u32.. {
        watch.file_changed(path, CHECK_INTERVAL).await;
        let found = std::fs::read(path).ok();
        let is_settled = found == seen || reload(keyring, path).await;
        if is_settled {
            seen = found;
        }
        let is_time = round.is_multiple_of(PLUGIN_CHECK_ROUNDS) || keyring.health().is_err() || !is_settled;
        if is_time && keyring.has_plugins() {
            keyring.look_after_plugins(now_secs()).await;
        }
    }
}

/// Applies the file. Returns false if a retry may succeed.
async fn reload(keyring: &Keyring, path: &Path) -> bool {
    let stays = |error: &(dyn std::error::Error + 'static)| {
        tracing::error!(error = %ErrorChain(error), path = %path.display(), "encryption configuration not reloaded; the previous one stays in use");
    };
    let config = match Config::read(path) {
        Ok(config) => config,
        Err(error) => {
            stays(&error);
            return true;
        }
    };
    match keyring.configure(Some(config), now_secs(), false).await {
        Ok(()) => tracing::info!(path = %path.display(), "reloaded the encryption configuration"),
        Err(error) => {
            stays(&error);
            return !matches!(error, EncryptionError::Kms(_));
        }
    }
    true
}
