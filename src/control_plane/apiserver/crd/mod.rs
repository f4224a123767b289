//! Serves custom resources.
//!
//! [`controller`] syncs the registry and the CRDs' conditions. [`decode`] parses bodies. [`CustomView`] presents
//! objects in a request's version, using [`convert`]. The pure parts are in `resources::custom` and
//! `object::schema::custom`.

pub mod controller;
mod convert;
mod decode;
mod names;
mod status;
mod view;

use std::sync::Arc;
use std::time::Duration;

use super::pipeline::Api;
use crate::post_start_hooks::Step;
use skiff_base::service::Scope;
use skiff_object::view::{Condition, CustomResourceDefinition, condition};
use skiff_object::{GroupResource, Key, Target};

pub(crate) use status::begin_deletion;
pub(crate) use view::CustomView;

/// The CRD resource.
pub(crate) const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";

/// How long a request waits for an established CRD to be served.
const SERVED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// Waits until `target` is served if its CRD is established: a client may use the resource as soon as it sees that
/// condition.
pub(crate) async fn await_served(api: &Api, target: &Target) {
    let is_served = || api.registry.find(&target.group, &target.version, &target.resource).is_some();
    if is_served() || !is_defined(api, target) {
        return;
    }
    let started = api.clock.elapsed();
    while !is_served() && api.clock.elapsed().saturating_sub(started) < SERVED_WITHIN {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Whether an established CRD defines the resource in this version.
fn is_defined(api: &Api, target: &Target) -> bool {
    let name = format!("{}.{}", target.resource, target.group);
    let key = Key::new(&GroupResource::new(controller::GROUP, "customresourcedefinitions"), "", &name);
    let state = api.state();
    let Some(definition) = state.get(&key).map(|object| object.view::<CustomResourceDefinition>()) else {
        return false;
    };
    let is_established = condition(&definition.status.conditions, "Established").is_some_and(Condition::is_true);
    is_established && definition.spec.versions.iter().any(|version| version.served && version.name == target.version)
}

/// Serves the existing CRDs and starts watching for changes.
pub fn start(api: &Arc<Api>, scope: &Scope) {
    controller::Definitions::default().load(api);
    api.started.reached(Step::Definitions);
    let api = api.clone();
    scope.supervise("custom resources", move || controller::run(api.clone()));
}

#[cfg(test)]
pub(crate) mod tests;
