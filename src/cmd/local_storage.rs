//! Local storage of a cluster: the provisioner reaches kubelets as the API server does.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::Method;

use skiff_apiserver::Api;
use skiff_apiserver::subresources::connect::ask_kubelet;
use skiff_client::volumes::local::LIST_PATH;
use skiff_controllers::local_path::Nodes;
use skiff_object::Status;
use skiff_object::local_volume::{Done, LocalVolume, PATH};

pub struct Kubelets(pub Arc<Api>);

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
