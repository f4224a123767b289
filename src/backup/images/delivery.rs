//! Sees that every node has every image of the cluster.
//!
//! Nodes get images from each other by themselves. The leader helps where they cannot: behind NAT, and after a restore,
//! when only the destination has the blobs.

use std::sync::Arc;
use std::time::Duration;

use crate::nodes::{Nodes, ready_in};
use crate::rounds::Rounds;
use skiff_backup::repositories::Repositories;
use skiff_base::health::Fault;
use skiff_client::Cache;
use skiff_object::kind::NODE;
use skiff_runtime::images::cluster::api::{CLUSTER_IMAGE, Image, Presence, Refusal, Request};

/// Changes of Nodes within this time share one round.
const PAUSE: Duration = Duration::from_millis(500);

static NOT_DELIVERED: Fault = Fault::warning(
    "ClusterImageMissing",
    "a node lacks an image of the cluster, so new pods there cannot run its present build",
    "Make room on the node, or upgrade its skiff. If the image is lost, import it again. See `skiff image list`.",
)
.after_secs(60);

pub async fn run(nodes: &Nodes, cache: &Cache, destination: Option<&Arc<Repositories>>) {
    let _reported = NOT_DELIVERED.clear_on_drop();
    // Most clusters have no images, and need not follow their Nodes.
    cache.subscribe(&[&CLUSTER_IMAGE]).next().await;
    cache.synced().await;

    let mut changes = cache.subscribe(&[&CLUSTER_IMAGE, &NODE]);
    let mut rounds = Rounds::new(&NOT_DELIVERED);
    loop {
        let wishes = {
            let snap = cache.snapshot();
            let images: Arc<[Image]> = snap.range(&CLUSTER_IMAGE.resource().prefix()).filter_map(Image::read).collect();
            let receivers = if images.is_empty() { Vec::new() } else { ready_in(&snap) };
            receivers.into_iter().map(|node| (node, images.clone())).collect()
        };
        rounds.run(wishes, |node, images| async move { deliver(nodes, &node, &images, destination).await }).await;

        rounds.wait(&mut changes).await;
        tokio::time::sleep(PAUSE).await;
    }
}

/// An image that fails does not hold up the others.
async fn deliver(
    nodes: &Nodes,
    node: &str,
    images: &[Image],
    destination: Option<&Arc<Repositories>>,
) -> Result<(), Refusal> {
    let found: Vec<Presence> = nodes.ask(node, &Request::Inspect(images.to_vec())).await?;
    let mut result = Ok(());
    for (image, presence) in images.iter().zip(found) {
        if presence == Presence::Missing
            && let Err(refusal) = nodes.supply(node, &Request::Converge { name: image.name.clone() }, destination).await
        {
            result = Err(Refusal::failed(format!("{}: {refusal}", image.name)));
        }
    }
    result
}
