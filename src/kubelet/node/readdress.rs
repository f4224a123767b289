//! Stops the sandboxes whose addresses the node has lost. Their pod workers then create new ones.

use std::path::Path;

use futures_util::future::join_all;
use k8s_cri::v1::{Container, PodSandbox, PodSandboxState};

use crate::cri::{Cri, CriResult};
use crate::pods::make::names;
use skiff_object::StringMap;

/// Nobody reaches these pods, so they should not linger.
const GRACE_SECONDS_MAX: i64 = 30;

/// Stops those of the sandboxes that run, their containers first.
pub async fn stop_sandboxes(runtime_socket: &Path, ids: &[String]) -> CriResult<()> {
    let cri = Cri::connect(runtime_socket.to_owned()).await?;
    let mut sandboxes = cri.sandboxes(&StringMap::new()).await?;
    sandboxes.retain(|sandbox| sandbox.state == PodSandboxState::SandboxReady as i32 && ids.contains(&sandbox.id));

    let containers = cri.containers(&StringMap::new()).await?;
    join_all(sandboxes.iter().map(|sandbox| stop(&cri, sandbox, &containers))).await.into_iter().collect()
}

async fn stop(cri: &Cri, sandbox: &PodSandbox, containers: &[Container]) -> CriResult<()> {
    let pod = sandbox.metadata.as_ref().map(|meta| format!("{}/{}", meta.namespace, meta.name));
    tracing::warn!(pod, "restarting a pod whose address is not in the node's pod CIDR");

    let own = containers.iter().filter(|container| container.pod_sandbox_id == sandbox.id);
    // The runtime kills what has failed to stop.
    join_all(own.map(|container| cri.stop_container(&container.id, grace_seconds(container)))).await;
    cri.stop_sandbox(&sandbox.id).await
}

fn grace_seconds(container: &Container) -> i64 {
    let of_pod = container.annotations.get(names::GRACE_PERIOD).and_then(|text| text.parse::<i64>().ok());
    of_pod.map_or(GRACE_SECONDS_MAX, |seconds| seconds.min(GRACE_SECONDS_MAX))
}
