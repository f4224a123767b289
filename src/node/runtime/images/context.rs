//! What pulls, imports and copies of images need from their node.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

use super::records::PullRecords;
use crate::containerd::store::ImageError;
use crate::registries::Registries;
use skiff_base::clock::ClockRef;
use skiff_client::{Cache, Client};
use skiff_cri::client::{Cri, dial};
use skiff_object::Timestamp;

pub struct Context {
    pub node_name: String,
    pub data_dir: PathBuf,
    pub sources: ImageSources,
    /// For connections to the kubelets of other nodes.
    pub to_kubelets: Arc<rustls::ClientConfig>,
    pub cri: Cri,
    pub runtime_socket: PathBuf,
    pub client: Client,
    pub cache: Arc<Cache>,
    pub clock: ClockRef,
    /// containerd's snapshotter; `None` if the runtime cannot mount image volumes.
    pub snapshotter: Option<String>,
    pub pull_records: PullRecords,
    /// Locked while image archives are imported.
    pub image_import: tokio::sync::Mutex<()>,
    pub cluster: super::cluster::State,
}

impl Context {
    /// Opens a connection for one blob, which would use up the flow-control window that CRI calls share.
    pub async fn bulk_channel(&self) -> Result<tonic::transport::Channel, ImageError> {
        Ok(dial(&self.runtime_socket).await.map_err(|error| tonic::Status::unavailable(error.to_string()))?)
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }
}

/// Where images come from, besides the registries in their names.
#[derive(Clone, Debug, Default)]
pub struct ImageSettings {
    pub registries: Registries,
    /// Imported images also get a name in this registry.
    pub default_registry: Option<String>,
    /// Share images with other nodes.
    pub has_peers: bool,
}

/// The [`ImageSettings`] of a node, which may change while it runs.
#[derive(Clone, Debug)]
pub struct ImageSources(pub watch::Receiver<Arc<ImageSettings>>);

impl ImageSources {
    pub fn now(&self) -> Arc<ImageSettings> {
        self.0.borrow().clone()
    }

    /// Whether images of `registry` are copied from and served to other nodes.
    pub fn shares(&self, registry: &str) -> bool {
        let settings = self.now();
        settings.has_peers && settings.registries.is_shared(registry)
    }
}

impl Default for ImageSources {
    fn default() -> Self {
        Self(watch::channel(Arc::default()).1)
    }
}
