//! Pods that have a node and wait for their claims to be bound, or their devices to be ready.
//!
//! Such a pod is assumed on its node. Otherwise other pods could fill the only node on which its new volume is.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use super::cluster::Cluster;
use super::devices::readiness;
use super::info::PodRef;
use skiff_client::volumes::{Claim, Volume, matching};
use skiff_object::view::{PersistentVolume, PersistentVolumeClaim, ResourceClaim};
use skiff_object::{Key, View};

/// How a claim gets its volume.
pub enum Binding {
    Take(Claim, Volume),
    /// A provisioner makes one for the node.
    Provision(Claim),
    /// One of these is under way already.
    Wait(Claim),
    /// The pod is scheduled again for this claim, when its other claims are bound.
    Later(Claim),
}

/// A decision for a claim.
#[derive(Clone)]
pub enum Assumed {
    Volume(Volume),
    Node(String),
}

/// The decisions that the snapshot does not show yet.
#[derive(Default)]
pub struct AssumedVolumes {
    by_claim: HashMap<Key, Assumed>,
    taken: HashSet<Key>,
}

pub struct Placed {
    pub pod: PodRef,
    pub node: String,
    /// When its scheduling cycle began.
    pub started: Duration,
    /// When it gives up its place and is scheduled again.
    pub deadline: Duration,
    /// PersistentVolumeClaims and ResourceClaims.
    pub claims: Vec<Key>,
    /// The pod has further claims, which wait for these.
    pub has_later_claims: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Waiting,
    Bound,
    Failed(String),
}

#[derive(Default)]
pub struct WaitingPods {
    pods: HashMap<Key, Placed>,
    by_deadline: BTreeSet<(Duration, Key)>,
}

impl Binding {
    pub fn claim(&self) -> &Claim {
        match self {
            Self::Take(claim, _) | Self::Provision(claim) | Self::Wait(claim) | Self::Later(claim) => claim,
        }
    }

    pub(crate) fn takes(&self, volume: &Key) -> bool {
        matches!(self, Self::Take(_, taken) if taken.key() == volume)
    }
}

impl AssumedVolumes {
    pub(crate) fn assume(&mut self, bindings: &[Binding], node: &str) {
        for binding in bindings {
            let decision = match binding {
                Binding::Take(_, volume) => {
                    self.taken.insert(volume.key().clone());
                    Assumed::Volume(volume.clone())
                }
                Binding::Provision(_) => Assumed::Node(node.to_owned()),
                Binding::Wait(_) | Binding::Later(_) => continue,
            };
            self.by_claim.insert(binding.claim().key().clone(), decision);
        }
    }

    pub fn forget(&mut self, bindings: &[Binding]) {
        for binding in bindings.iter().filter(|binding| matches!(binding, Binding::Take(..) | Binding::Provision(_))) {
            if let Some(Assumed::Volume(volume)) = self.by_claim.remove(binding.claim().key()) {
                self.taken.remove(volume.key());
            }
        }
    }

    pub fn of(&self, claim: &Key) -> Option<&Assumed> {
        self.by_claim.get(claim)
    }

    pub(crate) fn is_taken(&self, volume: &Key) -> bool {
        self.taken.contains(volume)
    }
}

impl Placed {
    pub fn progress(&self, cluster: &Cluster, now: Duration) -> Progress {
        let each = self.claims.iter().map(|claim| self.progress_of(cluster, claim));
        let mut open: Vec<Progress> = each.filter(|progress| *progress != Progress::Bound).collect();
        if open.is_empty() {
            return Progress::Bound;
        }

        open.retain(|progress| *progress != Progress::Waiting);
        let is_late = now >= self.deadline;
        let timeout = is_late.then(|| Progress::Failed("timed out waiting for the claims to be bound".into()));
        open.pop().or(timeout).unwrap_or(Progress::Waiting)
    }

    fn progress_of(&self, cluster: &Cluster, key: &Key) -> Progress {
        let snap = &cluster.snap;
        let name = key.name();
        let Some(node) = cluster.node(&self.node).and_then(|info| info.node.as_ref()) else {
            return Progress::Failed(format!("node {:?} no longer exists", self.node));
        };
        if key.resource() == ResourceClaim::RESOURCE {
            return match snap.get::<ResourceClaim>(key).filter(|claim| claim.is_reserved_for(self.pod.uid())) {
                Some(claim) => readiness::of(&claim, cluster.now()),
                None => Progress::Failed(format!("ResourceClaim {name:?} is no longer reserved for the pod")),
            };
        }
        let Some(claim) = snap.get::<PersistentVolumeClaim>(key).filter(|claim| !claim.is_deleting()) else {
            return Progress::Failed(format!("PVC {name:?} was deleted"));
        };

        if claim.is_bound() {
            return match snap.find::<PersistentVolume>("", &claim.spec.volume_name) {
                Some(volume) if matching::is_reachable(&volume, node) => Progress::Bound,
                Some(volume) => {
                    Progress::Failed(format!("pv {:?} node affinity doesn't match node {:?}", volume.name(), self.node))
                }
                None => Progress::Waiting,
            };
        }

        // A provisioner removes the selected node to ask for another.
        let is_under_way = claim.selected_node() == Some(&self.node)
            || cluster.assumed_volumes.of(key).is_some()
            || matching::reserved_volume(snap, &claim).is_some();
        if is_under_way { Progress::Waiting } else { Progress::Failed(format!("provisioning failed for PVC {name:?}")) }
    }
}

impl WaitingPods {
    pub fn add(&mut self, placed: Placed) {
        let key = placed.pod.pod.key().clone();
        self.take(&key);
        self.by_deadline.insert((placed.deadline, key.clone()));
        self.pods.insert(key, placed);
    }

    pub fn take(&mut self, pod: &Key) -> Option<Placed> {
        let placed = self.pods.remove(pod)?;
        self.by_deadline.remove(&(placed.deadline, pod.clone()));
        Some(placed)
    }

    pub fn is_empty(&self) -> bool {
        self.pods.is_empty()
    }

    pub fn on_node(&self, node: &str) -> Vec<Key> {
        self.pods.iter().filter(|(_, placed)| placed.node == node).map(|(key, _)| key.clone()).collect()
    }

    /// The pod that has to give up first, and when.
    pub fn next_timeout(&self) -> Option<(Duration, &Key)> {
        self.by_deadline.first().map(|(deadline, pod)| (*deadline, pod))
    }
}
