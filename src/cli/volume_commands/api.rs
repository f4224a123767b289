//! The requests of `skiff volume`: to the API, and through it to kubelets.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

use skiff_admin as admin;
use skiff_base::clock::SystemClock;
use skiff_client::volumes::Claim;
use skiff_client::volumes::local::LIST_PATH;
use skiff_client::{Client, DeleteOptions};
use skiff_config::values::DnsName;
use skiff_config::volume::Named;
use skiff_object::kind::{NODE, PERSISTENT_VOLUME_CLAIM, POD};
use skiff_object::{Kind, ObjectRef, Options, Reason, Status, Timestamp, User};
use skiff_volume_api::mirror::{DirectoryState, INSPECT_PATH, INSPECTED_MAX, Inspect};

pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A kubelet measures directories for at most ten seconds.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);
const LISTED_DIRS_MAX: usize = 64;

pub struct Api {
    pub client: Client,
    kubeconfig: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Existence,
    Usage,
}

impl Api {
    pub async fn connect(kubeconfig: &Path) -> Result<Self> {
        let remote = admin::connect(kubeconfig).await?;
        let client = Client::new(Arc::new(remote), User::named(admin::USER, &[]), "skiff-volume");
        Ok(Self { client, kubeconfig: kubeconfig.to_owned() })
    }

    pub async fn list(&self, kind: &Kind, namespace: &str) -> Result<Vec<ObjectRef>, Status> {
        Ok(self.client.list(kind, namespace, Options::default()).await?.items)
    }

    /// `None` only if the object is gone: a server that has just started also answers 404 for all of a custom resource.
    pub async fn find(&self, kind: &Kind, named: &Named) -> Result<Option<ObjectRef>, Status> {
        match self.client.find(kind, &named.namespace, &named.name).await? {
            Some(object) => Ok(Some(object)),
            None => Ok(self.list(kind, &named.namespace).await?.into_iter().find(|it| it.key().name() == named.name)),
        }
    }

    pub async fn node(&self, name: &str) -> Result<Option<ObjectRef>, Status> {
        self.client.find(&NODE, "", name).await
    }

    pub(crate) async fn pods_on(&self, node: &str) -> Result<Vec<ObjectRef>, Status> {
        let options = Options { field_selector: format!("spec.nodeName={node}"), ..Options::default() };
        Ok(self.client.list(&POD, "", options).await?.items)
    }

    /// Deletes this very object, if it is still there.
    pub async fn delete(&self, kind: &Kind, object: &ObjectRef, grace_period_seconds: Option<i64>) -> Result<()> {
        let options = DeleteOptions { grace_period_seconds, ..DeleteOptions::of_uid(object.meta().uid()) };
        match self.client.delete(kind, object.key(), &options).await {
            Err(status) if !status.is(Reason::NotFound) && !status.is(Reason::Conflict) => {
                Err(status).with_context(|| format!("cannot delete {}", object.key()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn claim(&self, named: &Named) -> Result<Claim> {
        let object = self.client.get(&PERSISTENT_VOLUME_CLAIM, &named.namespace, &named.name).await?;
        Claim::new(&object).with_context(|| format!("cannot read the claim {named}"))
    }

    /// One state for each path. The node is asked even without paths.
    pub(crate) async fn inspect(&self, node: &str, paths: &[String], detail: Detail) -> Result<Vec<DirectoryState>> {
        let mut states = Vec::new();
        for paths in paths.chunks(INSPECTED_MAX).chain(paths.is_empty().then_some(paths)) {
            let request = Inspect { paths: paths.to_vec(), measure: detail == Detail::Usage };
            let answer: Vec<DirectoryState> = self.ask(node, INSPECT_PATH, &request).await?;
            ensure!(answer.len() == paths.len(), "its answer is incomplete");
            states.extend(answer);
        }
        Ok(states)
    }

    /// The directories in `dirs`.
    pub(crate) async fn list_directories(&self, node: &str, dirs: &[String]) -> Result<Vec<String>> {
        let mut found = Vec::new();
        for dirs in dirs.chunks(LISTED_DIRS_MAX) {
            let answer: Vec<String> = self.ask(node, LIST_PATH, &dirs).await?;
            found.extend(answer);
        }
        Ok(found)
    }

    pub async fn is_running(&self, node: &str) -> bool {
        self.ask::<Vec<String>>(node, LIST_PATH, &Vec::<String>::new()).await.is_ok()
    }

    pub async fn ask<T: DeserializeOwned>(&self, node: &str, path: &str, request: &impl Serialize) -> Result<T> {
        // The name may be from an annotation, and becomes a part of the URL.
        ensure!(node.parse::<DnsName>().is_ok(), "that is not the name of a node");
        let url = format!("/api/v1/nodes/{node}/proxy{path}");
        let asking = admin::exchange(&self.kubeconfig, Method::POST, &url, serde_json::to_vec(request)?.into());

        match tokio::time::timeout(NODE_TIMEOUT, asking).await.context("timed out")?? {
            Ok(body) => serde_json::from_slice(&body).context("unexpected response"),
            Err(status) => Err(status.into()),
        }
    }
}

pub fn now() -> Timestamp {
    Timestamp::from_nanos(SystemClock::shared().wall_nanos())
}
