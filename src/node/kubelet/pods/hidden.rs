//! Ends the containers of a pod that run although the runtime does not list them.
//!
//! A containerd that starts on a full disk hides its containers from CRI (containerd issue 7247). Their replacements
//! would find their ports taken, or write to their volumes beside them.

use super::make::names;
use super::seen::Seen;
use crate::cgroups::tree::kill_all_in;
use crate::context::Context;
use skiff_cri::client::CriError;
use skiff_pod::spec::NodePod;

#[derive(Debug, thiserror::Error)]
pub(super) enum HiddenError {
    #[error("the runtime has lost track of a running container of this pod, which is being killed")]
    StillRuns,
    #[error("the runtime has found the running container again")]
    Found,
    #[error("cannot list the pod's containers: {}", .0.message())]
    List(#[from] CriError),
}

/// Succeeds only if the container `name` may start. A killed process may take long to end, so the caller has to ask again.
pub(super) async fn make_way(ctx: &Context, pod: &NodePod, name: &str, seen: &Seen) -> Result<(), HiddenError> {
    let Some(cgroups) = &ctx.cgroups else { return Ok(()) };
    let mut hidden = cgroups.running_containers(pod.uid());
    hidden.retain(|id, _| seen.instance(id).is_none() && seen.sandboxes.iter().all(|sandbox| sandbox.id != *id));
    if hidden.is_empty() {
        return Ok(());
    }

    // `seen` lacks what has started since. The runtime lists a container before that has a cgroup.
    let labels = names::of_pod(pod.uid());
    for listed in ctx.cri.containers(&labels).await? {
        if hidden.remove(&listed.id).is_some() && listed.metadata.is_some_and(|metadata| metadata.name == name) {
            return Err(HiddenError::Found);
        }
    }

    for (id, dir) in &hidden {
        tracing::warn!(pod = %pod.display(), id, "killing a container that the runtime has lost; check for a full disk");
        kill_all_in(dir);
    }
    if hidden.is_empty() { Ok(()) } else { Err(HiddenError::StillRuns) }
}
