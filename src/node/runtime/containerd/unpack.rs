//! Makes an image of stored blobs: links them for containerd's garbage collector, and unpacks the layers.

use containerd_client::services::v1::snapshots::{self, snapshots_client::SnapshotsClient};
use containerd_client::services::v1::{ApplyRequest, diff_client::DiffClient};
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

use super::oci::{Descriptor, ImageConfig, Manifest};
use super::store::{ImageError, Store, unless};
use crate::images::cluster::api::BLOBS_MAX;
use skiff_base::hex::hex;
use skiff_base::service::Scope;
use skiff_cri::client::Cri;

/// Writes unpacked layers to the disk. containerd syncs only its record of them, so a power cut would leave an image
/// that is present but has empty files.
pub async fn sync_layers(cri: &Cri) -> Result<(), ImageError> {
    let found = cri.image_filesystems().await.map_err(|error| Status::unavailable(error.message()))?;
    for dir in found.image_filesystems.into_iter().filter_map(|usage| usage.fs_id) {
        // An external runtime may have a mount namespace of its own.
        let Ok(opened) = std::fs::File::open(&dir.mountpoint) else { continue };
        let synced = Scope::blocking(move || rustix::fs::syncfs(opened)).await;
        synced.map_err(|error| Status::data_loss(format!("cannot sync {}: {error}", dir.mountpoint)))?;
    }
    Ok(())
}

impl Store {
    /// `target` and the stored blobs below it that this machine needs.
    pub async fn blobs(&self, target: &Descriptor) -> Result<Vec<Descriptor>, ImageError> {
        let (mut blobs, mut pending) = (Vec::new(), vec![target.clone()]);
        while let Some(blob) = pending.pop() {
            if blobs.len() + pending.len() > BLOBS_MAX {
                return Err(ImageError::of(format!("the image has more than {BLOBS_MAX} blobs")));
            }
            if !self.has(&blob.digest).await? {
                continue;
            }
            if blob.has_children() {
                pending.extend(self.read_json::<Manifest>(&blob).await?.children().cloned());
            }
            blobs.push(blob);
        }
        Ok(blobs)
    }

    /// Prepares `target` for containers. Returns `false` if it has nothing for this machine's platform.
    pub async fn unpack(&self, cri: &Cri, target: &Descriptor, snapshotter: &str) -> Result<bool, ImageError> {
        let mut is_usable = false;
        for blob in self.blobs(target).await?.into_iter().filter(Descriptor::has_children) {
            let manifest: Manifest = self.read_json(&blob).await?;
            let links = manifest.children().enumerate();
            let links = links.map(|(n, child)| (format!("containerd.io/gc.ref.content.{n}"), child.digest.clone()));
            let links = links.collect();
            self.label(&blob.digest, links).await?;
            let Some(config) = &manifest.config else { continue };
            for child in manifest.layers.iter().chain([config]) {
                if !self.has(&child.digest).await? {
                    return Err(ImageError::of(format!("the blob {} is missing or corrupted", child.digest)));
                }
            }
            let ImageConfig { platform, rootfs } = self.read_json(config).await?;
            if !platform.is_native() {
                continue;
            }
            if manifest.layers.len() != rootfs.diff_ids.len() {
                return Err(ImageError::of("manifest and configuration have different numbers of layers"));
            }
            let mut chain = String::new();
            for (layer, diff_id) in manifest.layers.iter().zip(&rootfs.diff_ids) {
                chain = self.apply(cri, snapshotter, chain, layer, diff_id).await?;
            }
            self.label(&config.digest, [(format!("containerd.io/gc.ref.snapshot.{snapshotter}"), chain)].into())
                .await?;
            is_usable = true;
        }
        Ok(is_usable)
    }

    /// Unpacks a layer onto the snapshot `parent`, and returns the name of the result, its chain ID.
    async fn apply(
        &self,
        cri: &Cri,
        snapshotter: &str,
        parent: String,
        layer: &Descriptor,
        diff_id: &str,
    ) -> Result<String, ImageError> {
        let name = match parent.as_str() {
            "" => diff_id.to_owned(),
            _ => format!("sha256:{}", hex(&Sha256::digest(format!("{parent} {diff_id}")))),
        };
        let mut client = SnapshotsClient::new(self.channel.clone());
        let stat = snapshots::StatSnapshotRequest { snapshotter: snapshotter.into(), key: name.clone() };
        if unless(Code::NotFound, client.stat(self.request(stat)).await)?.is_some() {
            return Ok(name);
        }
        let key = format!("extract-{} {name}", self.lease);
        let prepare = snapshots::PrepareSnapshotRequest {
            snapshotter: snapshotter.into(),
            key: key.clone(),
            parent,
            ..Default::default()
        };
        let mounts = client.prepare(self.request(prepare)).await?.into_inner().mounts;
        let apply = ApplyRequest { diff: Some(layer.into()), mounts, ..Default::default() };
        let applied = DiffClient::new(self.channel.clone()).apply(self.request(apply)).await?.into_inner().applied;
        if applied.is_none_or(|applied| applied.digest != diff_id) {
            return Err(ImageError::of(format!("the layer {diff_id} is corrupted")));
        }
        sync_layers(cri).await?;
        let commit = snapshots::CommitSnapshotRequest {
            snapshotter: snapshotter.into(),
            name: name.clone(),
            key,
            ..Default::default()
        };
        unless(Code::AlreadyExists, client.commit(self.request(commit)).await)?;
        Ok(name)
    }
}
