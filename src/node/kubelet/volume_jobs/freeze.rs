//! Holds the writers of a claim still while a backup or a copy reads its volume.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::backup::Spoiled;
use super::writers::Writers;
use crate::cgroups::freezer::{self, FreezeError, Frozen};
use crate::context::Context;
use crate::pods::manager::Pods;
use skiff_pod::qos::QosClass;

/// The name of the lock for the node's one freezer.
const TURN: &str = "freezer";

pub(super) struct Claim<'a> {
    pub ctx: &'a Context,
    pub pods: &'a Pods,
    pub namespace: &'a str,
    pub name: &'a str,
    pub freeze_timeout_seconds: u32,
}

/// Frozen writers.
struct Freeze {
    writers: Writers,
    /// `None` if none of them has a cgroup yet.
    frozen: Option<Frozen>,
    /// The freezers of those without one.
    missing: Vec<PathBuf>,
    began: Instant,
}

impl Claim<'_> {
    pub fn writers(&self) -> Writers {
        Writers::among(self.pods.all(), self.namespace, self.name)
    }

    pub fn freeze_timeout(&self) -> Duration {
        Duration::from_secs(self.freeze_timeout_seconds.into())
    }

    /// Runs `work`, and succeeds only if no writer has run meanwhile. However it ends, it thaws the pods.
    pub async fn while_frozen<T>(&self, work: impl Future<Output = Result<T, Spoiled>>) -> Result<T, Spoiled> {
        // The pods still run while this waits, so it does not count against the timeout.
        let _turn = self.ctx.volumes.volume_locks.lock(TURN).await;
        let frozen_work = async {
            let freeze = self.freeze().await?;
            let done = work.await?;
            self.confirm(&freeze).map(|()| done)
        };
        let timed = tokio::time::timeout(self.freeze_timeout(), frozen_work).await;
        timed.unwrap_or(Err(Spoiled::Timeout(self.freeze_timeout_seconds)))
    }

    async fn freeze(&self) -> Result<Freeze, Spoiled> {
        let ctx = self.ctx;
        let cgroups = ctx.cgroups.as_ref().ok_or(FreezeError::Unsupported)?;
        let writers = self.writers();

        let mut pods = Vec::new();
        let mut missing = Vec::new();
        for (pod, seen) in &writers.0 {
            let path = cgroups.pod_path(pod.uid(), QosClass::of_pod(pod));
            let file = freezer::file_of(cgroups.hierarchy(), &path).ok_or(FreezeError::Unsupported)?;
            if file.exists() {
                pods.push((pod.uid().to_owned(), file));
            } else if seen.is_quiet() {
                missing.push(file);
            } else {
                return Err(FreezeError::Unsupported.into());
            }
        }

        let began = Instant::now();
        let frozen = match pods.is_empty() {
            true => None,
            false => Some(cgroups.freezer().freeze(pods, &ctx.paths.kubelet, self.freeze_timeout()).await?),
        };
        Ok(Freeze { writers, frozen, missing, began })
    }

    /// Fails if a writer may have run since the freeze began.
    fn confirm(&self, freeze: &Freeze) -> Result<(), Spoiled> {
        if self.writers().has_other_pods_than(&freeze.writers) || freeze.missing.iter().any(|file| file.exists()) {
            return Err(Spoiled::PodsChanged);
        }
        let Some(frozen) = &freeze.frozen else { return Ok(()) };
        frozen.confirm()?;

        let (namespace, claim) = (self.namespace, self.name);
        tracing::info!(
            namespace,
            claim,
            millis = freeze.began.elapsed().as_millis(),
            "pods were frozen for a backup or a copy"
        );
        Ok(())
    }
}
