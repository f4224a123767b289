//! Connects snapshots and the repositories of volumes to the API's port and to the join token.

use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use futures_util::future::BoxFuture;

use super::{Server, backup_key};
use skiff_apiserver::answer::read_body;
use skiff_apiserver::extension::Reply;
use skiff_backup::repositories::Repositories;
use skiff_backup::{Backup, save_request};
use skiff_cluster::cluster::{ClusterServer, SealedWithToken, parse_body};
use skiff_object::{Reason, Status};
use skiff_recovery::ServerKeys;
use skiff_security::encryption::Keyring;

/// What the join token opens at the destination of volume backups.
pub struct Destination {
    pub repositories: Arc<Repositories>,
    /// `None` if the state is in etcd.
    pub snapshots: Option<Arc<Backup>>,
}

impl SealedWithToken for Destination {
    fn reseal(&self) -> BoxFuture<'_, ()> {
        Box::pin(backup_key::reseal_soon(&self.repositories))
    }

    fn after_rotation(&self) {
        // The destination and the new token restore a site only with a snapshot that this token opens.
        if let Some(snapshots) = &self.snapshots {
            snapshots.take_soon();
        }
    }
}

pub fn start_snapshots(server: &Server, keyring: &Arc<Keyring>) -> Result<Arc<Backup>> {
    let Server { config, api, pki, peer_client, clock, tokens, .. } = server;
    let keys = Box::new(ServerKeys::new(config, pki, tokens.clone(), keyring.clone())?);
    let backup = Backup::new(api.store.clone(), keys, clock.clone(), config.node.name.clone(), config.backup.clone())?;
    if let Some(former) =
        peer_client.directory().stored(api.store.id()).filter(|member| member.name != config.node.name)
    {
        backup.adopt_snapshots_of(&former.name);
    }
    if let Some(repositories) = &server.repositories {
        backup.copy_beside(repositories.clone());
    }
    if let Some(volumes) = &config.volume_backups {
        backup.keep_as_long_as(volumes.retention);
    }
    // Snapshots of the state that needs repair must not displace the older ones.
    if !config.is_safe_mode {
        backup.start(&server.http);
        if server.repositories.is_some() {
            backup.follow_volumes(&server.http);
        }
    }
    Ok(backup)
}

/// The routes of `skiff snapshot save`, and of the backups of nodes.
pub fn routes(server: &Server, cluster: Arc<ClusterServer>, snapshots: Option<Arc<Backup>>) -> Router {
    let saving = Router::new().route(save_request::PATH, post(save)).with_state(snapshots);
    let nodes = server.repositories.clone().map(|it| skiff_volume_gateway::routes(server.api.clone(), it));
    cluster.for_administrators(saving).merge(nodes.unwrap_or_default())
}

async fn save(State(snapshots): State<Option<Arc<Backup>>>, body: Body) -> Result<Reply, Status> {
    let body = read_body(body).await?;
    let Some(snapshots) = &snapshots else {
        let why = "the state is in etcd (--datastore-endpoint): save it with `etcdctl snapshot save`";
        return Err(Status::new(Reason::Conflict, why));
    };
    Ok(Reply::json(&save_request::take(snapshots, parse_body(&body)?).await?))
}
