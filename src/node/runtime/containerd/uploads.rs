//! Blobs that arrive in parts, and the named leases that keep blobs without an image.

use std::collections::HashMap;
use std::time::Duration;

use containerd_client::services::v1::{self as api, leases_client::LeasesClient};
use futures_util::{Stream, TryStreamExt, stream};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::store::{EXPIRY_LABEL, ImageError, Store, in_namespace, unless};
use bytes::Bytes;
use skiff_object::Timestamp;

/// Smaller chunks are joined, since each message costs containerd several system calls.
const MESSAGE_BYTES_MIN: usize = 256 << 10;

pub struct Lease {
    pub id: String,
    pub labels: HashMap<String, String>,
}

pub struct BlobInfo {
    pub size: u64,
    pub labels: HashMap<String, String>,
}

/// An incomplete blob, which only one writer can have open. Its bytes stay for as long as the store's lease.
pub struct Writer {
    upload: String,
    requests: mpsc::Sender<api::WriteContentRequest>,
    answers: Streaming<api::WriteContentResponse>,
    size: i64,
}

impl Store {
    /// Creates the lease `id` unless it exists. Without a `lifetime` from a given time, it stays until it is ended.
    pub(crate) async fn with_lease(
        channel: Channel,
        id: &str,
        mut labels: HashMap<String, String>,
        lifetime: Option<(Timestamp, Duration)>,
    ) -> Result<Self, ImageError> {
        labels.extend(lifetime.map(|(now, lifetime)| (EXPIRY_LABEL.to_owned(), (now + lifetime).to_string())));
        let request = in_namespace(api::CreateRequest { id: id.into(), labels });
        unless(Code::AlreadyExists, LeasesClient::new(channel.clone()).create(request).await)?;
        Ok(Self::of_lease(channel, id))
    }

    /// The leases whose IDs begin with `prefix`.
    pub(crate) async fn leases(&self, prefix: &str) -> Result<Vec<Lease>, ImageError> {
        let listed = LeasesClient::new(self.channel.clone()).list(in_namespace(api::ListRequest::default())).await?;
        let own = listed.into_inner().leases.into_iter().filter(|lease| lease.id.starts_with(prefix));
        Ok(own.map(|lease| Lease { id: lease.id, labels: lease.labels }).collect())
    }

    /// Returns `None` if the blob does not exist.
    pub(crate) async fn info(&self, digest: &str) -> Result<Option<BlobInfo>, ImageError> {
        let answer = self.content().info(self.request(api::InfoRequest { digest: digest.into() })).await;
        let info = unless(Code::NotFound, answer)?.and_then(|answer| answer.into_inner().info);
        Ok(info.map(|info| BlobInfo { size: info.size.unsigned_abs(), labels: info.labels }))
    }

    /// Begins or continues the upload that is named after the store's lease.
    pub(crate) async fn writer(&self) -> Result<Writer, ImageError> {
        let (requests, mut queue) = mpsc::channel(1);
        // If sending fails, the answers say why.
        let _ = requests.send(message(&self.lease, api::WriteAction::Stat, 0)).await;
        let queue = stream::poll_fn(move |cx| queue.poll_recv(cx));
        let mut answers = self.content().write(self.request(queue)).await?.into_inner();
        let size = next_status(&mut answers).await?.offset;
        Ok(Writer { upload: self.lease.clone(), requests, answers, size })
    }
}

impl Writer {
    pub fn size(&self) -> u64 {
        self.size.unsigned_abs()
    }

    /// Returns the digest of all bytes so far, which containerd has computed.
    pub async fn append<E: From<ImageError>>(
        &mut self,
        mut chunks: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<String, E> {
        let Self { upload, requests, answers, size } = self;
        let sending = async {
            let mut data = Vec::new();
            loop {
                let chunk = chunks.try_next().await?;
                data.extend_from_slice(chunk.as_deref().unwrap_or_default());
                if data.len() >= MESSAGE_BYTES_MIN || (chunk.is_none() && !data.is_empty()) {
                    let empty = message(upload, api::WriteAction::Write, *size);
                    *size += data.len() as i64;
                    let _ = requests.send(api::WriteContentRequest { data: std::mem::take(&mut data), ..empty }).await;
                }
                if chunk.is_none() {
                    let _ = requests.send(message(upload, api::WriteAction::Stat, 0)).await;
                    return Ok::<_, E>(());
                }
            }
        };

        // Waiting for the answer to each message would leave the disk idle half of the time.
        let ((), status) = tokio::try_join!(sending, async { next_status(answers).await.map_err(E::from) })?;
        Ok(status.digest)
    }

    /// Makes a blob of the bytes.
    pub async fn commit(self) -> Result<(), ImageError> {
        let _ = self.requests.send(message(&self.upload, api::WriteAction::Commit, self.size)).await;
        self.close().await
    }

    /// Returns when another writer can continue the upload.
    pub async fn close(self) -> Result<(), ImageError> {
        let Self { requests, mut answers, .. } = self;
        drop(requests);
        while unless(Code::AlreadyExists, answers.message().await)?.flatten().is_some() {}
        Ok(())
    }
}

fn message(upload: &str, action: api::WriteAction, offset: i64) -> api::WriteContentRequest {
    api::WriteContentRequest { action: action.into(), r#ref: upload.into(), offset, ..Default::default() }
}

/// Skips the answers to writes.
async fn next_status(
    answers: &mut Streaming<api::WriteContentResponse>,
) -> Result<api::WriteContentResponse, ImageError> {
    while let Some(answer) = answers.message().await? {
        if answer.action() == api::WriteAction::Stat {
            return Ok(answer);
        }
    }
    Err(Status::aborted("the upload was ended").into())
}
