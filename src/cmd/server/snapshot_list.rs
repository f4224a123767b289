//! The server's side of `skiff snapshot list`: gathers the snapshots of all servers and of the destination.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use futures_util::future::join_all;

use super::backups;
use skiff_apiserver::extension::Reply;
use skiff_backup::Backup;
use skiff_backup::listing::{Listing, OWN_PATH, PATH};
use skiff_cluster::cluster::{ClusterServer, Member, parse_body};
use skiff_object::{Reason, Status};

#[derive(Clone)]
struct Lister {
    cluster: Arc<ClusterServer>,
    backups: backups::Current,
}

pub fn routes(cluster: Arc<ClusterServer>, backups: backups::Current) -> Router {
    let lister = Lister { cluster: cluster.clone(), backups };
    let all = Router::new().route(PATH, get(list_all)).with_state(lister.clone());
    let own = Router::new().route(OWN_PATH, post(list_own)).with_state(lister);
    cluster.clone().for_administrators(all).merge(cluster.for_servers(own))
}

impl Lister {
    async fn snapshots(&self) -> Result<Arc<Backup>, Status> {
        let why = "the state is in etcd (--datastore-endpoint), of which skiff saves no snapshots";
        self.backups.latest().await.snapshots.clone().ok_or_else(|| Status::new(Reason::Conflict, why))
    }

    async fn ask(&self, server: &Member) -> Listing {
        let answer = self.cluster.peer_client.post(server.number(), OWN_PATH, Default::default()).await;
        let listing = answer.map_err(|failure| failure.status).and_then(|body| parse_body::<Listing>(&body));
        listing.unwrap_or_else(|status| Listing::failed(format!("server {}: {}", server.name, status.message)))
    }
}

async fn list_own(State(lister): State<Lister>) -> Result<Reply, Status> {
    Ok(Reply::json(&lister.snapshots().await?.list_own_folder().await))
}

async fn list_all(State(lister): State<Lister>) -> Result<Reply, Status> {
    let snapshots = lister.snapshots().await?;
    let mut servers = lister.cluster.other_servers();
    servers.retain(|server| !server.is_witness);

    let asking = join_all(servers.iter().map(|server| lister.ask(server)));
    let (mut all, own, others) = tokio::join!(snapshots.list_destination(), snapshots.list_own_folder(), asking);
    for part in others.into_iter().chain([own]) {
        all.files.extend(part.files);
        all.failures.extend(part.failures);
    }
    Ok(Reply::json(&all))
}
