//! Saves the blobs of the cluster's images at the destination of backups, as soon as they are imported.

use std::sync::Arc;
use std::time::Duration;

use crate::nodes::Nodes;
use skiff_backup::repositories::{self, Repositories};
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_client::{Cache, Client};
use skiff_object::{Options, Status};
use skiff_runtime::images::cluster::api::{Blob, CLUSTER_IMAGE, Digest, Image, Refusal};

/// The destination is compared with the images again after this time.
const SWEEP_PERIOD: Duration = Duration::from_secs(6 * 3600);
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));

static NOT_BACKED_UP: Fault = Fault::warning(
    "ImagesNotBackedUp",
    "images of the cluster are not at the destination of backups, so a restored site would lack them",
    "Check the destination. If no node has the image, import it again.",
)
.after_secs(60);

/// Why the destination may lack an image.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot list the images")]
    List(#[from] Status),
    #[error(transparent)]
    Destination(#[from] repositories::Error),
    #[error("no reachable node has {0}")]
    Lost(Digest),
    #[error("node {node}")]
    Download { node: String, source: Refusal },
    #[error("{name}")]
    Image { name: String, source: Box<Error> },
}

pub async fn run(nodes: &Nodes, cache: &Cache, client: &Client, destination: &Arc<Repositories>) {
    let _reported = NOT_BACKED_UP.clear_on_drop();
    let mut changes = cache.subscribe(&[&CLUSTER_IMAGE]);
    let mut known = None;
    let mut failures = 0;
    loop {
        let pause = if failures == 0 { SWEEP_PERIOD } else { RETRY.delay(failures) };
        let _ = tokio::time::timeout(pause, changes.next()).await;

        let result = synchronize(nodes, client, destination, &mut known).await;
        let failure = result.err().map(|error| ErrorChain(&error).to_string());
        if let Some(error) = &failure {
            tracing::warn!(error, "cannot back up the images of the cluster");
        }
        NOT_BACKED_UP.set("", failure.as_deref());
        failures = if failure.is_some() { failures + 1 } else { 0 };
    }
}

/// `known` has the names and digests of the images after the last success.
async fn synchronize(
    nodes: &Nodes,
    client: &Client,
    destination: &Arc<Repositories>,
    known: &mut Option<Vec<String>>,
) -> Result<(), Error> {
    // Blobs are erased by this list, so it does not come from the cache.
    let list = client.list(&CLUSTER_IMAGE, "", Options::default()).await?;
    let images: Vec<Image> = list.items.iter().filter_map(Image::read).collect();
    // Other tasks report a destination that does not work.
    if images.is_empty() && !destination.has_image_blobs().await.unwrap_or(false) {
        *known = Some(Vec::new());
        return Ok(());
    }

    let mut saved = destination.image_blobs().await?;
    let builds = Vec::from_iter(images.iter().map(|image| format!("{}@{}", image.name, image.digest)));
    let lacks_blobs =
        images.iter().flat_map(|image| &image.blobs).any(|blob| !saved.has(blob.digest.as_str(), blob.size));
    let is_new = lacks_blobs || known.as_ref().is_some_and(|known| builds.iter().any(|build| !known.contains(build)));

    let mut result = Ok(());
    for image in &images {
        for blob in &image.blobs {
            if !saved.has(blob.digest.as_str(), blob.size)
                && let Err(error) = save(nodes, &mut saved, blob).await
            {
                result = Err(Error::Image { name: image.name.clone(), source: error.into() });
                break;
            }
        }
    }

    // A restore finds an image only through a snapshot, which must not come before the blobs.
    if result.is_ok() {
        if is_new {
            destination.ask_for_snapshot();
        }
        *known = Some(builds);
    }

    // An object that this release cannot read may refer to any blob.
    if images.len() == list.items.len() {
        let used = Vec::from_iter(images.iter().flat_map(|image| &image.blobs).map(|blob| blob.digest.as_str()));
        saved.keep_only(&used, list.revision).await?;
    }
    result
}

async fn save(nodes: &Nodes, saved: &mut repositories::ImageBlobs, blob: &Blob) -> Result<(), Error> {
    let holder = nodes.locate(std::slice::from_ref(&blob.digest)).await.remove(&blob.digest);
    let node = holder.ok_or_else(|| Error::Lost(blob.digest.clone()))?.node;
    let chunks = nodes.download(&node, &blob.digest).await.map_err(|source| Error::Download { node, source })?;
    Ok(saved.write(blob.digest.as_str(), blob.size, chunks).await?)
}
