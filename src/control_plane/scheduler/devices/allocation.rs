//! The outcome of a search, and its form in a claim's status.

use super::extended::NewClaim;
use super::pools::Reach;
use super::search::Pick;
use skiff_base::rand::{Rand, uuid};
use skiff_client::ObjectView;
use skiff_client::devices::Claim;
use skiff_object::tree::json;
use skiff_object::view::{AllocatedDevice, DeviceClaim, DeviceClass, NodeTerm, Requirement, Toleration};
use skiff_object::{Key, Timestamp, Tree, TreePath};

/// The most subrequests that a request can have.
const SUBREQUESTS_MAX: usize = 8;

/// What must be written to one claim before its pod is bound.
#[derive(Clone)]
pub struct Reservation {
    pub key: Key,
    pub source: Source,
    /// `None` if it has one already.
    pub allocation: Option<Allocation>,
}

#[derive(Clone)]
pub enum Source {
    Existing(Claim),
    New(NewClaim),
}

#[derive(Clone)]
pub struct Allocation {
    /// Shares get their IDs when they are written.
    pub devices: Vec<AllocatedDevice>,
    /// Higher if earlier subrequests were served.
    pub preference: i64,
    config: Vec<Tree>,
    /// Empty if all nodes reach the devices.
    nodes: NodeTerm,
}

impl Allocation {
    pub fn new(claim: &DeviceClaim, picks: &[&Pick<'_>], node: &str) -> Self {
        let mut served: Vec<_> = picks.iter().map(|pick| pick.alternative).collect();
        served.dedup_by(|a, b| a.name == b.name);

        let mut by_class: Vec<(&ObjectView<DeviceClass>, Vec<&str>)> = Vec::new();
        for alternative in &served {
            match by_class.iter_mut().find(|(class, _)| class.name() == alternative.class.name()) {
                Some((_, requests)) => requests.push(&alternative.name),
                None => by_class.push((&alternative.class, vec![&alternative.name])),
            }
        }

        // The claim's own configuration comes last, so it wins.
        let mut config = Vec::new();
        for (class, requests) in by_class {
            let entries = class.spec.config.iter();
            config.extend(
                entries.map(|it| json!({"source": "FromClass", "requests": requests, "opaque": it.opaque.tree()})),
            );
        }
        let applying = claim
            .config
            .iter()
            .filter(|it| it.requests.is_empty() || served.iter().any(|one| one.is_among(&it.requests)));
        config.extend(
            applying.map(|it| json!({"source": "FromClaim", "requests": it.requests, "opaque": it.opaque.tree()})),
        );

        Self {
            devices: picks.iter().map(|pick| device(pick)).collect(),
            preference: served.iter().filter_map(|it| it.rank).map(|rank| SUBREQUESTS_MAX as i64 - rank as i64).sum(),
            config,
            nodes: nodes(picks, node),
        }
    }

    /// `status.allocation`.
    pub fn to_tree(&self, now: Timestamp, rand: &dyn Rand) -> Tree {
        let results: Vec<Tree> = self.devices.iter().map(|device| device_tree(device, rand)).collect();
        let mut tree = json!({"devices": {"results": results, "config": self.config}, "allocationTimestamp": now});

        if self.nodes != NodeTerm::default() {
            let list = |requirements: &[Requirement]| -> Vec<Tree> {
                requirements
                    .iter()
                    .map(|it| json!({"key": it.key, "operator": it.operator, "values": it.values}))
                    .collect()
            };
            let term = json!({"matchExpressions": list(&self.nodes.match_expressions), "matchFields": list(&self.nodes.match_fields)});
            tree.set("nodeSelector.nodeSelectorTerms", vec![term]);
        }
        tree
    }
}

fn device(pick: &Pick<'_>) -> AllocatedDevice {
    let Pick { alternative, offer, consumed, .. } = pick;
    AllocatedDevice {
        request: alternative.name.clone(),
        driver: offer.pool.driver.clone(),
        pool: offer.pool.name.clone(),
        device: offer.device.name.clone(),
        admin_access: alternative.spec.admin_access,
        tolerations: alternative.spec.tolerations.clone(),
        share_id: offer.device.allow_multiple_allocations.then(String::new),
        consumed_capacity: consumed.iter().map(|(name, amount)| (name, amount.to_string())).collect(),
        binding_conditions: offer.device.binding_conditions.clone(),
        binding_failure_conditions: offer.device.binding_failure_conditions.clone(),
    }
}

/// The nodes that reach all of the devices. The API allows a slice only one term.
fn nodes(picks: &[&Pick<'_>], node: &str) -> NodeTerm {
    let mut nodes = NodeTerm::default();
    for Pick { offer, .. } in picks {
        if offer.device.binds_to_node || matches!(offer.reach, Reach::Node(_)) {
            let named = Requirement { key: "metadata.name".into(), operator: "In".into(), values: vec![node.into()] };
            return NodeTerm { match_fields: vec![named], ..NodeTerm::default() };
        }
        let Reach::Selected(selector) = offer.reach else { continue };
        for term in &selector.node_selector_terms {
            add_new(&mut nodes.match_expressions, &term.match_expressions);
            add_new(&mut nodes.match_fields, &term.match_fields);
        }
    }
    nodes
}

fn add_new(known: &mut Vec<Requirement>, more: &[Requirement]) {
    for requirement in more {
        if !known.contains(requirement) {
            known.push(requirement.clone());
        }
    }
}

/// The API drops empty lists and maps.
fn device_tree(device: &AllocatedDevice, rand: &dyn Rand) -> Tree {
    let toleration = |it: &Toleration| json!({"key": it.key, "operator": it.operator, "value": it.value, "effect": it.effect, "tolerationSeconds": it.toleration_seconds});
    json!({
        "request": device.request, "driver": device.driver, "pool": device.pool, "device": device.device,
        "adminAccess": device.admin_access.then_some(true),
        "tolerations": device.tolerations.iter().map(toleration).collect::<Vec<_>>(),
        "shareID": device.share_id.as_ref().map(|_| uuid(rand)),
        "consumedCapacity": device.consumed_capacity,
        "bindingConditions": device.binding_conditions,
        "bindingFailureConditions": device.binding_failure_conditions,
    })
}
