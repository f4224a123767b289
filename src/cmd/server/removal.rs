//! Keeps the node of a removed server from running pods. Its store is frozen, and the cluster may have replaced them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use skiff_base::service::Scope;
use skiff_kubelet::shutdown::Shutdown;
use skiff_store::Store;

/// How often to stop the pods again, in case the runtime has failed to.
const REPEAT_PERIOD: Duration = Duration::from_secs(60);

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
