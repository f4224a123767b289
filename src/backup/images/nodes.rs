//! Asks kubelets about images, and carries blobs between them. This works wherever `kubectl logs` does.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http::{StatusCode, header};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use skiff_apiserver::Api;
use skiff_apiserver::answer::read_body_up_to;
use skiff_apiserver::subresources::connect::open_kubelet;
use skiff_backup::repositories::Repositories;
use skiff_base::error::ErrorChain;
use skiff_client::identity::{Identity, is_absent_since_restore};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::kind::{LEASE, NODE};
use skiff_object::view::Node;
use skiff_object::{Kind, ObjectRef, TreePath};
use skiff_runtime::images::cluster::api::{
    BLOB_PATH, Blob, Digest, REQUEST_PATH, Refusal, Request, UPLOAD_HEADER, UPLOAD_PATH, Upload, Visibility,
};
use skiff_store::KeyRange;

pub(crate) const PARALLEL_NODES_MAX: usize = 16;
/// A machine that has died is still Ready for a while, and delays an import by this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// A server answers before its kubelet and containerd have started, so requests wait for a first node until then.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_PERIOD: Duration = Duration::from_millis(250);
/// For requests that only look something up.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// For requests that copy or unpack. They also end when their node stops being Ready.
const WORK_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const READINESS_PERIOD: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: usize = 8 << 20;

pub(crate) type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// The kubelets of the cluster, as one server reaches them.
#[derive(Clone)]
pub struct Nodes {
    api: Arc<Api>,
    /// This is the server's own node, to which blobs need not cross the network.
    own: Option<String>,
    started_at: Instant,
}

/// Where a shared blob was found.
pub(crate) struct Holder {
    pub node: String,
    pub size: u64,
}

impl Nodes {
    pub fn new(api: Arc<Api>, own: Option<String>) -> Self {
        Self { api, own, started_at: Instant::now() }
    }

    pub(crate) fn stored(&self, kind: &Kind) -> Vec<ObjectRef> {
        self.api.state().range(&KeyRange::resource(&kind.resource())).cloned().collect()
    }

    /// The nodes that can be asked, the server's own first.
    pub(crate) fn ready(&self) -> Vec<String> {
        let record = self.api.state().get(&Identity::record_key()).cloned();
        let snap =
            Snapshot::of(self.stored(&NODE).into_iter().chain(self.stored(&LEASE)).chain(record), self.api.now());
        let mut names: Vec<String> = ready_in(&snap).iter().map(|node| node.name().to_owned()).collect();
        names.sort_by_key(|name| Some(name) != self.own.as_ref());
        names
    }

    pub(crate) fn architecture(&self, node: &str) -> String {
        let found = self.api.state().get(&NODE.key("", node)).map(|it| it.tree());
        found.map(|tree| tree.text("status.nodeInfo.architecture").to_owned()).unwrap_or_default()
    }

    pub(crate) async fn ask<T: DeserializeOwned>(&self, node: &str, request: &Request) -> Result<T, Refusal> {
        let limit = match request {
            Request::Find(_)
            | Request::CheckRoom { .. }
            | Request::Inspect(_)
            | Request::Lacking(_)
            | Request::StandBy(_)
            | Request::Export { .. }
            | Request::Cancel(_)
            | Request::Discard(_) => LOOKUP_TIMEOUT,
            Request::Prepare(_)
            | Request::Converge { .. }
            | Request::Remove(_)
            | Request::Adopt(_)
            | Request::Pull { .. } => WORK_TIMEOUT,
        };
        let body = Body::from(serde_json::to_vec(request).map_err(Refusal::failed)?);
        self.call(node, http::Request::post(REQUEST_PATH), body, limit).await
    }

    /// Sends the same request to several nodes at a time.
    pub(crate) async fn ask_all<T: DeserializeOwned>(
        &self,
        nodes: Vec<String>,
        request: &Request,
    ) -> Vec<(String, Result<T, Refusal>)> {
        let asking = stream::iter(nodes).map(|node| async move {
            let answer = self.ask(&node, request).await;
            (node, answer)
        });
        asking.buffered(PARALLEL_NODES_MAX).collect().await
    }

    /// Returns the answer of the first node that grants the request, or else the most telling refusal.
    pub(crate) async fn ask_any<T: DeserializeOwned>(&self, request: &Request) -> Result<(String, T), Refusal> {
        let deadline = self.started_at + START_TIMEOUT;
        loop {
            match self.ask_in_turn(request).await {
                Err(Refusal::Failed(_)) if Instant::now() < deadline => tokio::time::sleep(START_POLL_PERIOD).await,
                answer => return answer,
            }
        }
    }

    async fn ask_in_turn<T: DeserializeOwned>(&self, request: &Request) -> Result<(String, T), Refusal> {
        let mut refusal = None;
        for node in self.ready().into_iter().take(PARALLEL_NODES_MAX) {
            match self.ask(&node, request).await {
                Ok(answer) => return Ok((node, answer)),
                Err(Refusal::NoRoom(why)) => refusal = Some(Refusal::NoRoom(format!("on node {node}, {why}"))),
                Err(other) => refusal = refusal.or(Some(Refusal::failed(format!("node {node}: {other}")))),
            }
        }
        Err(refusal.unwrap_or_else(|| Refusal::failed("no node is Ready, and only nodes store images")))
    }

    /// Returns the size of the upload so far.
    pub(crate) async fn upload(&self, node: &str, upload: &Upload, chunks: Chunks) -> Result<u64, Refusal> {
        let description = serde_json::to_string(upload).map_err(Refusal::failed)?;
        let request = http::Request::post(UPLOAD_PATH).header(UPLOAD_HEADER, description);
        self.call(node, request, Body::from_stream(chunks), WORK_TIMEOUT).await
    }

    /// Reads any blob, also one of an image that needs a pull secret.
    pub(crate) async fn download(&self, node: &str, digest: &Digest) -> Result<Chunks, Refusal> {
        let request = http::Request::get(format!("{BLOB_PATH}?digest={digest}"));
        let body = timeout(STALL_TIMEOUT, self.send(node, request, Body::empty())).await.map_err(|_| silence())??;
        let chunks = stream::try_unfold(body.into_data_stream(), |mut body| async move {
            let chunk = timeout(STALL_TIMEOUT, body.try_next()).await?.map_err(io::Error::other)?;
            Ok(chunk.map(|chunk| (chunk, body)))
        });
        Ok(chunks.boxed())
    }

    /// Finds a node for each shared blob. The result lacks the blobs that no reachable node has.
    pub(crate) async fn locate(&self, digests: &[Digest]) -> HashMap<Digest, Holder> {
        let request = &Request::Find(digests.to_vec());
        let asking = stream::iter(self.ready()).map(|node| async move {
            // A node that does not answer is no source.
            let blobs: Vec<Blob> = self.ask(&node, request).await.unwrap_or_default();
            (node, blobs)
        });
        let mut answers = asking.buffer_unordered(PARALLEL_NODES_MAX);

        let mut found = HashMap::new();
        while !digests.iter().all(|digest| found.contains_key(digest))
            && let Some((node, blobs)) = answers.next().await
        {
            for Blob { digest, size } in blobs {
                found.entry(digest).or_insert_with(|| Holder { node: node.clone(), size });
            }
        }
        found
    }

    /// Asks a node for work on an image of the cluster, and brings it the blobs that it cannot get from other nodes.
    pub(crate) async fn supply(
        &self,
        node: &str,
        request: &Request,
        destination: Option<&Arc<Repositories>>,
    ) -> Result<(), Refusal> {
        let lacking = match self.ask(node, request).await {
            Err(Refusal::Lacks(blobs)) => blobs,
            answer => return answer,
        };

        let holders = self.locate(&Vec::from_iter(lacking.iter().map(|blob| blob.digest.clone()))).await;
        let unusable = |error| Refusal::failed(format!("no node has it, and the backup fails: {}", ErrorChain(&error)));
        let saved = match destination {
            Some(destination) if holders.len() < lacking.len() => {
                Some(destination.image_blobs().await.map_err(unusable)?)
            }
            Some(_) | None => None,
        };

        for blob in &lacking {
            let chunks = match holders.get(&blob.digest) {
                Some(holder) if holder.node == node => continue,
                Some(holder) => self.download(&holder.node, &blob.digest).await.map_err(on(&holder.node))?,
                None => match saved.as_ref().and_then(|saved| saved.read(blob.digest.as_str(), blob.size)) {
                    Some(chunks) => chunks,
                    None => {
                        return Err(Refusal::failed(format!("no reachable node and no backup has {}", blob.digest)));
                    }
                },
            };
            self.upload(node, &Upload::whole(&blob.digest, Visibility::Shared), chunks).await?;
        }
        self.ask(node, request).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        node: &str,
        request: http::request::Builder,
        body: Body,
        limit: Duration,
    ) -> Result<T, Refusal> {
        let exchange = async {
            let answer = read_body_up_to(self.send(node, request, body).await?, ANSWER_BYTES_MAX).await;
            let answer = answer.map_err(|status| Refusal::Unreachable(status.message))?;
            serde_json::from_slice::<Result<T, Refusal>>(&answer).map_err(Refusal::failed)?
        };
        let failure = async {
            while self.api.state().get(&NODE.key("", node)).is_some_and(|it| it.view::<Node>().is_ready()) {
                tokio::time::sleep(READINESS_PERIOD).await;
            }
        };

        tokio::select! {
            answer = timeout(limit, Box::pin(exchange)) => answer.map_err(|_| silence())?,
            () = failure => Err(Refusal::Unreachable("it is not Ready".into())),
        }
    }

    async fn send(&self, node: &str, request: http::request::Builder, body: Body) -> Result<Body, Refusal> {
        let opened = timeout(CONNECT_TIMEOUT, open_kubelet(&self.api, node)).await.map_err(|_| silence())?;
        let (mut sender, host) = opened.map_err(|status| Refusal::Unreachable(status.message))?;
        let request = request.header(header::HOST, host).body(body).map_err(Refusal::failed)?;

        let response = sender.send_request(request).await.map_err(|error| {
            let why = ErrorChain(&error).to_string();
            // The source of the blob has failed, and not this node.
            if error.is_user() { Refusal::Failed(why) } else { Refusal::Unreachable(why) }
        })?;
        match response.status() {
            StatusCode::OK => Ok(Body::new(response.into_body())),
            StatusCode::NOT_FOUND => Err(Refusal::Unsupported),
            code => Err(Refusal::failed(format!("its kubelet answers with {code}"))),
        }
    }
}

/// The Ready nodes, without those that a restored snapshot has of the original site.
pub(crate) fn ready_in(snap: &Snapshot) -> Vec<ObjectView<Node>> {
    let mut nodes = snap.list::<Node>("");
    nodes.retain(|node| node.is_ready() && !is_absent_since_restore(snap, node.name()));
    nodes
}

/// Says that a refusal is that of another node than the one for which the work is done.
pub(crate) fn on(node: &str) -> impl Fn(Refusal) -> Refusal {
    move |refusal| Refusal::failed(format!("node {node}: {refusal}"))
}

fn silence() -> Refusal {
    Refusal::Unreachable("it does not answer".into())
}
