//! Remembers on disk that a container which must not run twice was started.
//!
//! The runtime can lose a container, and the API may never have heard of its start.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::hidden::{self, LOST_CODE};
use super::make;
use super::seen::Instance;
use skiff_base::fs::{self, FileError};
use skiff_base::service::Scope;
use skiff_cri::paths::Paths;
use skiff_object::Timestamp;
use skiff_pod::spec::{Container, NodePod};

/// This folder of the pod's directory has a file for each recorded container, with its last run.
const DIR: &str = "started";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Run {
    pub id: String,
    pub attempt: u32,
    pub sandbox_id: String,
    pub created_at: Timestamp,
}

/// Must succeed before the container is started. Writes nothing for a container that would be restarted after its loss.
pub(super) async fn record(paths: &Paths, pod: &NodePod, container: &Container, run: Run) -> Result<(), FileError> {
    if !runs_once(pod, container) {
        return Ok(());
    }
    let dir = paths.pod(pod.uid()).join(DIR);
    let file = file(paths, pod, container);
    let text = serde_json::json!(run).to_string();
    Scope::blocking(move || fs::private_dir(&dir).and_then(|()| fs::write_atomic(&file, text.as_bytes(), 0o600))).await
}

/// The recorded runs, in an unknown state.
pub(super) fn read(paths: &Paths, pod: &NodePod) -> Vec<Instance> {
    let instance = |(container, run): (&Container, Run)| {
        let logs = paths.pod_log_dir(pod.namespace(), pod.name(), pod.uid());
        Instance {
            image: container.image.clone(),
            log_path: logs.join(make::container::log_path(&container.name, run.attempt)).display().to_string(),
            ..hidden::unknown(run.id, container.name.clone(), run.attempt, run.sandbox_id, run.created_at)
        }
    };
    runs(paths, pod).map(instance).collect()
}

/// Drops the record of a container that the kubelet removes itself.
pub(super) fn forget(paths: &Paths, pod: &NodePod, id: &str) {
    for (container, _) in runs(paths, pod).filter(|(_, run)| run.id == id) {
        // The next look finds a record that has stayed, and its removal is tried again.
        let _ = std::fs::remove_file(file(paths, pod, container));
    }
}

fn runs<'a>(paths: &'a Paths, pod: &'a NodePod) -> impl Iterator<Item = (&'a Container, Run)> {
    let all = pod.all_containers().map(|(_, container)| container);
    // Without the file, the container has not started. The file is written whole or not at all.
    all.filter(|container| runs_once(pod, container)).filter_map(|container| {
        Some((container, serde_json::from_slice(&std::fs::read(file(paths, pod, container)).ok()?).ok()?))
    })
}

fn runs_once(pod: &NodePod, container: &Container) -> bool {
    !container.restarts(pod.restart_policy(), LOST_CODE)
}

fn file(paths: &Paths, pod: &NodePod, container: &Container) -> PathBuf {
    paths.pod(pod.uid()).join(DIR).join(&container.name)
}
