//! Keeps the node of a removed server from running pods. Its store is frozen, and the cluster may have replaced them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::watch;

use skiff_base::service::Scope;
use skiff_cluster::cluster::{PeerClient, join_members};
use skiff_kubelet::shutdown::Shutdown;
use skiff_store::Store;

/// How often to stop the pods again, in case the runtime has failed to.
const REPEAT_PERIOD: Duration = Duration::from_secs(60);
/// How long a refused server waits for peer discovery to prove its removal.
const PROOF_WAIT: Duration = Duration::from_secs(15);

/// Makes this server a member. A removed one goes on without that, because its node has to stop the containers that still run.
pub async fn join_unless_removed(peer_client: &PeerClient, store: &Store, seed: Option<String>) -> Result<()> {
    // A server that has never had the cluster's state must neither answer requests nor run a node.
    if peer_client.directory().stored(store.id()).is_none() {
        return join_members(peer_client, store, seed).await;
    }

    let mut is_removed = peer_client.watch_removal();
    let joining = async {
        let joined = join_members(peer_client, store, seed).await;
        if joined.is_err() {
            tokio::time::sleep(PROOF_WAIT).await;
        }
        joined
    };
    tokio::select! {
        joined = joining => joined,
        _ = is_removed.wait_for(|is_removed| *is_removed) => Ok(()),
    }
}

pub fn start(scope: &Scope, is_removed: watch::Receiver<bool>, store: Store, node: Arc<Shutdown>) {
    scope.supervise_with("removal", (is_removed, store, node), |(is_removed, store, node)| {
        Box::pin(follow(is_removed, store, node))
    });
}

async fn follow(is_removed: &mut watch::Receiver<bool>, store: &Store, node: &Shutdown) {
    while is_removed.wait_for(|is_removed| *is_removed).await.is_ok() {
        tokio::select! {
            () = keep_pods_stopped(store, node) => (),
            _ = is_removed.wait_for(|is_removed| !is_removed) => node.readmit(),
        }
    }
}

/// Never returns.
async fn keep_pods_stopped(store: &Store, node: &Shutdown) {
    // A server that was reset beside a working cluster refuses its members too, which hear of that in every election.
    store.until_quorum_is(false).await;

    tracing::warn!("this server was removed from the cluster, which may have replaced its pods: stopping them");
    loop {
        node.expel().await;
        tokio::time::sleep(REPEAT_PERIOD).await;
    }
}
