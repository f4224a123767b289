//! Stops the containers of an earlier process on a node whose kubelet must not start. Erases nothing.
//!
//! Without the pods' objects there are no preStop hooks. Each container gets its stop signal and its grace period.

use std::path::PathBuf;

use futures_util::future::join_all;
use k8s_cri::v1::{Container, ContainerState, PodSandboxState};

use crate::cgroups::freezer;
use crate::pods::make::names;
use skiff_cri::client::{Cri, CriError, CriResult};
use skiff_cri::paths::Paths;
use skiff_object::StringMap;

/// This is the default of a pod's `terminationGracePeriodSeconds`.
const GRACE_SECONDS_DEFAULT: i64 = 30;

/// Stops the pods of the runtime at `socket`. Does nothing if no runtime listens there, as after a boot.
pub async fn stop(paths: &Paths, socket: PathBuf) -> CriResult<()> {
    // A frozen process handles no signal.
    freezer::recover(&paths.kubelet);
    let cri = match Cri::connect(socket).await {
        Err(CriError::Connect { .. }) => return Ok(()),
        connected => connected?,
    };
    let all = StringMap::default();

    let mut containers = cri.containers(&all).await?;
    containers.retain(|it| it.labels.contains_key(names::POD_UID) && it.state() != ContainerState::ContainerExited);
    let mut results = join_all(containers.iter().map(|it| cri.stop_container(&it.id, grace_seconds(it)))).await;

    let mut sandboxes = cri.sandboxes(&all).await?;
    sandboxes.retain(|it| it.labels.contains_key(names::POD_UID) && it.state() == PodSandboxState::SandboxReady);
    results.extend(join_all(sandboxes.iter().map(|it| cri.stop_sandbox(&it.id))).await);
    results.into_iter().collect()
}

fn grace_seconds(container: &Container) -> i64 {
    container.annotations.get(names::GRACE_PERIOD).and_then(|it| it.parse().ok()).unwrap_or(GRACE_SECONDS_DEFAULT)
}
