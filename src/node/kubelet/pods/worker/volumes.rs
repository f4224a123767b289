//! Sets up a pod's volumes, and notices when something else changes the files that came from the API.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::time::Duration;

use super::act::Executor;
use super::state::SetUp;
use crate::missing_directories::Awaited;
use crate::pods::plan::Eviction;
use crate::pods::seen::Seen;
use skiff_base::service::Scope;
use skiff_pod::spec::NodePod;
use skiff_volumes::mirror::fence::GuardError;
use skiff_volumes::tokens::Tokens;
use skiff_volumes::{Mounted, VolumeError};

/// How often CSI volumes are published again if their driver requires it, and their claims read for an expansion.
const REFRESH_PERIOD: Duration = Duration::from_secs(60);
/// Minimum time between two looks at the files.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
const CHECKED_ENTRIES_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct Volumes {
    pub mounted: Mounted,
    tokens: Tokens,
    /// Of the files after the last set-up that ran to its end.
    fingerprint: Option<u64>,
    checked_at: Duration,
    missing: Vec<Awaited>,
}

impl Executor {
    pub(super) async fn set_up_volumes(&mut self, pod: &NodePod, seen: &Seen) -> SetUp {
        let ips = seen.sandboxes.first().map(|sandbox| sandbox.ips.clone()).unwrap_or_default();
        let on_node = self.ctx.on_node(&ips);
        let volumes = &mut self.volumes;
        volumes.fingerprint = None;
        let errors =
            skiff_volumes::set_up(&self.ctx.volumes, pod, &on_node, &mut volumes.tokens, &mut volumes.mounted).await;
        for error in &errors {
            self.ctx.record_event(pod, None, true, "FailedMount", error.to_string());
        }
        self.volumes.fingerprint = Some(self.read_fingerprint(pod).await);

        // Its controller can then make a pod on another node.
        let over_limit = errors.iter().find(|error| matches!(error.source, VolumeError::AttachLimit));
        let given_up = over_limit.map(|error| Eviction {
            reason: "VolumeAttachmentLimitExceeded",
            message: error.to_string(),
            is_disruption: false,
            grace_seconds: 0,
        });

        let lost = errors.iter().find(|error| matches!(error.source, VolumeError::Guard(GuardError::Lost { .. })));
        let missing = errors.iter().filter_map(|error| match &error.source {
            VolumeError::Guard(GuardError::Lost { path, .. }) => Some(self.ctx.missing_directories.add(path.clone())),
            _ => None,
        });
        self.volumes.missing = missing.collect();

        let needs_refresh = self.volumes.mounted.values().any(|volume| volume.needs_refresh);
        let refresh_at = needs_refresh.then(|| self.ctx.now() + REFRESH_PERIOD);
        SetUp {
            mounted: self.volumes.mounted.keys().cloned().collect(),
            has_failed: !errors.is_empty(),
            renew_at: self.volumes.tokens.renew_at().into_iter().chain(refresh_at).min(),
            given_up,
            lost: lost.map(|error| error.source.to_string()),
        }
    }

    /// Whether files were changed, removed or unmounted since they were written. Asks no server.
    pub(super) async fn are_files_damaged(&mut self, pod: &NodePod) -> bool {
        let is_due = self.ctx.clock.elapsed() >= self.volumes.checked_at + CHECK_PERIOD;
        let Some(written) = self.volumes.fingerprint.filter(|_| is_due) else { return false };
        self.read_fingerprint(pod).await != written
    }

    async fn read_fingerprint(&mut self, pod: &NodePod) -> u64 {
        self.volumes.checked_at = self.ctx.clock.elapsed();
        let of_api = pod.spec.volumes.iter().filter(|volume| volume.shows_api_data());
        let dirs = of_api.filter_map(|volume| Some(self.volumes.mounted.get(&volume.name)?.path.clone())).collect();
        Scope::blocking(move || fingerprint(dirs)).await
    }
}

/// A hash of the names, sizes and times of the files below `dirs`. What cannot be read counts as missing.
fn fingerprint(mut dirs: Vec<PathBuf>) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut left = CHECKED_ENTRIES_MAX;
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten().take(left) {
            left -= 1;
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => dirs.push(entry.path()),
                Ok(meta) => (entry.file_name(), meta.len(), meta.modified().ok()).hash(&mut hasher),
                Err(_) => (),
            }
        }
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_a_file_changes_the_fingerprint_and_reading_it_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("data/key");
        let read = || fingerprint(vec![dir.path().into()]);
        std::fs::create_dir(dir.path().join("data")).unwrap();
        std::fs::write(&file, "good").unwrap();
        let written = read();

        std::fs::read(&file).unwrap();
        assert_eq!(read(), written);
        std::fs::write(&file, "").unwrap();
        assert_ne!(read(), written);
    }
}
