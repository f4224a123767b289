//! containerd's blobs and image records. Blobs are streamed, never held in memory.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use containerd_client::services::v1::{
    self as api, content_client::ContentClient, images_client::ImagesClient, leases_client::LeasesClient,
};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::oci::{DOCUMENT_BYTES_MAX, Descriptor};
use skiff_base::hex::hex;
use skiff_cri::NAMESPACE;
use skiff_object::Timestamp;

/// After this time containerd removes what a killed process left.
const LEASE_TTL: Duration = Duration::from_secs(24 * 3600);

pub(super) const EXPIRY_LABEL: &str = "containerd.io/gc.expire";

pub type Chunks<'a> = BoxStream<'a, Result<Bytes, ImageError>>;

/// Why an image could not be read or stored.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("containerd: {}", .0.message())]
    Runtime(#[from] Status),
    /// The archive or the other node is at fault.
    #[error("{0}")]
    Source(String),
}

impl ImageError {
    pub fn of(cause: impl ToString) -> Self {
        Self::Source(cause.to_string())
    }
}

pub struct Store {
    pub(super) channel: Channel,
    /// Protects new blobs and snapshots until an image refers to them.
    pub(super) lease: String,
    /// Numbers the uploads.
    writes: AtomicU32,
}

impl Store {
    /// For reading, and for naming images that exist.
    pub fn new(channel: Channel) -> Self {
        Self { channel, lease: String::new(), writes: AtomicU32::new(0) }
    }

    /// For a lease that exists already.
    pub(crate) fn of_lease(channel: Channel, id: &str) -> Self {
        Self { lease: id.into(), ..Self::new(channel) }
    }

    /// For writing. [`Store::release`] must follow.
    pub(crate) async fn leased(channel: Channel, now: Timestamp) -> Result<Self, ImageError> {
        let labels = [(EXPIRY_LABEL.to_owned(), (now + LEASE_TTL).to_string())].into();
        let request = in_namespace(api::CreateRequest { id: String::new(), labels });
        let lease = LeasesClient::new(channel.clone()).create(request).await?.into_inner().lease;
        Ok(Self { lease: lease.unwrap_or_default().id, ..Self::new(channel) })
    }

    /// Lets containerd remove everything that no image refers to. If this fails, the lease expires.
    pub async fn release(self) {
        self.end_lease(false).await;
    }

    /// As [`Self::release`], and returns when containerd has collected all of its garbage.
    pub(crate) async fn release_and_collect(self) {
        self.end_lease(true).await;
    }

    async fn end_lease(self, sync: bool) {
        let request = in_namespace(api::DeleteRequest { id: self.lease, sync });
        let _ = LeasesClient::new(self.channel).delete(request).await;
    }

    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = in_namespace(message);
        if let Some(lease) = self.lease.parse().ok().filter(|_| !self.lease.is_empty()) {
            request.metadata_mut().insert("containerd-lease", lease);
        }
        request
    }

    /// The bytes that have arrived of each blob that is incomplete.
    pub async fn downloads(&self) -> Result<std::collections::BTreeMap<String, i64>, tonic::Status> {
        let listed = self.content().list_statuses(in_namespace(api::ListStatusesRequest::default())).await?;
        Ok(listed.into_inner().statuses.into_iter().map(|status| (status.r#ref, status.offset)).collect())
    }

    pub(super) fn content(&self) -> ContentClient<Channel> {
        ContentClient::new(self.channel.clone())
    }

    fn images(&self) -> ImagesClient<Channel> {
        ImagesClient::new(self.channel.clone())
    }

    /// Stores a blob and returns its digest and size.
    pub async fn write(&self, mut chunks: Chunks<'_>) -> Result<Descriptor, ImageError> {
        let upload = format!("{}-{}", self.lease, self.writes.fetch_add(1, Relaxed));
        let message = |action: api::WriteAction, offset| api::WriteContentRequest {
            action: action.into(),
            r#ref: upload.clone(),
            offset,
            ..Default::default()
        };
        let (requests, mut queue) = mpsc::channel(1);
        // If sending fails, the answers say why.
        let _ = requests.send(message(api::WriteAction::Stat, 0)).await;
        let queue = stream::poll_fn(move |cx| queue.poll_recv(cx));
        let mut answers = self.content().write(self.request(queue)).await?.into_inner();
        answers.message().await?;
        let (mut hash, mut size) = (Sha256::new(), 0);
        while let Some(chunk) = chunks.try_next().await? {
            hash.update(&chunk);
            let request = api::WriteContentRequest { data: chunk.into(), ..message(api::WriteAction::Write, size) };
            size += request.data.len() as i64;
            let _ = requests.send(request).await;
            answers.message().await?;
        }
        let digest = format!("sha256:{}", hex(&hash.finalize()));
        let _ = requests.send(message(api::WriteAction::Commit, size)).await;
        drop(requests);
        unless(Code::AlreadyExists, answers.message().await)?;
        if !self.retain(&digest).await? {
            return Err(Status::data_loss(format!("{digest} was not stored")).into());
        }
        Ok(Descriptor { digest, size, ..Descriptor::default() })
    }

    /// Adds a blob to the lease, and returns whether it exists.
    pub async fn retain(&self, digest: &str) -> Result<bool, ImageError> {
        let resource = Some(api::Resource { id: digest.into(), r#type: "content".into() });
        let request = self.request(api::AddResourceRequest { id: self.lease.clone(), resource });
        LeasesClient::new(self.channel.clone()).add_resource(request).await?;
        self.has(digest).await
    }

    pub async fn has(&self, digest: &str) -> Result<bool, ImageError> {
        Ok(self.info(digest).await?.is_some())
    }

    pub async fn read(&self, digest: &str) -> Result<Chunks<'static>, ImageError> {
        let request = self.request(api::ReadContentRequest { digest: digest.into(), ..Default::default() });
        Ok(self.content().read(request).await?.into_inner().map(|answer| Ok(answer?.data.into())).boxed())
    }

    pub(crate) async fn read_json<T: DeserializeOwned>(&self, blob: &Descriptor) -> Result<T, ImageError> {
        parse(self.read(&blob.digest).await?).await
    }

    /// Adds labels to a blob.
    pub(crate) async fn label(&self, digest: &str, labels: HashMap<String, String>) -> Result<(), ImageError> {
        let mut request = api::UpdateRequest::default();
        request.update_mask.get_or_insert_default().paths = labels.keys().map(|key| format!("labels.{key}")).collect();
        request.info = Some(api::Info { digest: digest.into(), labels, ..Default::default() });
        self.content().update(self.request(request)).await?;
        Ok(())
    }

    /// The index or manifest of the image with this full name.
    pub async fn target(&self, name: &str) -> Result<Option<Descriptor>, ImageError> {
        let found = self.images().get(self.request(api::GetImageRequest { name: name.into() })).await;
        let target = unless(Code::NotFound, found)?.and_then(|answer| answer.into_inner().image?.target);
        Ok(target.map(|it| Descriptor {
            media_type: it.media_type,
            digest: it.digest,
            size: it.size,
            ..Default::default()
        }))
    }

    pub(crate) async fn tag(&self, name: &str, target: &Descriptor) -> Result<(), ImageError> {
        // Without the label for managed images, CRI adds it and also names the image by its ID.
        let image = Some(api::Image { name: name.into(), target: Some(target.into()), ..Default::default() });
        let request = self.request(api::CreateImageRequest { image: image.clone(), ..Default::default() });
        if unless(Code::AlreadyExists, self.images().create(request).await)?.is_none() {
            self.images().update(self.request(api::UpdateImageRequest { image, ..Default::default() })).await?;
        }
        Ok(())
    }

    pub(crate) async fn untag(&self, name: &str) -> Result<(), ImageError> {
        let request = self.request(api::DeleteImageRequest { name: name.into(), ..Default::default() });
        unless(Code::NotFound, self.images().delete(request).await).map(drop)
    }
}

/// A request in CRI's namespace.
pub(super) fn in_namespace<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("containerd-namespace", tonic::metadata::MetadataValue::from_static(NAMESPACE));
    request
}

/// Parses a JSON document of at most [`DOCUMENT_BYTES_MAX`].
pub async fn parse<T: DeserializeOwned>(mut chunks: Chunks<'_>) -> Result<T, ImageError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.try_next().await? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > DOCUMENT_BYTES_MAX {
            return Err(ImageError::of(format!("a manifest is larger than {} MiB", DOCUMENT_BYTES_MAX >> 20)));
        }
    }
    serde_json::from_slice(&bytes).map_err(|error| ImageError::of(format!("invalid manifest: {error}")))
}

/// Turns the failure with the code `expected` into `None`.
pub(super) fn unless<T>(expected: Code, result: Result<T, Status>) -> Result<Option<T>, ImageError> {
    match result {
        Err(status) if status.code() == expected => Ok(None),
        other => Ok(Some(other?)),
    }
}
