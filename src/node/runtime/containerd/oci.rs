//! The parts of OCI indexes and manifests that say which blobs belong to an image. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maximum size of an index, a manifest or a configuration.
pub const DOCUMENT_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Descriptor {
    pub media_type: String,
    pub digest: String,
    pub size: i64,
    #[serde(skip_serializing)]
    pub annotations: BTreeMap<String, String>,
    #[serde(skip_serializing)]
    pub platform: Option<Platform>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
}

/// An index, which has `manifests`, or a manifest.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Manifest {
    pub manifests: Vec<Descriptor>,
    pub config: Option<Descriptor>,
    pub layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
pub struct ImageConfig {
    #[serde(flatten)]
    pub platform: Platform,
    pub rootfs: RootFs,
}

#[derive(Deserialize)]
pub struct RootFs {
    pub diff_ids: Vec<String>,
}

impl Descriptor {
    /// Whether the blob is a [`Manifest`].
    pub fn has_children(&self) -> bool {
        self.media_type.contains(".manifest.") || self.media_type.contains(".index.")
    }

    pub(crate) fn is_native(&self) -> bool {
        self.platform.as_ref().is_none_or(Platform::is_native)
    }
}

impl Platform {
    pub(crate) fn is_native(&self) -> bool {
        self.architecture.is_empty() || (self.os == "linux" && self.architecture == skiff_base::platform::arch())
    }
}

impl Manifest {
    /// The blobs that this machine needs.
    pub fn children(&self) -> impl Iterator<Item = &Descriptor> {
        self.manifests.iter().filter(|one| one.is_native()).chain(&self.config).chain(&self.layers)
    }
}

impl From<&Descriptor> for containerd_client::types::Descriptor {
    fn from(blob: &Descriptor) -> Self {
        Self { media_type: blob.media_type.clone(), digest: blob.digest.clone(), size: blob.size, ..Self::default() }
    }
}
