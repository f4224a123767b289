//! What the reloaders of the authentication and the authorization configuration share.

use std::path::Path;
use std::time::Duration;

use sha2::{Digest, Sha256};

use skiff_apiserver::metrics::Metrics;
use skiff_base::health::Fault;
use skiff_base::hex::hex;
use skiff_object::Timestamp;

/// How often a file is read without an event: after a failure, and for network file systems.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(15);

static NOT_RELOADED: Fault = Fault::warning(
    "ConfigurationNotReloaded",
    "a changed configuration cannot be loaded, so the previous one stays in use",
    "Correct the file before the next start of skiff. The server's log has the error.",
);

#[derive(Clone, Copy)]
pub enum Reloaded {
    Authentication,
    Authorization,
}

impl Reloaded {
    /// Counts and logs the outcome of a reload of `path`. `id` identifies this server in metrics.
    pub fn report(self, metrics: &Metrics, id: &str, now: Timestamp, path: &Path, outcome: Result<(), String>) {
        let (what, reloads, last_reload) = match self {
            Self::Authentication => {
                ("authentication", &metrics.authentication_reloads, &metrics.authentication_reloaded)
            }
            Self::Authorization => ("authorization", &metrics.authorization_reloads, &metrics.authorization_reloaded),
        };
        let result = if outcome.is_ok() { "success" } else { "failure" };
        reloads.with(&[result, id]).add(1);
        last_reload.with(&[result, id]).set(now.as_secs());

        match outcome {
            Ok(()) => tracing::info!(path = %path.display(), "reloaded the {what} configuration"),
            Err(why) => {
                tracing::warn!(path = %path.display(), why, "{what} configuration not reloaded; the previous one stays in use");
            }
        }
    }
}

/// Shows a failed reload in `skiff status`. `is_settled` says that only another change of the file causes another attempt.
pub fn publish(path: &Path, outcome: &Result<(), String>, is_settled: bool) {
    let path = path.display().to_string();
    // A file that is invalid stays so while it cannot be read.
    let retried = format!("{path}, which is tried again");
    match outcome {
        Ok(()) => {
            NOT_RELOADED.clear(&path);
            NOT_RELOADED.clear(&retried);
        }
        Err(_) if is_settled => NOT_RELOADED.raise(&path, ""),
        // The retries also end when the previous file is put back, and nothing is loaded then.
        Err(_) => NOT_RELOADED.raise_for(&retried, "", 4 * CHECK_INTERVAL),
    }
}

/// A text as a label of metrics.
pub fn hash(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("sha256:{}", hex(&Sha256::digest(text))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_shows_in_the_metrics_of_its_file_and_result() {
        let metrics = Metrics::new(0);
        let path = Path::new("file");
        Reloaded::Authentication.report(&metrics, "a", Timestamp::from_secs(7), path, Ok(()));
        Reloaded::Authorization.report(&metrics, "a", Timestamp::from_secs(8), path, Err("invalid".into()));

        let times = [&metrics.authentication_reloaded, &metrics.authorization_reloaded]
            .map(|family| ["success", "failure"].map(|result| family.with(&[result, "a"]).get()));
        assert_eq!(times, [[7, 0], [0, 8]]);
    }
}
