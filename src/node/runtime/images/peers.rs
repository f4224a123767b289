//! Copies images from other nodes, over the kubelets' port with mutual TLS. `server/images.rs` is the other side.
//!
//! Nodes announce nothing: one that lacks an image asks the others. Every blob is verified by its digest. What a tag
//! stands for is taken on trust.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use k8s_cri::v1::Image;
use tokio::time::timeout;

use super::cluster::api::Digest;
use super::context::Context;
use super::naming;
use super::reference::Reference;
use super::unpacking::Unpacking;
use crate::containerd::oci::Descriptor;
use crate::containerd::store::{self, Chunks, ImageError, Store};
use skiff_client::identity::is_absent_since_restore;
use skiff_object::TreePath;
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_object::{ObjectRef, Options};
use skiff_transport::{secure, tcp};

/// `?name=IMAGE` lists the blobs of an image, its index or manifest first; `&digest=DIGEST` returns one.
/// `?blob=DIGEST` returns a shared blob of the cluster's images; with `&probe=1`, only whether the node has it.
pub const PATH: &str = "/sharedImages";
/// Maximum number of nodes that are asked for an image.
const PEERS_MAX: usize = 16;
const SEARCHED_NODES_MAX: i64 = 200;
/// Timeout for checking whether a node has an image. An unreachable node delays pulls by this long.
const LOOKUP_LIMIT: Duration = Duration::from_secs(3);
const STALL_LIMIT: Duration = Duration::from_secs(30);

struct Peer {
    node: String,
    address: SocketAddr,
    tls: Arc<rustls::ClientConfig>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Platforms {
    Own,
    /// Every node has the blobs of the cluster's images.
    All,
}

/// Reads a blob of the cluster's images from the first node to answer that it has the blob.
pub(super) async fn shared_blob(ctx: &Context, digest: &Digest) -> Option<Chunks<'static>> {
    let peers = candidates(ctx, &[], Platforms::All)?;
    let mut offers = FuturesUnordered::new();
    for peer in &peers {
        offers.push(async move { (peer, timeout(LOOKUP_LIMIT, peer.query(format!("blob={digest}&probe=1"))).await) });
    }
    loop {
        if let (peer, Ok(Ok(_))) = offers.next().await?
            && let Ok(Ok(chunks)) = timeout(STALL_LIMIT, peer.query(format!("blob={digest}"))).await
        {
            return Some(chunks);
        }
    }
}

/// Returns `None` if sharing is disabled or no node delivers the image.
pub async fn fetch(ctx: &Context, image: &str) -> Option<Image> {
    let name = &Reference::parse(image);
    let snapshotter = ctx.snapshotter.as_deref().filter(|_| ctx.sources.shares(&name.registry))?;
    let mut peers = candidates(ctx, &holders(ctx, &name.to_string()).await, Platforms::Own)?;
    loop {
        let (index, blobs) = first_offer(&peers, name).await?;
        let peer = peers.swap_remove(index);
        let unpacking = Unpacking::begin(ctx).await;
        let store = Store::leased(ctx.cri.channel(), ctx.now()).await.ok()?;
        let copied = match unpacking.step(peer.copy(ctx, &store, name, &blobs, snapshotter)).await {
            Ok(target) => naming::publish(ctx, &store, name, target).await,
            Err(error) => Err(error),
        };
        store.release().await;
        let has_given_way = unpacking.end(ctx).await;

        match copied {
            Ok(copied) => {
                tracing::info!(image, node = peer.node, "copied an image from another node");
                return Some(copied);
            }
            Err(error) => tracing::warn!(image, node = peer.node, %error, "cannot copy an image from another node"),
        }
        // The image of another node is no smaller.
        if has_given_way {
            return None;
        }
    }
}

/// Nodes whose status lists the image. That matters only if not all can be asked, and agents do not watch that field.
async fn holders(ctx: &Context, name: &str) -> Vec<String> {
    if ctx.cache.snapshot().range(&NODE.resource().prefix()).nth(PEERS_MAX + 1).is_none() {
        return Vec::new();
    }
    let some = Options { limit: Some(SEARCHED_NODES_MAX), ..Options::default() };
    // Without the hint, the first nodes are asked.
    let nodes = ctx.client.list(&NODE, "", some).await.map(|list| list.items).unwrap_or_default();
    let has_image =
        |node: &&ObjectRef| node.view::<Node>().status.images.iter().any(|it| it.names.iter().any(|it| it == name));
    nodes.iter().filter(has_image).map(|node| node.key().name().to_owned()).collect()
}

/// Ready nodes, the `holders` first.
fn candidates(ctx: &Context, holders: &[String], platforms: Platforms) -> Option<Vec<Peer>> {
    let tls = &ctx.to_kubelets;
    let snap = ctx.cache.snapshot();
    let own = snap.find::<Node>("", &ctx.node_name)?.object().tree();
    let mut peers = Vec::new();
    for node in
        snap.list::<Node>("").iter().filter(|node| node.is_ready() && !is_absent_since_restore(&snap, node.name()))
    {
        let tree = node.object().tree();
        let is_same = |path: &str| tree.text(path) == own.text(path);
        let ip = node.address("InternalIP").and_then(|ip| ip.parse::<IpAddr>().ok());
        let port =
            tree.at("status.daemonEndpoints.kubeletEndpoint.Port").and_then(|port| u16::try_from(port.as_u64()?).ok());
        let Some(address) = ip.zip(port) else { continue };
        if (platforms == Platforms::All || is_same("status.nodeInfo.architecture")) && !is_same("metadata.name") {
            peers.push(Peer { node: node.name().into(), address: address.into(), tls: tls.clone() });
        }
    }
    peers.sort_by_key(|peer| !holders.contains(&peer.node));
    Some(peers.into_iter().take(PEERS_MAX).collect())
}

/// The first peer to answer that it has the image, and the image's blobs.
async fn first_offer(peers: &[Peer], name: &Reference) -> Option<(usize, Vec<Descriptor>)> {
    let mut offers = FuturesUnordered::new();
    for (index, peer) in peers.iter().enumerate() {
        let lookup = async move { store::parse(peer.get(name, "").await?).await };
        offers.push(async move { (index, timeout(LOOKUP_LIMIT, lookup).await) });
    }
    loop {
        match offers.next().await? {
            (index, Ok(Ok(blobs))) => return Some((index, blobs)),
            (index, answer) => tracing::debug!(node = peers[index].node, ?answer, "the node does not offer {name}"),
        }
    }
}

impl Peer {
    /// Returns the blob that stands for the unpacked image.
    async fn copy<'a>(
        &self,
        ctx: &Context,
        store: &Store,
        name: &Reference,
        blobs: &'a [Descriptor],
        snapshotter: &str,
    ) -> Result<&'a Descriptor, ImageError> {
        for blob in blobs {
            if store.retain(&blob.digest).await? {
                continue;
            }
            let chunks = timeout(STALL_LIMIT, self.get(name, &blob.digest)).await.map_err(ImageError::of)??;
            let mut left = blob.size;
            let limited = chunks.map(move |chunk| {
                left = left.saturating_sub(chunk.as_ref().map_or(0, |chunk| chunk.len() as i64));
                if left < 0 { Err(ImageError::of("a blob is larger than announced")) } else { chunk }
            });
            if store.write(limited.boxed()).await?.digest != blob.digest {
                return Err(ImageError::of(format!("the blob {} is corrupted", blob.digest)));
            }
        }
        match blobs.first() {
            Some(target) if store.unpack(&ctx.cri, target, snapshotter).await? => Ok(target),
            _ => Err(ImageError::of("the image is built for another platform")),
        }
    }

    async fn get(&self, name: &Reference, digest: &str) -> Result<Chunks<'static>, ImageError> {
        self.query(format!("name={name}&digest={digest}")).await
    }

    async fn query(&self, query: String) -> Result<Chunks<'static>, ImageError> {
        let request = http::Request::get(format!("{PATH}?{query}"));
        let request =
            request.header("Host", self.address.to_string()).body(Empty::<Bytes>::new()).map_err(ImageError::of)?;
        let tcp = tcp(self.address).await.map_err(ImageError::of)?;
        // A node's addresses may have changed since its certificate was issued; its name has not.
        let tls = secure(self.tls.clone(), &self.node, tcp).await.map_err(ImageError::of)?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(tls)).await.map_err(ImageError::of)?;
        // Driven along with the response, which reports its errors, so that it ends when the stream is dropped.
        let mut connection = Box::pin(async move {
            let _ = connection.await;
            std::future::pending::<!>().await
        });
        let response = tokio::select! {
            response = sender.send_request(request) => response.map_err(ImageError::of)?,
            never = &mut connection => match never {},
        };
        if !response.status().is_success() {
            return Err(ImageError::of(response.status()));
        }
        let body = response.into_body().into_data_stream().take_until(connection);
        let chunks = stream::try_unfold(body, |mut body| async move {
            let chunk = timeout(STALL_LIMIT, body.next()).await.map_err(ImageError::of)?;
            Ok(chunk.transpose().map_err(ImageError::of)?.map(|chunk| (chunk, body)))
        });
        Ok(chunks.boxed())
    }
}
