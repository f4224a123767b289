//! The status of a Plan, with the conditions of system-upgrade-controller.

use crate::PLAN;
use crate::version::Version;
use skiff_client::{EventType, ObjectEvent};
use skiff_controllers::runtime::Plan;
use skiff_controllers::runtime::plan::Step;
use skiff_object::tree::json;
use skiff_object::view::Reference;
use skiff_object::{ObjectRef, Timestamp, TreePath};

/// The reason of the condition `Complete`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Invalid,
    Waiting,
    Upgrading,
    Failed,
    Complete,
}

pub struct Progress {
    pub state: State,
    pub message: String,
    pub applying: Vec<String>,
}

/// The version that a Plan asks for, and why its channel could not be read.
#[derive(Default)]
pub struct Latest {
    pub version: Option<Version>,
    pub error: Option<String>,
}

/// Updates the status if it differs, and records a change of the state as an event.
pub fn write(object: &ObjectRef, latest: &Latest, progress: &Progress, now: Timestamp, plan: &mut Plan) {
    let (mut tree, Progress { state, message, applying }) = (object.tree(), progress);
    let old = |kind: &str| tree.items("status.conditions").iter().find(|condition| condition.text("type") == kind);
    let condition = |kind: &str, is_true: bool, reason: &str, message: &str| {
        let status = if is_true { "True" } else { "False" };
        let since = old(kind).filter(|old| old.text("status") == status);
        let since = since.and_then(|old| Timestamp::parse(old.text("lastTransitionTime"))).unwrap_or(now);
        json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": since})
    };
    let (reason, is_valid) = (format!("{state:?}"), *state != State::Invalid);
    let is_resolved = latest.version.is_some() && latest.error.is_none();
    let conditions = [
        condition("Validated", is_valid, "", if is_valid { "" } else { message }),
        condition("LatestResolved", is_resolved, "", latest.error.as_deref().unwrap_or_default()),
        condition("Complete", *state == State::Complete, &reason, message),
    ];
    let is_new_state = old("Complete").is_none_or(|old| old.text("reason") != reason);
    let version = latest.version.clone().map(String::from).unwrap_or_default();
    let status = json!({"latestVersion": version, "applying": applying, "conditions": conditions});
    if tree.at("status") != Some(&status) {
        tree.set("status", status);
        plan.steps.push(Step::Status { kind: PLAN.clone(), object: tree });
    }
    if is_new_state {
        let kind = if matches!(state, State::Invalid | State::Failed) { EventType::Warning } else { EventType::Normal };
        plan.note(ObjectEvent::new(Reference::to(&PLAN, object), kind, &reason, message));
    }
}
