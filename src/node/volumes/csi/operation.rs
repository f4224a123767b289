//! The calls that change a volume. CSI allows one at a time, and a driver may go on with one that was cancelled.
//!
//! So a call runs in its own task, whatever becomes of its pod. While it has no answer it has a record, which holds back
//! the next call also after a timeout or a restart of skiff. A reboot ends all calls, so the record is not synced.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::publish::Publication;
use super::{CsiError, Driver, TIMEOUT};
use crate::context::Context;
use crate::mounts;
use crate::volume_dir::if_exists;
use skiff_base::hex::hex;
use skiff_base::platform::boot_id;
use skiff_base::service::Scope;
use skiff_cri::plugin::Empty;

/// In the directory for runtime files.
const DIR: &str = "csi-calls";
/// How long a call waits for the one before it. It then fails, so that the deletion of its pod can go on.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
/// Calls are idempotent, so the same one may follow sooner than another.
const REPEAT_AFTER: Duration = Duration::from_secs(30);
/// The driver knows the deadline too, and may report it slightly early.
const DEADLINE_SLACK: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Operation {
    Stage,
    Publish,
    Expand,
    Unpublish,
    Unstage,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Call {
    operation: Operation,
    path: PathBuf,
    was_mounted: bool,
    /// Changes when the driver or the machine restarts.
    driver_instance: String,
    /// When it began or timed out, since the boot.
    at: Duration,
    /// Whether the driver may still be working on the call before it.
    #[serde(skip)]
    follows_unanswered: bool,
}

impl Operation {
    /// Fails with [`CsiError::Pending`] while an earlier call for the volume may be running.
    pub async fn run(
        self,
        ctx: &Context,
        driver: &Driver,
        publication: &Publication,
        request: impl prost::Message + 'static,
    ) -> Result<(), CsiError> {
        let file = ctx.paths.run.join(DIR).join(hex(&Sha256::digest(publication.id().to_string())[..16]));
        let lock = tokio::time::timeout(TURN_TIMEOUT, ctx.volume_locks.lock(&file.to_string_lossy())).await;
        let lock = lock.map_err(|_| CsiError::Pending)?;

        let driver = driver.clone();
        let path = match self {
            Self::Stage | Self::Unstage => publication.staging_path.clone(),
            Self::Publish | Self::Expand | Self::Unpublish => publication.target_path.clone(),
        };
        let (sender, answer) = oneshot::channel();
        // In a scope of its own, since a stop of skiff need not wait for it.
        #[expect(clippy::disallowed_methods, reason = "one call, which has a timeout")]
        Scope::root("CSI").spawn("call", async move {
            let result = self.call(&driver, path, file, request).await;
            drop(lock);
            // Without a caller, the pod's record says that the outcome is uncertain.
            let _ = sender.send(result);
        });
        answer.await.unwrap_or(Err(CsiError::Pending))
    }

    async fn call(
        self,
        driver: &Driver,
        path: PathBuf,
        file: PathBuf,
        request: impl prost::Message + 'static,
    ) -> Result<(), CsiError> {
        let endpoint = driver.endpoint.clone();
        let record = file.clone();
        let begun = Scope::blocking(move || Call::new(self, path, &endpoint)?.begin(&record)).await;
        let call = begun.map_err(|source| CsiError::Record { path: file.clone(), source })?.ok_or(CsiError::Pending)?;

        let started = Instant::now();
        let result = driver.call::<_, Empty>(self.method(), request).await.map(drop);
        let is_open = result.as_ref().is_err_and(|error| call.stays_open(error, started.elapsed()));

        // If this fails, the record expires.
        let _ = Scope::blocking(move || match is_open {
            true => Call { at: uptime()?, ..call }.save(&file),
            false => fs::remove_file(&file),
        })
        .await;
        result
    }

    fn method(self) -> &'static str {
        match self {
            Self::Stage => "/csi.v1.Node/NodeStageVolume",
            Self::Publish => "/csi.v1.Node/NodePublishVolume",
            Self::Expand => "/csi.v1.Node/NodeExpandVolume",
            Self::Unpublish => "/csi.v1.Node/NodeUnpublishVolume",
            Self::Unstage => "/csi.v1.Node/NodeUnstageVolume",
        }
    }
}

impl Call {
    fn new(operation: Operation, path: PathBuf, endpoint: &Path) -> io::Result<Self> {
        let socket = fs::metadata(endpoint)?;
        let driver_instance = format!("{} {} {}.{}", boot_id(), socket.ino(), socket.mtime(), socket.mtime_nsec());
        Ok(Self {
            operation,
            was_mounted: mounts::is_mounted(&path)?,
            path,
            driver_instance,
            at: uptime()?,
            follows_unanswered: false,
        })
    }

    /// Records the call, unless it has to wait.
    fn begin(mut self, file: &Path) -> io::Result<Option<Self>> {
        // Only a power cut tears a record.
        let earlier = if_exists(fs::read(file))?.and_then(|json| serde_json::from_slice::<Self>(&json).ok());

        // A mount that has come or gone stands for the lost answer.
        if let Some(earlier) = earlier
            && earlier.driver_instance == self.driver_instance
            && mounts::is_mounted(&earlier.path)? == earlier.was_mounted
        {
            if earlier.holds_back(&self) {
                return Ok(None);
            }
            self.follows_unanswered = true;
        }
        self.save(file).map(|()| Some(self))
    }

    /// A driver that is still busy with an earlier call refuses this one at once, which answers neither.
    fn stays_open(&self, error: &CsiError, took: Duration) -> bool {
        took + DEADLINE_SLACK >= TIMEOUT || (self.follows_unanswered && !error.is_final())
    }

    fn holds_back(&self, next: &Self) -> bool {
        let is_repeated = self.operation == next.operation && self.path == next.path;
        let pause = if is_repeated { REPEAT_AFTER } else { TIMEOUT };
        next.at.saturating_sub(self.at) < pause
    }

    fn save(&self, file: &Path) -> io::Result<()> {
        let draft = file.with_extension("new");
        fs::create_dir_all(file.parent().unwrap_or(file))?;
        fs::write(&draft, serde_json::to_vec(self)?)?;
        fs::rename(draft, file)
    }
}

/// Unlike the clock of the context, it means the same to the next process.
fn uptime() -> io::Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_MONOTONIC)?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(operation: Operation, at_secs: u64) -> Call {
        let at = Duration::from_secs(at_secs);
        Call {
            operation,
            path: "/absent/mount".into(),
            was_mounted: false,
            driver_instance: "first".into(),
            at,
            follows_unanswered: false,
        }
    }

    #[test]
    fn a_call_without_an_answer_holds_back_the_next() {
        use Operation::{Expand, Publish, Stage, Unpublish, Unstage};

        for (earlier, next, may_begin) in [
            (call(Stage, 0), call(Unstage, 119), false),
            (call(Stage, 0), call(Unstage, 120), true),
            (call(Stage, 0), call(Stage, 29), false),
            (call(Stage, 0), call(Stage, 30), true),
            (call(Expand, 0), call(Unpublish, 60), false),
            (call(Publish, 0), Call { path: "/other/pod".into(), ..call(Publish, 60) }, false),
            (call(Stage, 0), Call { driver_instance: "second".into(), ..call(Unstage, 1) }, true),
            (Call { was_mounted: true, ..call(Unpublish, 0) }, call(Unstage, 1), true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("record");
            let earlier = earlier.begin(&file).unwrap().unwrap();
            assert_eq!(next.clone().begin(&file).unwrap().is_some(), may_begin, "{earlier:?} {next:?}");
        }
    }

    #[test]
    fn a_refused_repeat_does_not_answer_the_first_call() {
        let dir = tempfile::tempdir().unwrap();
        let begin = |at| call(Operation::Stage, at).begin(&dir.path().join("record")).unwrap().unwrap();
        let error = |code| CsiError::Call { method: "stage", source: tonic::Status::new(code, "").into() };

        let first = begin(0);
        assert!(!first.stays_open(&error(tonic::Code::Aborted), Duration::ZERO));
        assert!(first.stays_open(&error(tonic::Code::DeadlineExceeded), TIMEOUT));

        let repeat = begin(30);
        assert!(repeat.stays_open(&error(tonic::Code::Aborted), Duration::ZERO));
        assert!(!repeat.stays_open(&error(tonic::Code::NotFound), Duration::ZERO));
    }
}
