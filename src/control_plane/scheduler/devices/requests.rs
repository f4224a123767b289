//! The requests of a claim, with their classes and compiled selectors.

use std::collections::BTreeMap;

use super::capacity;
use super::pools::Offer;
use super::search::AllocationError;
use skiff_client::devices::taints_by_rule;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::cel::{Budget, Env, Program, Value};
use skiff_object::view::{
    CLAIM_DEVICES_MAX, DeviceClaim, DeviceClass, DeviceRequest, DeviceTaintRule, ExactDeviceRequest,
};

/// A claim that has no allocation.
pub struct ClaimRequests {
    pub spec: DeviceClaim,
    /// For each request, its alternatives in order of preference.
    pub requests: Vec<Vec<Alternative>>,
}

/// A request, or one of its subrequests.
pub struct Alternative {
    /// `request`, or `request/subrequest`.
    pub name: String,
    /// Its place in `firstAvailable`.
    pub rank: Option<usize>,
    pub spec: ExactDeviceRequest,
    pub class: ObjectView<DeviceClass>,
    selectors: Vec<Selector>,
}

struct Selector {
    /// Such as `class gpu: selector #0`.
    origin: String,
    program: Program,
}

impl ClaimRequests {
    pub fn new(snap: &Snapshot, claim: &str, spec: DeviceClaim) -> Result<Self, AllocationError> {
        let requests: Vec<Vec<Alternative>> =
            spec.requests.iter().map(|request| alternatives(snap, claim, request)).collect::<Result<_, _>>()?;

        let fewest = requests.iter().filter_map(|all| all.iter().map(|it| it.count().unwrap_or(1)).min());
        let count = fewest.fold(0, usize::saturating_add);
        if count > CLAIM_DEVICES_MAX {
            return Err(AllocationError::TooMany { claim: claim.into(), count });
        }
        Ok(Self { spec, requests })
    }
}

fn alternatives(snap: &Snapshot, claim: &str, request: &DeviceRequest) -> Result<Vec<Alternative>, AllocationError> {
    let exact = request.exactly.iter().map(|spec| (request.name.clone(), None, spec));
    let ranked = request.first_available.iter().enumerate();
    let ranked = ranked.map(|(rank, spec)| (format!("{}/{}", request.name, spec.name), Some(rank), spec));

    let mut alternatives = Vec::new();
    for (name, rank, spec) in exact.chain(ranked) {
        let Some(class) = snap.find::<DeviceClass>("", &spec.device_class_name) else {
            return Err(AllocationError::NoClass { request: name, class: spec.device_class_name.clone() });
        };
        let owners =
            [(format!("class {}", class.name()), &class.spec.selectors), (format!("claim {claim}"), &spec.selectors)];
        let mut selectors = Vec::new();
        for (owner, list) in owners {
            for (index, selector) in list.iter().enumerate() {
                let origin = format!("{owner}: selector #{index}");
                match Program::compile(&selector.cel.expression, &["device"]) {
                    Ok(program) => selectors.push(Selector { origin, program }),
                    Err(message) => return Err(AllocationError::Compile { origin, message }),
                }
            }
        }
        alternatives.push(Alternative { name, rank, spec: spec.clone(), class, selectors });
    }
    Ok(alternatives)
}

impl Alternative {
    /// `None`: all that match.
    pub fn count(&self) -> Option<usize> {
        (self.spec.allocation_mode != "All").then(|| usize::try_from(self.spec.count.max(1)).unwrap_or(usize::MAX))
    }

    /// Whether a constraint or configuration with this list of requests applies.
    pub(crate) fn is_among(&self, names: &[String]) -> bool {
        let parent = self.name.split_once('/').map(|(parent, _)| parent);
        names.is_empty() || names.iter().any(|name| *name == self.name || Some(name.as_str()) == parent)
    }

    /// Whether the device is of the kind that is asked for, whoever has it now.
    pub(crate) fn selects(&self, offer: &Offer<'_>, budget: &Budget) -> Result<bool, AllocationError> {
        if !self.selectors.is_empty() {
            let vars = BTreeMap::from([("device".to_owned(), Value::device(&offer.pool.driver, offer.device))]);
            let env = Env { vars, ..Env::default() };
            for Selector { origin, program } in &self.selectors {
                let message = match program.run(&env, budget) {
                    Ok(Value::Bool(true)) => continue,
                    Ok(Value::Bool(false)) => return Ok(false),
                    Ok(_) => "the result is not a boolean".to_owned(),
                    Err(message) => message,
                };
                return Err(AllocationError::Runtime { origin: origin.clone(), message });
            }
        }
        Ok(capacity::consumed(offer.device, &self.spec.capacity.requests).is_some())
    }

    /// Whether other claims and the taints leave the device to this request.
    pub(crate) fn may_take(&self, offer: &Offer<'_>, rules: &[ObjectView<DeviceTaintRule>]) -> bool {
        // A device that has shares stays shared, also if its driver no longer allows that.
        let is_taken = offer.used().is_some_and(|used| used.is_exclusive || !offer.device.allow_multiple_allocations);

        let taints = offer.device.taints.iter().chain(taints_by_rule(rules, offer.pool.id(), &offer.device.name));
        let mut repelling = taints.filter(|taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute"));
        let is_tolerated = repelling.all(|taint| self.spec.tolerations.iter().any(|it| it.tolerates(taint)));

        is_tolerated && (self.spec.admin_access || !is_taken)
    }
}
