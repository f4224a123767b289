//! Keeps the workers from acting while the machine shuts down. They still report what happens to their pods.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Pods;
use crate::pods::worker::{Handle, Signals};
use skiff_pod::spec::NodePod;

/// A pod that nothing will start.
pub struct Paused {
    pub pod: Arc<NodePod>,
    /// `None` if only the runtime knows the pod, as on a node that has started without a server.
    worker: Option<Arc<Signals>>,
}

impl Pods {
    /// Pauses the chosen pods, and all that appear from now on.
    pub async fn pause(&self, is_chosen: impl Fn(&NodePod) -> bool) -> Vec<Paused> {
        self.pauses_new.store(true, Relaxed);
        let mut unknown = self.in_runtime().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list pod sandboxes");
            Default::default()
        });

        let mut paused = Vec::new();
        for (uid, worker) in self.lock().iter() {
            unknown.remove(uid);
            let pod = worker.handle.updates.borrow().pod.clone();
            if is_chosen(&pod) {
                worker.handle.updates.send_modify(|update| update.is_paused = true);
                paused.push(Paused { pod, worker: Some(worker.handle.signals.clone()) });
            }
        }
        let unknown = unknown.into_values().filter(is_chosen);
        paused.extend(unknown.map(|pod| Paused { pod: Arc::new(pod), worker: None }));
        paused
    }

    /// Pauses these pods alone, until [`Self::resume_only`].
    pub(crate) fn pause_only(&self, uids: &BTreeSet<String>) -> Vec<Paused> {
        let workers = self.lock();
        let pause = |handle: &Handle| {
            handle.updates.send_modify(|update| update.is_paused = true);
            Paused { pod: handle.updates.borrow().pod.clone(), worker: Some(handle.signals.clone()) }
        };
        uids.iter().filter_map(|uid| workers.get(uid)).map(|worker| pause(&worker.handle)).collect()
    }

    /// They stay paused if the machine is shutting down.
    pub(crate) fn resume_only(&self, uids: &BTreeSet<String>) {
        let workers = self.lock();
        let is_paused = self.pauses_new.load(Relaxed);
        for worker in uids.iter().filter_map(|uid| workers.get(uid)) {
            worker.handle.updates.send_modify(|update| update.is_paused = is_paused);
        }
    }

    pub(crate) fn resume(&self) {
        let workers = self.lock();
        self.pauses_new.store(false, Relaxed);
        workers.values().for_each(|worker| worker.handle.updates.send_modify(|update| update.is_paused = false));
    }
}

impl Paused {
    /// Waits for a call of the runtime that is creating a sandbox or a container.
    pub(crate) async fn until_idle(&self) {
        if let Some(signals) = &self.worker {
            drop(signals.calls.lock().await);
        }
    }

    /// The worker has to set the volumes up again if the pod is resumed.
    pub(crate) fn forget_volumes(&self) {
        if let Some(signals) = &self.worker {
            signals.volumes_released.store(true, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_cri::v1::{Container, ContainerState, ContainerStatus, ContainerStatusResponse, ListContainersResponse};
    use k8s_cri::v1::{ListPodSandboxResponse, PodSandbox, RunPodSandboxRequest};
    use prost::Message;

    use super::*;
    use crate::testing::{DEADLINE, RuntimeAnswer, TestNode, object};
    use crate::usage::stats;
    use skiff_object::kind::POD;
    use skiff_object::tree::json;

    /// A node that the API gives the pod `web`.
    async fn node_with_pod(runtime: impl Fn(&str, &[u8]) -> RuntimeAnswer + Send + Sync + 'static) -> TestNode {
        let spec = json!({"nodeName": "n1", "containers": [{"name": "app", "image": "app"}]});
        TestNode::new(vec![object(&POD, "web", json!({"spec": spec}))], runtime).await
    }

    /// Pauses the node before it learns of its pods.
    async fn paused(node: &TestNode) -> Arc<Pods> {
        let pods = Pods::new(&node.scope, node.ctx.clone());
        pods.pause(|_| true).await;
        pods.apply(pods.without_worker()).await;
        pods
    }

    #[tokio::test]
    async fn a_pod_that_arrives_during_a_shutdown_starts_when_that_is_cancelled() {
        let (sender, mut sandboxes) = tokio::sync::mpsc::unbounded_channel();
        let node = node_with_pod(move |method, request| match method {
            "RunPodSandbox" => {
                sender
                    .send(RunPodSandboxRequest::decode(request).unwrap().config.unwrap().metadata.unwrap().name)
                    .unwrap();
                Err(tonic::Status::aborted("the test ends here"))
            }
            _ => Ok(Vec::new()),
        });
        let node = node.await;
        let pods = paused(&node).await;
        assert!(pods.lock()["web"].handle.updates.borrow().is_paused);

        pods.resume();
        assert!(!pods.pauses_new.load(Relaxed));
        assert_eq!(tokio::time::timeout(DEADLINE, sandboxes.recv()).await.unwrap().unwrap(), "web");
    }

    #[tokio::test]
    async fn a_paused_pod_has_statistics_and_its_disk_is_measured_on_request() {
        let state = ContainerState::ContainerRunning.into();
        let node = node_with_pod(move |method, _| {
            Ok(match method {
                "ListPodSandbox" => {
                    ListPodSandboxResponse { items: vec![PodSandbox { id: "s".into(), ..Default::default() }] }
                        .encode_to_vec()
                }
                "ListContainers" => {
                    let container =
                        Container { id: "c".into(), pod_sandbox_id: "s".into(), state, ..Default::default() };
                    ListContainersResponse { containers: vec![container] }.encode_to_vec()
                }
                "ContainerStatus" => {
                    let status = Some(ContainerStatus { id: "c".into(), state, ..Default::default() });
                    ContainerStatusResponse { status, ..Default::default() }.encode_to_vec()
                }
                _ => Vec::new(),
            })
        });
        let node = node.await;
        let pods = paused(&node).await;

        let has_disk_usage = async |disks: bool| loop {
            let storage = if disks { stats::Storage::All } else { stats::Storage::WritableLayers };
            if let Some(pod) = stats::take(&node.ctx, &pods, storage).await.unwrap().pods.pop() {
                break pod.local.is_some();
            }
        };
        for disks in [false, true] {
            assert_eq!(tokio::time::timeout(DEADLINE, has_disk_usage(disks)).await, Ok(disks));
        }
    }
}
