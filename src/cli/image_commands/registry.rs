//! The requests of the OCI distribution protocol, with the credentials of a kubeconfig.

use std::io;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http::{Request, StatusCode, header, request};
use http_body::Frame;
use http_body_util::StreamBody;

use skiff_client::remote::{RemoteBackend, read};
use skiff_images::report::{LIST_PATH, Placement};
use skiff_runtime::images::cluster::api::Digest;
use skiff_runtime::images::reference::Reference;

/// An archive tells its names last. The cluster keeps blobs in no repository, so any name does for them.
const REPOSITORY: &str = "/v2/skiff/import";

pub type Chunks = BoxStream<'static, io::Result<Bytes>>;

pub struct Registry(RemoteBackend);

impl Registry {
    /// Fails at once if the user may not use the registry, since the answers to HEAD requests could not say why.
    pub async fn connect(kubeconfig: &Path) -> Result<Self> {
        let registry = Self(skiff_admin::connect(kubeconfig).await?);
        let (status, body) = registry.exchange(Request::get("/v2/"), Bytes::new()).await?;
        match status {
            StatusCode::OK => Ok(registry),
            StatusCode::NOT_FOUND => bail!("the server takes no images: upgrade it"),
            _ => Err(refusal(status, &body)),
        }
    }

    pub async fn has_blob(&self, digest: &Digest) -> Result<bool> {
        // After a failure, the upload tells the reason.
        Ok(self.exchange(Request::head(format!("{REPOSITORY}/blobs/{digest}")), Bytes::new()).await?.0.is_success())
    }

    pub async fn put_blob(&self, digest: &Digest, size: u64, chunks: Chunks) -> Result<()> {
        let request = Request::post(format!("{REPOSITORY}/blobs/uploads/?digest={digest}"));
        accepted(self.stream(request, size, chunks).await?).map(drop)
    }

    /// Sends a manifest that an index names.
    pub async fn put_manifest(&self, digest: &Digest, media_type: &str, manifest: Bytes) -> Result<()> {
        let request = Request::put(format!("{REPOSITORY}/manifests/{digest}")).header(header::CONTENT_TYPE, media_type);
        accepted(self.exchange(request, manifest).await?).map(drop)
    }

    /// Returns when the nodes have the image.
    pub async fn put_tag(&self, name: &Reference, media_type: &str, manifest: Bytes) -> Result<Placement> {
        let request = Request::put(tag_path(name)?).header(header::CONTENT_TYPE, media_type);
        Ok(serde_json::from_slice(&accepted(self.exchange(request, manifest).await?)?)?)
    }

    pub async fn list(&self) -> Result<Vec<Placement>> {
        Ok(serde_json::from_slice(&accepted(self.exchange(Request::get(LIST_PATH), Bytes::new()).await?)?)?)
    }

    pub async fn remove(&self, name: &Reference, is_forced: bool) -> Result<()> {
        let request = Request::delete(format!("{}?force={is_forced}", tag_path(name)?));
        accepted(self.exchange(request, Bytes::new()).await?).map(drop)
    }

    async fn exchange(&self, request: request::Builder, body: Bytes) -> Result<(StatusCode, Bytes)> {
        let response = self.0.send(skiff_admin::USER, request.body(body.into())?).await?;
        Ok((response.status(), read(response.into_body()).await?))
    }

    async fn stream(&self, request: request::Builder, size: u64, chunks: Chunks) -> Result<(StatusCode, Bytes)> {
        let body: skiff_client::remote::StreamBody = Box::pin(StreamBody::new(chunks.map_ok(Frame::data)));
        let request = request.header(header::CONTENT_LENGTH, size).body(body)?;
        let response = self.0.stream(skiff_admin::USER, request).await.map_err(|failure| failure.status)?;
        Ok((response.status(), read(response.into_body()).await?))
    }
}

pub fn chunks_of(bytes: Bytes) -> Chunks {
    stream::iter([Ok(bytes)]).boxed()
}

fn tag_path(name: &Reference) -> Result<String> {
    let tag = name
        .version
        .strip_prefix(':')
        .with_context(|| format!("{name} has no tag, which an image of the cluster needs"))?;
    Ok(format!("/v2/{}/{}/manifests/{tag}", name.registry, name.repository))
}

fn accepted((status, body): (StatusCode, Bytes)) -> Result<Bytes> {
    if status.is_success() { Ok(body) } else { Err(refusal(status, &body)) }
}

/// A server of an earlier release, or a proxy, answers in another form.
fn refusal(status: StatusCode, body: &[u8]) -> anyhow::Error {
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    match json["errors"][0]["message"].as_str() {
        Some(message) => anyhow!("{message}"),
        None => anyhow!(skiff_object::Status::from_wire(status.as_u16(), body).message),
    }
}
