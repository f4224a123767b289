//! Decides which local volumes are backed up, restored and moved. Runs on the leader.
//!
//! `runner` makes backups, `maintenance` looks after the repositories, and `relocation` moves and restores
//! volumes. See `docs/development/design/volume-backups.md`.

mod activity;
mod addresses;
mod catalog;
mod choice;
mod generations;
mod inheritance;
mod maintenance;
mod metrics;
mod pump;
mod record;
mod relocation;
mod repair;
mod repository;
mod retention;
mod runner;
mod schedule;
mod settlement;
mod situation;
pub mod source;
mod staleness;
mod target;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod upkeep;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use repository::Backups;

use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_object::{ObjectRef, Status};

/// The service account in `kube-system` that has the permissions of these controllers.
pub const ACCOUNT: &str = "local-volume-controller";

/// A client for kubelets.
pub trait Kubelets: Send + Sync + 'static {
    /// Posts `body`, and returns the body of the answer.
    fn ask<'a>(&'a self, node: &'a str, path: &'a str, body: Bytes) -> BoxFuture<'a, Result<Bytes, Status>>;

    /// Gives the node `target` the images of pods on `source`. The reason `ServiceUnavailable` is that of an outage.
    fn provide_images<'a>(
        &'a self,
        _pods: &'a [ObjectRef],
        _source: &'a str,
        _target: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Ok(()) })
    }
}

/// What the controllers of this crate share during one term of a leader.
pub struct Context {
    pub cache: Arc<Cache>,
    pub client: Client,
    pub recorder: EventRecorder,
    pub kubelets: Arc<dyn Kubelets>,
    /// `None` without a destination.
    pub backups: Option<Backups>,
    /// The default base directory of local volumes.
    pub default_path: String,
}

/// Starts the controllers in tasks of `scope`.
pub fn start(scope: &Scope, ctx: &Arc<Context>) {
    scope.supervise_with("volume backups", ctx.clone(), |ctx| Box::pin(runner::run(ctx)));
    scope.supervise_with("addresses of volumes", ctx.clone(), |ctx| Box::pin(addresses::run(ctx)));
    if ctx.backups.is_some() {
        scope.supervise_with("volume repositories", ctx.clone(), |ctx| Box::pin(maintenance::run(ctx)));
        scope.supervise_with("inherited backups", ctx.clone(), |ctx| Box::pin(settlement::run(ctx)));
    }
    relocation::start(scope, ctx.clone());
}
