//! Finds the blobs and architectures of a pushed image, and checks that the cluster has all these blobs.

use std::collections::BTreeSet;

use axum::body::Body;
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::Registry;
use super::error::Error;
use super::route;
use skiff_apiserver::answer::read_body_up_to;
use skiff_runtime::containerd::oci::{DOCUMENT_BYTES_MAX, Descriptor, Manifest, Platform};
use skiff_runtime::images::cluster::api::{BLOBS_MAX, Blob, Digest, Image};

impl Registry {
    /// `root` is the index or manifest, which is not stored yet.
    ///
    /// An index may name manifests that were not pushed, since `docker save` writes only the platforms that it has.
    pub(super) async fn describe(&self, name: &str, media_type: &str, root: &Bytes) -> Result<Image, Error> {
        let digest = Digest::of(root);
        let mut blobs = vec![Blob { digest: digest.clone(), size: root.len() as u64 }];
        let mut architectures = BTreeSet::new();
        let mut pending: Vec<Manifest> = vec![parse(root)?];

        while let Some(Manifest { manifests, config, layers }) = pending.pop() {
            let children: Vec<&Descriptor> = manifests.iter().chain(&config).chain(&layers).collect();
            if blobs.len() + children.len() > BLOBS_MAX {
                return Err(invalid(format!("the image has more than {BLOBS_MAX} blobs")));
            }
            let digests = children.iter().map(|it| route::digest(&it.digest)).collect::<Result<Vec<_>, _>>()?;
            let holders = self.nodes.locate(&digests).await;

            for (at, (child, digest)) in children.into_iter().zip(digests).enumerate() {
                let is_manifest = at < manifests.len();
                let Some(holder) = holders.get(&digest) else {
                    if is_manifest {
                        continue;
                    }
                    return Err(Error::invalid(
                        "MANIFEST_BLOB_UNKNOWN",
                        format!("the blob {digest} is missing or damaged"),
                    ));
                };
                if holder.size.cast_signed() != child.size {
                    return Err(invalid(format!("the blob {digest} has {} bytes, not {}", holder.size, child.size)));
                }
                if blobs.iter().any(|known| known.digest == digest) {
                    continue;
                }

                if is_manifest {
                    pending.push(parse(&self.read_document(&holder.node, &digest).await?)?);
                } else if at == manifests.len() && config.is_some() {
                    let platform: Platform = parse(&self.read_document(&holder.node, &digest).await?)?;
                    architectures.extend((platform.os == "linux").then_some(platform.architecture));
                }
                blobs.push(Blob { digest, size: holder.size });
            }
        }

        let architectures = Vec::from_iter(architectures);
        Ok(Image { name: name.into(), digest, media_type: media_type.into(), architectures, blobs })
    }

    pub(super) async fn read_document(&self, node: &str, digest: &Digest) -> Result<Bytes, Error> {
        let body = Body::from_stream(self.nodes.download(node, digest).await?);
        let document = read_body_up_to(body, DOCUMENT_BYTES_MAX).await?;
        if Digest::of(&document) != *digest {
            return Err(invalid(format!("node {node} has a damaged copy of {digest}")));
        }
        Ok(document)
    }
}

pub fn parse<T: DeserializeOwned>(document: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(document).map_err(|error| invalid(format!("invalid manifest or configuration: {error}")))
}

fn invalid(message: String) -> Error {
    Error::invalid("MANIFEST_INVALID", message)
}
