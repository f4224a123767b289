//! Reads from the server that runs on this machine, which may be of an earlier release.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use skiff_admin as admin;
use skiff_client::{Client, ObjectView};
use skiff_config::ServerConfig;
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_object::{Kind, ObjectRef, Options, Reason, User};
use skiff_status::Process;

const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// Returns `None` before the first start.
pub fn kubeconfig_of(config: &ServerConfig) -> Option<PathBuf> {
    // The running server may have flags that this command was not given.
    let running = Process::read(&config.data_dir).ok().flatten().filter(Process::is_running);
    let kubeconfig = running.and_then(|process| process.kubeconfig).unwrap_or_else(|| config.kubeconfig.clone());
    Some(kubeconfig).filter(|path| path.exists())
}

/// Fails if the server does not answer all requests of `read` in time.
pub async fn ask<T>(kubeconfig: &Path, read: impl AsyncFnOnce(&Client) -> Result<T>) -> Result<T> {
    let reading = async {
        let backend = Arc::new(admin::connect(kubeconfig).await?);
        read(&Client::new(backend, User::named(admin::USER, &[]), "skiff-check")).await
    };
    tokio::time::timeout(ANSWER_LIMIT, reading).await?
}

/// A kind that the server does not have has no objects.
pub async fn list(client: &Client, kinds: Vec<&Kind>, namespace: &str) -> Result<Vec<ObjectRef>> {
    let mut objects = Vec::new();
    for kind in kinds {
        match client.list(kind, namespace, Options::default()).await {
            Ok(list) => objects.extend(list.items),
            // For a group that it lacks, a server answers in plain text, which has no reason.
            Err(status) if status.code() == Reason::NotFound.code() => (),
            Err(status) => return Err(status.into()),
        }
    }
    Ok(objects)
}

pub async fn nodes(client: &Client) -> Result<Vec<ObjectView<Node>>> {
    Ok(list(client, vec![&NODE], "").await?.iter().filter_map(ObjectView::new).collect())
}
