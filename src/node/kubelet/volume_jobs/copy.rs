//! Runs the copies for clones and snapshots, with the pods of a busy source frozen for the last pass.
//!
//! Unlike a backup, a copy has no weaker guarantee to fall back to: it fails, and the provisioner asks again. It runs no
//! hooks, since backup tools run those themselves around the snapshots that they ask for.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::Jobs;
use super::backup::Spoiled;
use super::freeze::Claim;
use crate::cgroups::freezer::FreezeError;
use skiff_base::service::Scope;
use skiff_volume_api::backups::{FREEZE_TIMEOUT, FREEZE_TIMEOUT_MAX};
use skiff_volumes::copies::{Failure, Task};

pub(super) async fn run_all(jobs: &Jobs) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            task = jobs.ctx.volumes.volume_copies.next_task() => running.push(Box::pin(run(jobs, Arc::new(task)))),
            Some(()) = running.next() => (),
        }
    }
}

async fn run(jobs: &Jobs, task: Arc<Task>) {
    let claim = task.busy_claim.as_ref().map(|claim| Claim {
        ctx: &jobs.ctx,
        pods: &jobs.pods,
        namespace: &claim.namespace,
        name: &claim.name,
        freeze_timeout_seconds: claim.freeze_timeout_seconds,
    });
    // A kubelet that has just started may not know its pods yet. Without a freeze, the volume has to prove its rest.
    let outcome = match claim.filter(|claim| !claim.writers().is_empty()) {
        None => step(&task, Task::finish_at_rest).await,
        Some(claim) if claim.freeze_timeout_seconds == 0 => {
            without_freeze(&task, &format!("its annotation {FREEZE_TIMEOUT} forbids it")).await
        }
        Some(claim) => match with_freeze(&task, &claim).await {
            Err(why @ Spoiled::Freeze(FreezeError::Unsupported)) => without_freeze(&task, &why.to_string()).await,
            outcome => outcome,
        },
    };
    Scope::blocking(move || task.end(outcome.map_err(failure))).await;
}

async fn with_freeze(task: &Arc<Task>, claim: &Claim<'_>) -> Result<(), Spoiled> {
    // A freeze that is bound to time out would stop the pods for nothing.
    if step(task, Task::prepare).await? > claim.freeze_timeout() {
        return Err(Spoiled::Timeout(claim.freeze_timeout_seconds));
    }
    claim.while_frozen(step(task, Task::finish_frozen)).await
}

async fn without_freeze(task: &Arc<Task>, reason: &str) -> Result<(), Spoiled> {
    let explain = |error| io::Error::other(format!("{error}. The claim's pods are not frozen, because {reason}"));
    step(task, Task::finish_at_rest).await.map_err(|error| explain(error).into())
}

async fn step<T: Send + 'static>(task: &Arc<Task>, step: fn(&Task) -> io::Result<T>) -> Result<T, Spoiled> {
    let task = task.clone();
    Ok(Scope::blocking(move || step(&task)).await?)
}

fn failure(why: Spoiled) -> Failure {
    match why {
        Spoiled::Io(error) => Failure::Other(error),
        Spoiled::Timeout(seconds) => {
            let message = format!(
                "its pods would have to be frozen for more than {seconds}s: stop them, or set the annotation \
                 {FREEZE_TIMEOUT} of their claim to at most {FREEZE_TIMEOUT_MAX:?}"
            );
            Failure::TooSlow { message, since: Instant::now() }
        }
        why => {
            Failure::Other(io::Error::other(format!("its pods did not stay frozen, so the copy starts over: {why}")))
        }
    }
}
