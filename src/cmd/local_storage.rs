//! Local storage of a cluster: the provisioner and backups reach kubelets as the API server does.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;

use skiff_apiserver::Api;
use skiff_apiserver::subresources::connect::ask_kubelet;
use skiff_client::volumes::Claim;
use skiff_client::volumes::local::LIST_PATH;
use skiff_controllers::local_path::Nodes;
use skiff_object::local_volume::{Done, LocalVolume, PATH};
use skiff_object::{ObjectRef, Status};
use skiff_volume_api::jobs::JobState;
use skiff_volume_api::mirror;
use skiff_volume_backup::{Context, source};

pub struct Kubelets(pub Arc<Api>);

pub struct LocalNodes(pub Arc<Context>);

impl skiff_volume_backup::Kubelets for Kubelets {
    fn ask<'a>(&'a self, node: &'a str, path: &'a str, body: Bytes) -> BoxFuture<'a, Result<Bytes, Status>> {
        Box::pin(ask_kubelet(&self.0, node, Method::POST, path, body))
    }

    fn provide_images<'a>(
        &'a self,
        pods: &'a [ObjectRef],
        source: &'a str,
        target: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move { skiff_images::Nodes::new(self.0.clone(), None).provide_for(pods, source, target).await })
    }
}

impl Nodes for LocalNodes {
    fn ask<'a>(&'a self, node: &'a str, volume: &'a LocalVolume) -> BoxFuture<'a, Result<Done, Status>> {
        Box::pin(async move {
            let body = serde_json::to_vec(volume).map_err(Status::internal)?;
            let answer = self.0.kubelets.ask(node, PATH, body.into()).await?;
            serde_json::from_slice(&answer).map_err(Status::internal)
        })
    }

    fn list<'a>(&'a self, node: &'a str, dirs: &'a [String]) -> BoxFuture<'a, Result<Vec<String>, Status>> {
        Box::pin(async move {
            let body = serde_json::to_vec(dirs).map_err(Status::internal)?;
            let answer = self.0.kubelets.ask(node, LIST_PATH, body.into()).await?;
            serde_json::from_slice(&answer).map_err(Status::internal)
        })
    }

    fn ask_mirror<'a>(&'a self, node: &'a str, request: &'a mirror::Request) -> BoxFuture<'a, Result<Vec<u8>, Status>> {
        Box::pin(async move {
            let answer = self.0.kubelets.ask(node, mirror::PATH, mirror::encode(request, &[]).into()).await?;
            Ok(answer.to_vec())
        })
    }

    fn restore<'a>(
        &'a self,
        node: &'a str,
        claim: &'a Claim,
        volume: &'a LocalVolume,
    ) -> BoxFuture<'a, Result<JobState, Status>> {
        Box::pin(source::fill_claim(&self.0, node, claim, &volume.path, volume.bytes))
    }

    fn cancel_restore<'a>(&'a self, node: &'a str, claim: &'a Claim) -> BoxFuture<'a, Result<JobState, Status>> {
        Box::pin(source::cancel_filling(&self.0, node, claim))
    }
}
