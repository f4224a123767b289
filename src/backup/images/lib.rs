//! The servers' part in the images of the cluster. See `docs/development/design/images.md`.
//!
//! Every server answers the [`registry`] protocol. The leader sees that each image is on all nodes and at the destination
//! of backups. Blobs only pass through a server, so it needs no node of its own.

mod backup;
mod delivery;
mod nodes;
pub mod registry;
pub mod report;
mod rounds;
mod standby;

use std::sync::Arc;

use skiff_backup::repositories::Repositories;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client};

pub use nodes::Nodes;

/// Brings the cluster's images to the nodes that lack them, and saves them in `destination`. Runs on the leader.
pub fn start(
    scope: &Scope,
    nodes: &Nodes,
    cache: &Arc<Cache>,
    client: &Client,
    destination: Option<Arc<Repositories>>,
) {
    let parts = (nodes.clone(), cache.clone(), destination.clone());
    scope.supervise_with("image delivery", parts, |(nodes, cache, destination)| {
        Box::pin(delivery::run(nodes, cache, destination.as_ref()))
    });

    if let Some(destination) = destination.filter(|it| !it.is_read_only()) {
        let parts = (nodes.clone(), cache.clone(), client.clone(), destination);
        scope.supervise_with("image backup", parts, |(nodes, cache, client, destination)| {
            Box::pin(backup::run(nodes, cache, client, destination))
        });
    }
}

/// Copies the images of pods to the nodes that fail-over could move them to. Runs on the leader, while fail-over is on.
pub fn start_standby(scope: &Scope, nodes: &Nodes, cache: &Arc<Cache>) {
    scope.supervise_with("images for fail-over", (nodes.clone(), cache.clone()), |(nodes, cache)| {
        Box::pin(standby::run(nodes, cache))
    });
}
