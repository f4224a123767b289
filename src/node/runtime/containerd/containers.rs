//! containerd's own records and tasks of containers. It has them also for the containers that CRI has failed to load.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::tasks_client::TasksClient;
use containerd_client::services::v1::{self as api, Container};
use containerd_client::types::v1::Status as TaskStatus;
use nix::sys::signal::Signal;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::store::in_namespace;
use skiff_object::{StringMap, Timestamp, Tree, TreePath};

/// The extension in which CRI keeps what it was asked to create.
const METADATA: &str = "io.cri-containerd.container.metadata";
const CALL_LIMIT: Duration = Duration::from_secs(60);
/// A task gets this long to end after SIGKILL.
const KILL_LIMIT: Duration = Duration::from_secs(30);

/// A container that CRI has created. Fields are empty if its metadata is damaged.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    pub id: String,
    pub labels: HashMap<String, String>,
    pub created_at: Timestamp,
    pub sandbox_id: String,
    pub attempt: u32,
    pub image: String,
    pub image_id: String,
    pub log_path: String,
    /// The sources of its mounts.
    pub host_paths: Vec<PathBuf>,
}

/// The containers that have all these labels, without sandboxes.
pub async fn list(channel: Channel, labels: &StringMap) -> Result<Vec<Record>, Status> {
    let mut filter = r#"labels."io.cri-containerd.kind"==container"#.to_owned();
    for (key, value) in labels.iter() {
        filter.push_str(&format!(",labels.{key:?}=={value:?}"));
    }

    let request = in_namespace(api::ListContainersRequest { filters: vec![filter] });
    in_time(async {
        let mut listed = ContainersClient::new(channel).list_stream(request).await?.into_inner();
        let mut records = Vec::new();
        while let Some(message) = listed.message().await? {
            records.extend(message.container.map(Record::of));
        }
        Ok(records)
    })
    .await
}

/// Only containerd's word that there is no task, or that it has stopped, counts as an end.
pub async fn may_run(channel: Channel, id: &str) -> bool {
    let request = in_namespace(api::GetRequest { container_id: id.into(), ..Default::default() });
    match in_time(TasksClient::new(channel).get(request)).await {
        Ok(answer) => answer.into_inner().process.is_none_or(|process| process.status != TaskStatus::Stopped as i32),
        Err(status) => status.code() != Code::NotFound,
    }
}

/// Ends the container's task through its shim, which also reaches into a sandbox of Kata or gVisor.
pub async fn stop(channel: Channel, id: &str, grace: Duration) -> Result<(), Status> {
    let mut tasks = TasksClient::new(channel);
    for (signal, limit) in [(Signal::SIGTERM, grace), (Signal::SIGKILL, KILL_LIMIT)] {
        let all = signal == Signal::SIGKILL;
        let kill = api::KillRequest { container_id: id.into(), signal: signal as u32, all, ..Default::default() };
        // A task that has ended answers as one that is gone.
        if unless_gone(in_time(tasks.kill(in_namespace(kill))).await)?.is_none() {
            break;
        }
        let wait = in_namespace(api::WaitRequest { container_id: id.into(), ..Default::default() });
        if matches!(tokio::time::timeout(limit, tasks.wait(wait)).await, Ok(Ok(_))) {
            break;
        }
    }

    // This fails for a task that still runs. Without it, the task would keep its shim and its root file system.
    let delete = in_namespace(api::DeleteTaskRequest { container_id: id.into() });
    unless_gone(in_time(tasks.delete(delete)).await).map(drop)
}

/// Removes a container that has ended. containerd then collects its writable layer.
pub async fn remove(channel: Channel, id: &str) -> Result<(), Status> {
    stop(channel.clone(), id, Duration::ZERO).await?;
    let request = in_namespace(api::DeleteContainerRequest { id: id.into() });
    unless_gone(in_time(ContainersClient::new(channel).delete(request)).await).map(drop)
}

impl Record {
    fn of(container: Container) -> Self {
        let metadata = container.extensions.get(METADATA).and_then(|it| serde_json::from_slice(&it.value).ok());
        let metadata: Tree = metadata.unwrap_or_default();
        let attempt = metadata.int("Metadata.Config.metadata.attempt").and_then(|number| number.try_into().ok());
        let mounts = metadata.items("Metadata.Config.mounts");
        Self {
            id: container.id,
            labels: container.labels,
            created_at: Timestamp::from_secs(container.created_at.map_or(0, |time| time.seconds)),
            sandbox_id: metadata.text("Metadata.SandboxID").to_owned(),
            // Go leaves out a zero.
            attempt: attempt.unwrap_or(0),
            image: container.image,
            image_id: metadata.text("Metadata.ImageRef").to_owned(),
            log_path: metadata.text("Metadata.LogPath").to_owned(),
            host_paths: mounts.iter().map(|mount| mount.text("host_path").into()).collect(),
        }
    }
}

fn unless_gone<T>(result: Result<T, Status>) -> Result<Option<T>, Status> {
    match result {
        Err(status) if status.code() == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

pub(super) async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(CALL_LIMIT, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")))
}
