//! Local storage of a cluster: the provisioner reaches kubelets as the API server does.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::Method;

use skiff_apiserver::Api;
use skiff_apiserver::subresources::connect::ask_kubelet;
use skiff_base::service::Scope;
use skiff_client::volumes::local::LIST_PATH;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_config::ServerConfig;
use skiff_config::components::LOCAL_STORAGE;
use skiff_controllers::local_path::{self, Nodes};
use skiff_object::Status;
use skiff_object::local_volume::{Done, LocalVolume, PATH};

/// What the provisioner needs that other controllers do not.
pub struct LocalStorage {
    nodes: Arc<dyn Nodes>,
    path: String,
}

impl LocalStorage {
    /// `None` if the component is disabled.
    pub fn of(config: &ServerConfig, api: &Arc<Api>) -> Option<Self> {
        let path = config.local_storage_path.display().to_string();
        config.components.has(&LOCAL_STORAGE).then(|| Self { nodes: Arc::new(Kubelets(api.clone())), path })
    }

    pub fn start(&self, scope: &Scope, cache: &Arc<Cache>, client: &Client, recorder: &EventRecorder) {
        local_path::start(scope, cache, client, recorder, self.nodes.clone(), &self.path);
    }
}

struct Kubelets(Arc<Api>);

impl Nodes for Kubelets {
    fn ask<'a>(&'a self, node: &'a str, volume: &'a LocalVolume) -> BoxFuture<'a, Result<Done, Status>> {
        Box::pin(async move {
            let body = serde_json::to_vec(volume).map_err(Status::internal)?;
            let answer = ask_kubelet(&self.0, node, Method::POST, PATH, body.into()).await?;
            serde_json::from_slice(&answer).map_err(Status::internal)
        })
    }

    fn list<'a>(&'a self, node: &'a str, dirs: &'a [String]) -> BoxFuture<'a, Result<Vec<String>, Status>> {
        Box::pin(async move {
            let body = serde_json::to_vec(dirs).map_err(Status::internal)?;
            let answer = ask_kubelet(&self.0, node, Method::POST, LIST_PATH, body.into()).await?;
            serde_json::from_slice(&answer).map_err(Status::internal)
        })
    }
}
