//! Reloads the EncryptionConfiguration when the file changes, and checks its KMS plugins.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::now_secs;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_base::watch::Watch;
use skiff_security::encryption::config::Config;
use skiff_security::encryption::{EncryptionError, Keyring};

/// How often the file is read without an event: after a failure, and for network file systems.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Plugins are checked every sixth time (each minute, as upstream does), and every time while one is unhealthy.
const PLUGIN_CHECK_ROUNDS: u32 = 6;

static NOT_RELOADED: Fault = Fault::warning(
    "EncryptionNotReloaded",
    "the changed encryption configuration cannot be loaded, so the previous one stays in use",
    "Correct the file before the next start of skiff. The server's log has the error.",
);

/// Watches the file at `path` until the scope stops.
pub fn watch(scope: &Scope, keyring: Arc<Keyring>, path: PathBuf) {
    scope.supervise_with("encryption rules", (keyring, path), |(keyring, path)| Box::pin(follow(keyring, path)));
}

async fn follow(keyring: &Keyring, path: &Path) {
    let mut watch = Watch::of_file(path);
    // The file may have changed while the store was opened.
    let mut seen = keyring.config_text().map(String::into_bytes);
    for round in 1..u32::MAX {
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
            NOT_RELOADED.raise("", "");
            return true;
        }
    };
    match keyring.configure(Some(config), now_secs(), false).await {
        Ok(()) => tracing::info!(path = %path.display(), "reloaded the encryption configuration"),
        Err(error) => {
            stays(&error);
            let is_retried = matches!(error, EncryptionError::Kms(_));
            // The retries also end when the previous file is put back, and nothing is loaded then.
            if is_retried {
                NOT_RELOADED.raise_for("", "", 6 * CHECK_INTERVAL);
            } else {
                NOT_RELOADED.raise("", "");
            }
            return !is_retried;
        }
    }
    NOT_RELOADED.clear("");
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(resource: &str) -> String {
        let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration";
        format!("{head}\nresources: [{{resources: [{resource}], providers: [identity: {{}}]}}]")
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_during_the_start_is_applied() {
        let folder = tempfile::tempdir().unwrap();
        let keyring = Keyring::open(folder.path().join("keys.json")).unwrap();
        keyring.configure(Some(Config::parse(&rules("secrets")).unwrap()), 0, false).await.unwrap();
        let path = folder.path().join("rules.yaml");
        std::fs::write(&path, rules("pods")).unwrap();

        tokio::time::timeout(2 * CHECK_INTERVAL, follow(&keyring, &path)).await.unwrap_err();
        assert_eq!(keyring.config_text(), Some(rules("pods")));
    }
}
