//! Deletes a RoleBinding of `skiff access` when its lifetime has ended.
//!
//! The token alone would not end the access: the role `edit` lets its holder request another one, but not change a
//! RoleBinding.

use std::time::Duration;

use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::{Change, DeleteOptions, Snapshot};
use skiff_object::kind::ROLE_BINDING;
use skiff_object::{Key, ObjectRef, Timestamp};

pub static CONTROLLER: Controller = Controller {
    name: "generic-garbage-collector",
    component: "controllermanager",
    kind: None,
    woken_by: &[Wake::By(&ROLE_BINDING, if_limited)],
    reconcile,
};

/// The value is a time in RFC 3339.
pub const EXPIRES: &str = "skiff.io/access-expires";
/// The timer stands still while a machine is suspended, and does not follow a clock that is set.
const LOOK_INTERVAL: Duration = Duration::from_secs(600);

fn expiry(binding: &ObjectRef) -> Option<Timestamp> {
    Timestamp::parse(binding.meta().annotation(EXPIRES)?)
}

fn if_limited(_: &Snapshot, change: &Change) -> Vec<Key> {
    change.after.iter().filter(|binding| expiry(binding).is_some()).map(|binding| binding.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some((binding, due)) = snap.object(key).and_then(|binding| Some((binding, expiry(binding)?))) else { return };
    if due > snap.now() {
        return plan.again_after(due.since(snap.now()).min(LOOK_INTERVAL));
    }
    let options = DeleteOptions::of_uid(binding.meta().uid());
    plan.steps.push(Step::Delete { kind: ROLE_BINDING.clone(), key: key.clone(), options, step_events: None });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, plan_of};

    #[test]
    fn a_binding_is_deleted_at_its_time() {
        let plan =
            |marks: &str| plan_of(&CONTROLLER, &ROLE_BINDING.key("default", "ci"), &format!("rolebinding ci {marks}"));
        let ending = |secs| format!(r#"metadata.annotations={{"{EXPIRES}":"{}"}}"#, Timestamp::from_secs(NOW + secs));
        assert_eq!(plan(&ending(20)), "again after 20s\n");
        assert!(plan(&ending(0)).starts_with("delete rolebinding/ci"));
        assert_eq!(plan(""), "");
    }
}
