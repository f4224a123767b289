//! Passes blobs between registry clients and nodes.

use std::io;
use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::{Either, join_all, select};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::{HeaderMap, StatusCode, header};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::error::Error;
use super::route::Session;
use super::{DIGEST_HEADER, Registry, respond};
use crate::nodes::Chunks;
use skiff_runtime::images::cluster::api::{Blob, Digest, Refusal, Request, Upload, Visibility};

/// A blob of this size goes to several nodes while it arrives. The others copy it from those later.
const SPREAD_BYTES_MIN: u64 = 4 << 20;
const SPREAD_NODES_MAX: usize = 4;
/// One of these further nodes that takes no data for so long is left out.
const SPREAD_STALL_MAX: Duration = Duration::from_secs(2);
const SPREAD_END_TIMEOUT: Duration = Duration::from_secs(60);
const QUEUED_CHUNKS_MAX: usize = 16;

impl Registry {
    /// Only one node is asked, so that a dead one does not delay each layer.
    pub(super) async fn find_blob(&self, digest: &Digest) -> Result<Response, Error> {
        let (_, found): (_, Vec<Blob>) = self.nodes.ask_any(&Request::Find(vec![digest.clone()])).await?;
        blob_response(digest, found.first().ok_or_else(|| unknown(digest))?.size, Body::empty())
    }

    pub(super) async fn send_blob(&self, digest: &Digest) -> Result<Response, Error> {
        let holder =
            self.nodes.locate(std::slice::from_ref(digest)).await.remove(digest).ok_or_else(|| unknown(digest))?;
        blob_response(digest, holder.size, Body::from_stream(self.nodes.download(&holder.node, digest).await?))
    }

    pub(super) async fn begin_upload(&self, path: &str) -> Result<Response, Error> {
        let (node, ()) = self.nodes.ask_any(&Request::CheckRoom { bytes: 1 }).await?;
        let session = Session { id: Upload::new_id(), node };
        progress(StatusCode::ACCEPTED, &format!("{}/{}", path.trim_end_matches('/'), session.segment()), 0)
    }

    pub(super) async fn describe_upload(&self, path: &str, session: &Session) -> Result<Response, Error> {
        let size = self.nodes.upload(&session.node, &part_of(session, None, None), stream::empty().boxed()).await?;
        progress(StatusCode::NO_CONTENT, path, size)
    }

    /// With a digest, this is the last part.
    pub(super) async fn receive_part(
        &self,
        path: &str,
        session: &Session,
        digest: Option<Digest>,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response, Error> {
        let range =
            headers.get(header::CONTENT_RANGE).map(|value| value.to_str().ok()?.split_once('-')?.0.parse().ok());
        let offset = range.map(|it| it.ok_or_else(|| Error::invalid("BLOB_UPLOAD_INVALID", "invalid Content-Range")));
        let upload = part_of(session, offset.transpose()?, digest);
        if let Some(bytes) = length(headers).filter(|bytes| *bytes >= SPREAD_BYTES_MIN) {
            self.nodes.ask::<()>(&session.node, &Request::CheckRoom { bytes }).await?;
        }

        let size = self.nodes.upload(&session.node, &upload, chunks_of(body)).await?;
        match &upload.digest {
            Some(digest) => created(path, digest),
            None => progress(StatusCode::ACCEPTED, path, size),
        }
    }

    pub(super) async fn cancel_upload(&self, session: &Session) -> Result<Response, Error> {
        self.nodes.ask::<()>(&session.node, &Request::Cancel(session.id.clone())).await?;
        respond(StatusCode::NO_CONTENT, &[], Body::empty())
    }

    pub(super) async fn receive_whole(
        &self,
        path: &str,
        digest: &Digest,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response, Error> {
        self.store(digest, length(headers).unwrap_or(0), chunks_of(body)).await?;
        created(path, digest)
    }

    /// Succeeds when one node has the blob.
    pub(super) async fn store(&self, digest: &Digest, bytes: u64, chunks: Chunks) -> Result<(), Refusal> {
        let (receiver, ()) = self.nodes.ask_any(&Request::CheckRoom { bytes }).await?;
        let others =
            if bytes >= SPREAD_BYTES_MIN { self.further_receivers(&receiver, digest, bytes).await } else { Vec::new() };
        let upload = &Upload::whole(digest, Visibility::Shared);

        let mut queues = Vec::new();
        let mut copies = Vec::new();
        for node in &others {
            let (queue, mut queued) = mpsc::channel(QUEUED_CHUNKS_MAX);
            queues.push(queue);
            copies.push(self.nodes.upload(
                node,
                upload,
                stream::poll_fn(move |cx| queued.poll_recv(cx)).map(Ok).boxed(),
            ));
        }

        // A node whose copy fails gets the blob later, like the nodes that were not chosen.
        let main = pin!(self.nodes.upload(&receiver, upload, spread(chunks, queues)));
        let stored = match select(main, join_all(copies)).await {
            Either::Left((stored, copies)) => {
                let _ = timeout(SPREAD_END_TIMEOUT, copies).await;
                stored
            }
            Either::Right((_, main)) => main.await,
        };
        stored.map(drop)
    }

    async fn further_receivers(&self, receiver: &str, digest: &Digest, bytes: u64) -> Vec<String> {
        let others = self.nodes.ready().into_iter().filter(|node| node != receiver).take(SPREAD_NODES_MAX);
        let asking = others.map(|node| async move {
            let wants = async {
                let found: Vec<Blob> = self.nodes.ask(&node, &Request::Find(vec![digest.clone()])).await?;
                self.nodes.ask::<()>(&node, &Request::CheckRoom { bytes }).await?;
                Ok::<_, Refusal>(found.is_empty())
            };
            let is_receiver = matches!(timeout(SPREAD_STALL_MAX, wants).await, Ok(Ok(true)));
            is_receiver.then_some(node)
        });
        join_all(Vec::from_iter(asking)).await.into_iter().flatten().collect()
    }
}

/// Passes `chunks` on, and also puts each into the `queues`.
fn spread(chunks: Chunks, queues: Vec<mpsc::Sender<Bytes>>) -> Chunks {
    let passing = stream::try_unfold((chunks, queues), |(mut chunks, queues)| async move {
        let Some(chunk) = chunks.try_next().await? else { return Ok(None) };
        let mut open = Vec::new();
        for queue in queues {
            if queue.send_timeout(chunk.clone(), SPREAD_STALL_MAX).await.is_ok() {
                open.push(queue);
            }
        }
        Ok(Some((chunk, (chunks, open))))
    });
    passing.boxed()
}

fn part_of(session: &Session, offset: Option<u64>, digest: Option<Digest>) -> Upload {
    Upload { id: session.id.clone(), offset, digest, visibility: Visibility::Shared }
}

fn chunks_of(body: Body) -> Chunks {
    body.into_data_stream().map_err(io::Error::other).boxed()
}

fn length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn unknown(digest: &Digest) -> Error {
    Error::not_found("BLOB_UNKNOWN", format!("the cluster has no blob {digest}"))
}

fn blob_response(digest: &Digest, size: u64, body: Body) -> Result<Response, Error> {
    let size = size.to_string();
    let headers =
        [(DIGEST_HEADER, digest.as_str()), ("content-length", &size), ("content-type", "application/octet-stream")];
    respond(StatusCode::OK, &headers, body)
}

fn progress(status: StatusCode, location: &str, size: u64) -> Result<Response, Error> {
    respond(status, &[("location", location), ("range", &format!("0-{}", size.saturating_sub(1)))], Body::empty())
}

fn created(upload_path: &str, digest: &Digest) -> Result<Response, Error> {
    let blobs = upload_path.rsplit_once("/uploads").map_or(upload_path, |(blobs, _)| blobs);
    let headers = [("location", &*format!("{blobs}/{digest}")), (DIGEST_HEADER, digest.as_str())];
    respond(StatusCode::CREATED, &headers, Body::empty())
}
