//! The tables of filter and score plugins.

use std::borrow::Cow;
use std::rc::Rc;

use super::cluster::Cluster;
use super::config::Profile;
use super::info::{NodeInfo, PodRef};
use super::plugins::{affinity, basic, devices, images, resources, spread, volumes};

/// State that plugins compute once per pod, before evaluating nodes.
pub struct CycleState<'a> {
    pub pod: &'a PodRef,
    pub cluster: &'a Cluster,
    pub profile: &'a Profile,
    pub spread: spread::Required,
    pub affinity: affinity::Required,
    pub volumes: volumes::PodClaims,
    pub devices: Option<Rc<devices::PodDevices>>,
    /// The profile's filters that can reject this pod.
    filters: Vec<&'static Filter>,
}

/// Why a pod is unschedulable regardless of the nodes.
#[derive(Debug)]
pub struct Rejection {
    pub plugin: &'static str,
    pub message: String,
}

/// Why a node is infeasible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterFailure {
    pub plugin: &'static str,
    /// Messages, which are aggregated over all nodes.
    pub reasons: Vec<Cow<'static, str>>,
    /// Whether preemption might help.
    pub resolvable: bool,
}

#[derive(Debug)]
pub struct Filter {
    pub name: &'static str,
    /// `false` if every node would pass.
    pub applies: fn(&CycleState) -> bool,
    pub fits: fn(&CycleState, &NodeInfo) -> Result<(), Refusal>,
    /// The events that requeue a pod that this filter rejected.
    pub helped_by: &'static [ClusterEvent],
}

/// A filter's rejection: messages to aggregate over all nodes, and whether preemption might help.
pub struct Refusal {
    pub reasons: Vec<Cow<'static, str>>,
    pub resolvable: bool,
}

impl Refusal {
    /// A rejection that preemption cannot resolve.
    pub(crate) fn unresolvable(reason: &'static str) -> Self {
        Self { reasons: vec![reason.into()], resolvable: false }
    }

    /// A rejection that preemption might resolve.
    pub(crate) fn resolvable(reason: &'static str) -> Self {
        Self { reasons: vec![reason.into()], resolvable: true }
    }
}

#[derive(Debug)]
pub struct Score {
    pub name: &'static str,
    /// Unless the profile has another.
    pub weight: i64,
    /// Scores the feasible nodes from 0 to [`SCORE_MAX`]. `None` skips the plugin.
    pub rate: fn(&CycleState, &[&NodeInfo]) -> Option<Vec<i64>>,
}

pub const SCORE_MAX: i64 = 100;
pub const NODE_AFFINITY: &str = "NodeAffinity";
pub const VOLUME_BINDING: &str = "VolumeBinding";
const SPREAD: &str = "PodTopologySpread";
const POD_AFFINITY: &str = "InterPodAffinity";

/// Changes that may make a pod schedulable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    NodeAppeared,
    NodeGone,
    NodeLabels,
    NodeTaints,
    NodeAllocatable,
    /// Only extenders read them.
    NodeAnnotations,
    PodPlaced,
    /// A pod has freed its place, or its nomination.
    PodGone,
    /// A pod on a node has other labels, or has begun to terminate.
    PodLabels,
    PodShrunk,
    Namespaces,
    /// The selector of a Service, which default spread constraints use.
    Services,
    Volumes,
    /// A ResourceClaim, ResourceSlice, DeviceClass or DeviceTaintRule has changed.
    Devices,
}

use ClusterEvent::{
    Devices, Namespaces, NodeAllocatable, NodeAppeared, NodeGone, NodeLabels, NodeTaints, PodGone, PodLabels,
    PodPlaced, PodShrunk, Services, Volumes,
};

/// In the default order of execution. The first rejection is reported.
pub static FILTERS: &[Filter] = &[
    Filter {
        name: "NodeUnschedulable",
        applies: |_| true,
        fits: basic::is_schedulable,
        helped_by: &[NodeAppeared, NodeTaints],
    },
    Filter {
        name: "NodeName",
        applies: |it| it.pod.pod.is_scheduled(),
        fits: basic::is_named,
        helped_by: &[NodeAppeared],
    },
    Filter {
        name: "TaintToleration",
        applies: |_| true,
        fits: basic::is_tolerated,
        helped_by: &[NodeAppeared, NodeTaints],
    },
    Filter {
        name: NODE_AFFINITY,
        applies: basic::selects_nodes,
        fits: basic::is_selected,
        helped_by: &[NodeAppeared, NodeLabels],
    },
    Filter {
        name: "NodePorts",
        applies: |it| !it.pod.ports.is_empty(),
        fits: basic::has_ports,
        helped_by: &[NodeAppeared, PodGone],
    },
    Filter {
        name: "NodeResourcesFit",
        applies: |_| true,
        fits: resources::fits,
        helped_by: &[NodeAppeared, NodeAllocatable, PodGone, PodShrunk, Devices],
    },
    Filter {
        name: "VolumeRestrictions",
        applies: |it| has_claims(it) || !it.pod.iscsi.is_empty(),
        fits: volumes::is_only_user,
        helped_by: &[NodeAppeared, Volumes, PodGone],
    },
    Filter {
        name: "NodeVolumeLimits",
        applies: has_claims,
        fits: volumes::is_within_limits,
        helped_by: &[NodeAppeared, Volumes, PodGone],
    },
    Filter {
        name: VOLUME_BINDING,
        applies: has_claims,
        fits: volumes::reaches,
        helped_by: &[NodeAppeared, NodeLabels, Volumes, PodGone],
    },
    Filter {
        name: "VolumeZone",
        applies: has_claims,
        fits: volumes::is_in_zones,
        helped_by: &[NodeAppeared, NodeLabels, Volumes],
    },
    Filter {
        name: SPREAD,
        applies: |it| !it.spread.is_empty(),
        fits: spread::keeps_balance,
        helped_by: &[NodeAppeared, NodeGone, NodeLabels, NodeTaints, PodPlaced, PodGone, PodLabels, Services],
    },
    Filter {
        name: POD_AFFINITY,
        applies: affinity::applies,
        fits: affinity::is_welcome,
        helped_by: &[NodeAppeared, NodeGone, NodeLabels, PodPlaced, PodGone, PodLabels, Namespaces],
    },
    Filter {
        name: devices::NAME,
        applies: |it| it.devices.is_some(),
        fits: devices::has_devices,
        helped_by: &[NodeAppeared, NodeLabels, NodeAllocatable, Devices],
    },
];

fn has_claims(attempt: &CycleState) -> bool {
    !attempt.pod.claims.is_empty()
}

pub static SCORES: &[Score] = &[
    Score { name: "TaintToleration", weight: 3, rate: basic::fewest_untolerated_taints },
    Score { name: NODE_AFFINITY, weight: 2, rate: basic::most_preferred },
    Score { name: "NodeResourcesFit", weight: 1, rate: resources::best_allocated },
    Score { name: "NodeResourcesBalancedAllocation", weight: 1, rate: resources::best_balanced },
    Score { name: SPREAD, weight: 2, rate: spread::most_spread },
    Score { name: POD_AFFINITY, weight: 2, rate: affinity::best_affinity },
    Score { name: devices::NAME, weight: 2, rate: devices::most_preferred },
    Score { name: "ImageLocality", weight: 1, rate: images::most_present },
];

impl<'a> CycleState<'a> {
    pub fn new(pod: &'a PodRef, cluster: &'a Cluster, profile: &'a Profile) -> Result<Self, Rejection> {
        let volumes = match volumes::PodClaims::of(pod, cluster) {
            Ok(claims) => claims,
            Err(message) if profile.has_filter(VOLUME_BINDING) => {
                return Err(Rejection { plugin: VOLUME_BINDING, message });
            }
            Err(_) => volumes::PodClaims::default(),
        };
        let by_devices = |error: devices::ClaimError| Rejection { plugin: devices::NAME, message: error.to_string() };
        let devices = match profile.has_filter(devices::NAME) {
            true => devices::PodDevices::of(pod, cluster).map_err(by_devices)?,
            false => None,
        };
        let spread = match profile.has_filter(SPREAD) {
            true => spread::Required::of(pod, cluster, profile),
            false => spread::Required::default(),
        };
        let affinity = match profile.has_filter(POD_AFFINITY) {
            true => affinity::Required::of(pod, cluster),
            false => affinity::Required::default(),
        };

        let mut state = Self { pod, cluster, profile, spread, affinity, volumes, devices, filters: Vec::new() };
        state.filters = profile.filters.iter().copied().filter(|filter| (filter.applies)(&state)).collect();
        Ok(state)
    }

    /// Runs all filters on a node.
    pub fn check(&self, node: &NodeInfo) -> Result<(), FilterFailure> {
        for filter in &self.filters {
            if let Err(refusal) = (filter.fits)(self, node) {
                let Refusal { reasons, resolvable } = refusal;
                return Err(FilterFailure { plugin: filter.name, reasons, resolvable });
            }
        }
        Ok(())
    }
}

/// Scales scores so that the highest becomes [`SCORE_MAX`], optionally reversed.
pub fn normalize(mut scores: Vec<i64>, reverse: bool) -> Vec<i64> {
    let max = scores.iter().copied().max().unwrap_or(0);
    for score in &mut scores {
        let scaled = if max == 0 { 0 } else { SCORE_MAX * *score / max };
        *score = if reverse { SCORE_MAX - scaled } else { scaled };
    }
    scores
}
