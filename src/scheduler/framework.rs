//! The tables of filter and score plugins.

use std::borrow::Cow;
use std::rc::Rc;

use super::cluster::Cluster;
use super::info::{NodeInfo, PodRef};
use super::plugins::{affinity, basic, devices, images, resources, spread, volumes};

/// State that plugins compute once per pod, before evaluating nodes.
pub struct CycleState<'a> {
    pub pod: &'a PodRef,
    pub cluster: &'a Cluster,
    pub spread: spread::Required,
    pub affinity: affinity::Required,
    pub volumes: volumes::PodClaims,
    pub devices: Option<Rc<devices::PodDevices>>,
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

pub struct Filter {
    pub name: &'static str,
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
    pub fn unresolvable(reason: &'static str) -> Self {
        Self { reasons: vec![reason.into()], resolvable: false }
    }

    /// A rejection that preemption might resolve.
    pub fn resolvable(reason: &'static str) -> Self {
        Self { reasons: vec![reason.into()], resolvable: true }
    }
}

pub struct Score {
    pub name: &'static str,
    pub weight: i64,
    /// Scores the feasible nodes from 0 to [`SCORE_MAX`]. `None` skips the plugin.
    pub rate: fn(&CycleState, &[&NodeInfo]) -> Option<Vec<i64>>,
}

pub const SCORE_MAX: i64 = 100;

/// Changes that may make a pod schedulable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    NodeAppeared,
    NodeLabels,
    NodeTaints,
    NodeAllocatable,
    PodPlaced,
    PodGone,
    Volumes,
    /// A ResourceClaim, ResourceSlice, DeviceClass or DeviceTaintRule has changed.
    Devices,
}

use ClusterEvent::{Devices, NodeAllocatable, NodeAppeared, NodeLabels, NodeTaints, PodGone, PodPlaced, Volumes};

/// In execution order. The first rejection is reported.
pub static FILTERS: &[Filter] = &[
    Filter { name: "NodeUnschedulable", fits: basic::is_schedulable, helped_by: &[NodeAppeared, NodeTaints] },
    Filter { name: "NodeName", fits: basic::is_named, helped_by: &[NodeAppeared] },
    Filter { name: "TaintToleration", fits: basic::is_tolerated, helped_by: &[NodeAppeared, NodeTaints] },
    Filter { name: "NodeAffinity", fits: basic::is_selected, helped_by: &[NodeAppeared, NodeLabels] },
    Filter { name: "NodePorts", fits: basic::has_ports, helped_by: &[NodeAppeared, PodGone] },
    Filter {
        name: "NodeResourcesFit",
        fits: resources::fits,
        helped_by: &[NodeAppeared, NodeAllocatable, PodGone, Devices],
    },
    Filter { name: "VolumeRestrictions", fits: volumes::is_only_user, helped_by: &[NodeAppeared, Volumes, PodGone] },
    Filter { name: "NodeVolumeLimits", fits: volumes::is_within_limits, helped_by: &[NodeAppeared, Volumes, PodGone] },
    Filter { name: "VolumeBinding", fits: volumes::reaches, helped_by: &[NodeAppeared, NodeLabels, Volumes, PodGone] },
    Filter { name: "VolumeZone", fits: volumes::is_in_zones, helped_by: &[NodeAppeared, NodeLabels, Volumes] },
    Filter {
        name: "PodTopologySpread",
        fits: spread::keeps_balance,
        helped_by: &[NodeAppeared, NodeLabels, PodPlaced, PodGone],
    },
    Filter {
        name: "InterPodAffinity",
        fits: affinity::is_welcome,
        helped_by: &[NodeAppeared, NodeLabels, PodPlaced, PodGone],
    },
    Filter {
        name: devices::NAME,
        fits: devices::has_devices,
        helped_by: &[NodeAppeared, NodeLabels, NodeAllocatable, Devices],
    },
];

pub static SCORES: &[Score] = &[
    Score { name: "TaintToleration", weight: 3, rate: basic::fewest_untolerated_taints },
    Score { name: "NodeAffinity", weight: 2, rate: basic::most_preferred },
    Score { name: "NodeResourcesFit", weight: 1, rate: resources::least_allocated },
    Score { name: "NodeResourcesBalancedAllocation", weight: 1, rate: resources::best_balanced },
    Score { name: "PodTopologySpread", weight: 2, rate: spread::most_spread },
    Score { name: "InterPodAffinity", weight: 2, rate: affinity::best_affinity },
    Score { name: devices::NAME, weight: 2, rate: devices::most_preferred },
    Score { name: "ImageLocality", weight: 1, rate: images::most_present },
];

impl<'a> CycleState<'a> {
    pub fn new(pod: &'a PodRef, cluster: &'a Cluster) -> Result<Self, Rejection> {
        let by_volumes = |message| Rejection { plugin: "VolumeBinding", message };
        let by_devices = |error: devices::ClaimError| Rejection { plugin: devices::NAME, message: error.to_string() };
        Ok(Self {
            pod,
            cluster,
            spread: spread::Required::of(pod, cluster),
            affinity: affinity::Required::of(pod, cluster),
            volumes: volumes::PodClaims::of(pod, cluster).map_err(by_volumes)?,
            devices: devices::PodDevices::of(pod, cluster).map_err(by_devices)?,
        })
    }

    /// Runs all filters on a node.
    pub fn check(&self, node: &NodeInfo) -> Result<(), FilterFailure> {
        for filter in FILTERS {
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
        *score = match max {
            0 => {
                if reverse {
                    SCORE_MAX
                } else {
                    0
                }
            }
            max if reverse => SCORE_MAX - SCORE_MAX * *score / max,
            max => SCORE_MAX * *score / max,
        };
    }
    scores
}
