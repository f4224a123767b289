//! The policy gate for programs that know a starting pod by its UID and addresses alone, as earlier releases did.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use skiff_base::service::Scope;
use skiff_network::policy::gate;

/// A pod whose addresses are known before it is connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartingPod {
    pub uid: String,
    pub ips: Vec<IpAddr>,
}

/// A waiting pod and the channel that releases it.
pub type Waiting = (StartingPod, oneshot::Sender<()>);

/// Listens at `path` and forwards requests until the scope stops.
pub fn start(scope: &Scope, path: PathBuf) -> mpsc::Receiver<Waiting> {
    let (requests, waiting) = mpsc::channel(1);
    scope.supervise_with("network policy gate adapter", (gate::start(scope, path), requests), |(from, to)| {
        Box::pin(async move {
            while let Some((pod, done)) = from.recv().await {
                // Without a receiver this drops `done`, which refuses the pod.
                let _ = to.send((StartingPod { uid: pod.uid, ips: pod.ips }, done)).await;
            }
        })
    });
    waiting
}

/// Blocks until the policies of `pod` are in the kernel. Works with the gate of every release.
pub fn wait(path: &Path, pod: &StartingPod) -> Result<(), String> {
    let StartingPod { uid, ips } = pod.clone();
    gate::wait(path, &gate::StartingPod { uid, ips, namespace: String::new(), wants_ack: false })
}
