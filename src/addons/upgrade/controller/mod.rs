//! Reconciles all Plans under one key, so that two Plans never take the same node, or two servers at once.
//!
//! A failed node keeps its request, which stops the Plan until that is changed or deleted.

mod drain;
mod member;
mod rollout;
pub mod spec;
mod status;
#[cfg(test)]
mod tests;
mod window;

use std::time::Duration;

use self::member::Member;
use self::rollout::Rollout;
use self::spec::Spec;
use self::status::{Latest, Progress, State};
use super::PLAN;
use super::request::{Annotation, Request, ResolvedChannel};
use skiff_client::{Change, ObjectEvent, ObjectView, Snapshot};
use skiff_controllers::runtime::plan::Step;
use skiff_controllers::runtime::{Controller, Plan, Wake};
use skiff_object::kind::{CUSTOM_RESOURCE_DEFINITION, NODE};
use skiff_object::view::{Node, Reference};
use skiff_object::{Key, ObjectRef, Revision, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "system:skiff:upgrade-controller",
    component: "upgrade-controller",
    kind: None,
    woken_by: &[Wake::By(&PLAN, |_, _| vec![all_plans()]), Wake::By(&NODE, on_node)],
    reconcile,
};

fn reconcile(snap: &Snapshot, _: &Key, plan: &mut Plan) {
    // A server that has just restarted must not take a Plan that it has not listed yet for a deleted one.
    let is_defined = snap.object(&CUSTOM_RESOURCE_DEFINITION.key("", PLAN.resource().as_str())).is_some();
    if is_defined && !snap.has_reached(&PLAN.resource(), Revision(1)) {
        return plan.again_after(Duration::from_secs(1));
    }
    let (own, others): (Vec<_>, Vec<_>) = spec::plans(snap).into_iter().partition(spec::is_own);
    for object in others.iter().filter(|object| !object.tree().has("status")) {
        let message = "Running spec.upgrade requires system-upgrade-controller; remove that field to upgrade skiff";
        plan.note(ObjectEvent::warning(Reference::to(&PLAN, object), "NoController", message));
    }
    let mut members = Member::all(snap);
    let rollouts: Vec<_> = own.iter().filter_map(|object| reconcile_one(snap, object, &mut members, plan)).collect();
    for member in members.iter().filter(|member| rollouts.iter().all(|it| it.request_of(member).is_none())) {
        member.cancel(snap.now(), plan);
    }

    // A refused eviction skips the steps up to the next `Resume`.
    let evictions: Vec<_> = plan.steps.extract_if(.., |step| matches!(step, Step::Post { .. })).collect();
    plan.steps.extend(evictions.into_iter().flat_map(|eviction| [Step::Resume, eviction]));
}

fn reconcile_one<'a>(
    snap: &'a Snapshot,
    object: &'a ObjectRef,
    members: &mut [Member],
    plan: &mut Plan,
) -> Option<Rollout<'a>> {
    let spec = Spec::read(object);
    let latest = spec.as_ref().map(|spec| latest(object, spec)).unwrap_or_default();
    let idle = |state, message| (Progress { state, message, applying: Vec::new() }, None);
    let (progress, rollout) = match (spec, latest.version.clone()) {
        (Err(why), _) => idle(State::Invalid, why),
        (Ok(_), None) => idle(State::Waiting, latest.error.clone().unwrap_or_else(|| "resolving spec.channel".into())),
        (Ok(spec), Some(version)) => {
            let rollout = Rollout { snap, object, spec, version };
            (rollout.advance(members, plan), Some(rollout))
        }
    };
    status::write(object, &latest, &progress, snap.now(), plan);
    rollout
}

fn latest(object: &ObjectRef, spec: &Spec) -> Latest {
    match ResolvedChannel::of(object.meta()).filter(|resolved| spec.channel.as_ref() == Some(&resolved.channel)) {
        Some(ResolvedChannel { version, error, .. }) => Latest { version, error },
        None => Latest { version: spec.version.clone(), error: None },
    }
}

fn all_plans() -> Key {
    PLAN.key("", "all")
}

/// Heartbeats wake nothing, and without Plans only a leftover request does.
fn on_node(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let has_request = change.states().any(|node| node.meta().annotation(Request::NAME).is_some());
    let has_plans = snap.range(&PLAN.resource().prefix()).next().is_some();
    let facts = |node: &Option<ObjectRef>| {
        let node = ObjectView::<Node>::new(node.as_ref()?)?;
        Some((node.is_ready(), node.status.node_info.clone(), node.meta().labels.clone()))
    };
    Vec::from_iter((has_request || (has_plans && facts(&change.before) != facts(&change.after))).then(all_plans))
}
