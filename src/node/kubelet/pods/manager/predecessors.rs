//! Keeps a pod from starting while a pod that it replaces still runs on this node.
//!
//! Controllers replace a pod when it has left the API. After a restore or a forced deletion, that is before it has stopped.
//! The runtime is asked, since a new process has no worker for such a pod.

use k8s_cri::v1::{ContainerState, PodSandboxState};

use super::Pods;
use super::sweep::pod_of;
use crate::pods::hidden;
use crate::pods::make::names;
use skiff_cri::client::CriError;
use skiff_object::StringMap;
use skiff_pod::spec::{NodePod, Volume};
use skiff_volumes::claims::claim_name;

const STATEFUL_SET_LABEL: &str = "statefulset.kubernetes.io/pod-name";

#[derive(Debug, thiserror::Error)]
pub(crate) enum PredecessorError {
    #[error("pod {0} has left the API but still runs, and may use the same name or volume")]
    Runs(String),
    #[error("cannot ask the container runtime for earlier pods: {0}")]
    Runtime(#[from] CriError),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    First,
    Repeated,
}

impl Pods {
    pub(crate) async fn check_predecessors(&self, pod: &NodePod) -> Result<(), PredecessorError> {
        // A static pod gets its worker when that of its predecessor has ended.
        if pod.is_static || !has_state(pod) {
            return Ok(());
        }
        self.static_pods_known().await;

        let namespace = StringMap::from([(names::POD_NAMESPACE.to_owned(), pod.namespace().to_owned())]);
        let mut sandboxes = self.ctx.cri.sandboxes(&namespace).await?;
        let mut containers = self.ctx.cri.containers(&namespace).await?;
        let hidden = hidden::running(&self.ctx, &namespace, &containers).await?;
        let has_run = sandboxes.iter().filter_map(|one| pod_of(&one.labels)).any(|owner| owner.uid() == pod.uid());
        let start = if has_run { Start::Repeated } else { Start::First };

        sandboxes.retain(|one| one.state() == PodSandboxState::SandboxReady);
        containers
            .retain(|one| matches!(one.state(), ContainerState::ContainerRunning | ContainerState::ContainerUnknown));
        let labels = sandboxes.iter().map(|one| &one.labels).chain(containers.iter().map(|one| &one.labels));
        let labels = labels.chain(hidden.iter().map(|one| &one.labels));

        let live = self.live_uids();
        let workers = self.lock();
        for other in labels.filter_map(pod_of).filter(|other| !live.contains(other.uid())) {
            let known = workers.get(other.uid()).map(|worker| &*worker.desired);
            if known.is_none() {
                self.sweep_due.notify_one();
            }
            if replaces(pod, known.unwrap_or(&other), start) {
                return Err(PredecessorError::Runs(other.display()));
            }
        }
        Ok(())
    }
}

/// Whether a second instance of the pod could do harm.
fn has_state(pod: &NodePod) -> bool {
    let ends_with_pod =
        |volume: &Volume| volume.shows_api_data() || volume.empty_dir.is_some() || volume.image.is_some();
    pod.metadata.labels.get(STATEFUL_SET_LABEL).is_some() || !pod.spec.volumes.iter().all(ends_with_pod)
}

/// `other` is a pod of the same namespace that the API does not have.
fn replaces(pod: &NodePod, other: &NodePod, start: Start) -> bool {
    // Of an orphan only the names are known, so it may have any claim. But it stays until a server answers, and a pod
    // that has already run here is not its successor.
    let may_have_any = other.spec.containers.is_empty() && start == Start::First;
    let shares_claim = claims(pod).any(|claim| may_have_any || claims(other).any(|theirs| theirs == claim));
    !other.is_static && (pod.name() == other.name() || shares_claim)
}

fn claims(pod: &NodePod) -> impl Iterator<Item = String> {
    pod.spec.volumes.iter().filter_map(move |volume| claim_name(pod, volume))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(name: &str, claim: &str) -> NodePod {
        let spec = json!({"containers": [{}], "volumes": [{"persistentVolumeClaim": {"claimName": claim}}]});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
    }

    #[test]
    fn a_pod_waits_for_those_that_may_have_its_name_or_its_claim() {
        let restored = pod("db-0", "data");
        let orphan = NodePod::default();
        let others = [pod("db-0", "other"), pod("web", "data"), orphan, pod("web", "other")];
        assert!(has_state(&restored));
        let waits = |start| others.each_ref().map(|other| replaces(&restored, other, start));
        assert_eq!(waits(Start::First), [true, true, true, false]);
        assert_eq!(waits(Start::Repeated), [true, true, false, false]);
    }
}
