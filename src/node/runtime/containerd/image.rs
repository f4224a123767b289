//! The pause image: an OCI image with one static program.

use futures_util::{StreamExt, stream};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::oci::Descriptor;
use super::pause::{self, Arch};
use super::store::{ImageError, Store};
use super::view;
use skiff_base::hex::hex;
use skiff_cri::client::Cri;
use skiff_object::Timestamp;

/// Name of the pause image. Increase the tag when its content changes.
pub const PAUSE_IMAGE: &str = "skiff.local/pause:1";

pub(crate) const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";
pub(crate) const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
pub(crate) const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// Content and its digest.
#[derive(Clone, Debug)]
struct Blob {
    digest: String,
    bytes: Vec<u8>,
}

impl Blob {
    fn of(bytes: Vec<u8>) -> Self {
        Self { digest: format!("sha256:{}", hex(&Sha256::digest(&bytes))), bytes }
    }
}

#[derive(Clone, Debug)]
struct Image {
    layer: Blob,
    config: Blob,
    manifest: Blob,
}

/// Stores and unpacks the pause image, unless containerd has it.
pub async fn import(cri: &Cri, now: Timestamp) -> Result<(), ImageError> {
    let Some(arch) = Arch::current() else { return Ok(()) };
    let Image { layer, config, manifest } = pause(arch).map_err(ImageError::of)?;
    if Store::new(cri.channel()).target(PAUSE_IMAGE).await?.is_some_and(|known| known.digest == manifest.digest) {
        return Ok(());
    }
    let snapshotter = view::snapshotter(cri).await.ok_or_else(|| ImageError::of("containerd names no snapshotter"))?;
    let store = Store::leased(cri.channel(), now).await?;
    let write = |blob: Blob| store.write(stream::iter([Ok(blob.bytes.into())]).boxed());
    let importing = async {
        write(layer).await?;
        write(config).await?;
        let target = Descriptor { media_type: MANIFEST_TYPE.into(), ..write(manifest).await? };
        store.unpack(cri, &target, &snapshotter).await?;
        store.tag(PAUSE_IMAGE, &target).await
    };
    let imported = importing.await;
    store.release().await;
    imported
}

/// Builds the pause image reproducibly.
fn pause(arch: Arch) -> std::io::Result<Image> {
    let layer = Blob::of(tar_of("pause", &pause::elf(arch))?);
    let config = Blob::of(serde_json::to_vec(&json!({
        "architecture": arch.name(),
        "os": "linux",
        "created": "1970-01-01T00:00:00Z",
        "config": { "Entrypoint": ["/pause"], "WorkingDir": "/", "User": "65535:65535" },
        "rootfs": { "type": "layers", "diff_ids": [layer.digest] },
    }))?);
    let manifest = Blob::of(serde_json::to_vec(&json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": { "mediaType": CONFIG_TYPE, "digest": config.digest, "size": config.bytes.len() },
        "layers": [{ "mediaType": LAYER_TYPE, "digest": layer.digest, "size": layer.bytes.len() }],
    }))?);
    Ok(Image { layer, config, manifest })
}

fn tar_of(name: &str, program: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut header = tar::Header::new_ustar();
    header.set_size(program.len() as u64);
    header.set_mode(0o755);
    header.set_mtime(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, name, program)?;
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manifest_names_its_blobs_and_is_the_same_each_time() {
        let image = pause(Arch::Amd64).unwrap();
        let manifest: serde_json::Value = serde_json::from_slice(&image.manifest.bytes).unwrap();
        assert_eq!(manifest["layers"][0]["digest"], image.layer.digest.as_str());
        assert_eq!(manifest["config"]["size"], image.config.bytes.len());
        assert_eq!(pause(Arch::Amd64).unwrap().manifest.digest, image.manifest.digest);
    }
}
