//! Why a Service's address from a pool does not work, concluded from what the nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::shared::conditions::Conditions;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::view::servicelb::{
    self, ADDRESS_IN_USE, ADDRESS_NOT_HELD, EXCLUDE_LABEL, NODES_POOL, OBSTACLES_ANNOTATION, Obstacle, Obstacles,
    POOL_ANNOTATION, POOL_MISSING, PROBLEM_CONDITION,
};
use skiff_object::view::{Node, Service};

#[derive(PartialEq, Eq)]
pub struct Problem {
    pub reason: String,
    pub message: String,
}

impl Problem {
    pub(crate) fn pool_missing(kept: &[IpAddr]) -> Self {
        let message = format!(
            "The Service keeps {}, although --servicelb-pool lacks it. For the addresses of the \
             nodes, set the annotation {POOL_ANNOTATION}={NODES_POOL}",
            servicelb::message(kept)
        );
        Self { reason: POOL_MISSING.into(), message }
    }

    pub(crate) fn in_conditions(conditions: &Conditions) -> Option<Self> {
        conditions.get(PROBLEM_CONDITION).map(|it| Self { reason: it.reason.clone(), message: it.message.clone() })
    }
}

/// What the Ready nodes report. The reports of other nodes are as old as their silence.
pub struct NodeReports {
    nodes: Vec<Report>,
    /// The hardware address of the other machine.
    in_use: BTreeMap<IpAddr, String>,
}

struct Report {
    node: ObjectView<Node>,
    obstacles: Obstacles,
}

impl NodeReports {
    pub fn of(snap: &Snapshot) -> Self {
        let mut reports = Self { nodes: Vec::new(), in_use: BTreeMap::new() };
        for node in snap.list::<Node>("").into_iter().filter(|node| node.is_ready()) {
            // A node of a later version may have other obstacles.
            let text = node.meta().annotation(OBSTACLES_ANNOTATION);
            let obstacles: Obstacles = text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();

            for (ip, obstacle) in &obstacles {
                if let Obstacle::InUse(mac) = obstacle {
                    reports.in_use.entry(*ip).or_insert_with(|| mac.clone());
                }
            }
            reports.nodes.push(Report { node, obstacles });
        }
        reports
    }

    pub fn problem(&self, snap: &Snapshot, service: &ObjectView<Service>, ips: &[IpAddr]) -> Option<Problem> {
        if let Some((ip, mac)) = ips.iter().find_map(|ip| self.in_use.get_key_value(ip)) {
            return Some(Problem { reason: ADDRESS_IN_USE.into(), message: servicelb::in_use_message(*ip, mac) });
        }

        let is_local = service.spec.external_traffic_policy == "Local";
        let slices = is_local.then(|| snap.slices_of_service(service.namespace(), service.name()));
        let serving: BTreeSet<&str> = slices.iter().flatten().flat_map(|it| servicelb::ready_nodes(it)).collect();
        let candidates = || self.nodes.iter().filter(|report| !is_local || serving.contains(report.node.name()));

        // Without any candidate, the fault is that of the nodes or of the Service's pods.
        let example = candidates().next()?;
        let ip = ips.iter().find(|ip| candidates().all(|report| report.obstacle(**ip).is_some()))?;
        let which = if is_local { "No Ready node with an endpoint" } else { "No Ready node" };
        let message =
            format!("{which} can hold the address {ip}. On {}, {}", example.node.name(), example.obstacle(*ip)?);
        Some(Problem { reason: ADDRESS_NOT_HELD.into(), message })
    }
}

impl Report {
    fn obstacle(&self, ip: IpAddr) -> Option<&'static str> {
        match self.node.meta().label(EXCLUDE_LABEL) {
            Some(_) => Some("a label excludes the node from load balancers"),
            None => self.obstacles.get(&ip).map(Obstacle::explanation),
        }
    }
}
