//! `skiff::kubelet::start`, with the signature of releases.

use std::sync::Arc;

use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client};
use skiff_kubelet::config::Config;
use skiff_kubelet::node;
use skiff_kubelet::shutdown::Shutdown;

/// Starts the kubelet without backups and restores of volumes.
pub fn start(
    scope: &Scope,
    config: Config,
    client: Client,
    cache: Arc<Cache>,
    clock: ClockRef,
    network: node::NetworkFailure,
) -> Arc<Shutdown> {
    skiff_kubelet::start(scope, config, client, cache, clock, network, None)
}
