//! Custom resources that the cache has not listed yet.
//!
//! Controllers start without waiting for them, so a snapshot without such objects does not show that there are none.

use skiff_client::Snapshot;
use skiff_object::kind::CUSTOM_RESOURCE_DEFINITION;
use skiff_object::{Kind, Revision};

/// Those that can have objects in `namespace`; all of them if it is empty.
pub fn kinds<'a>(snap: &'a Snapshot, namespace: &'a str) -> impl Iterator<Item = &'a Kind> {
    let in_scope = snap.kinds().filter(move |kind| kind.namespaced || namespace.is_empty());
    in_scope.filter(|kind| kind.is_custom() && !snap.has_reached(&kind.resource(), Revision(1)))
}

/// Whether the cache has the objects of a custom resource. Controllers start before it does.
pub fn is_cached(snap: &Snapshot, kind: &Kind) -> bool {
    let definition = CUSTOM_RESOURCE_DEFINITION.key("", kind.resource().as_str());
    snap.object(&definition).is_none() || snap.has_reached(&kind.resource(), Revision(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::{Controller, Plan};
    use crate::testing::situation;
    use skiff_client::snapshot::State;
    use skiff_object::Timestamp;
    use skiff_object::kind::CONFIG_MAP;

    fn plan(controller: &Controller, object: &str, listed_at: Revision, uptime_secs: i64) -> String {
        let object = situation(object).remove(0);
        let mut state = State::default();
        state.reach(&CONFIG_MAP, Revision(1));
        state.reach(&Kind::fixed("example.com", "v1", "Db", "dbs", true), listed_at);
        state.replace(object.clone(), Timestamp::UNIX_EPOCH);

        let mut plan = Plan::default();
        plan.observing_since = Some(Timestamp::UNIX_EPOCH);
        (controller.reconcile)(
            &Snapshot::new(state.into(), Timestamp::from_secs(uptime_secs)),
            object.key(),
            &mut plan,
        );
        plan.to_string()
    }

    #[test]
    fn no_finalizer_is_removed_on_the_word_of_an_incomplete_cache() {
        for (controller, object) in [
            (&crate::gc::CONTROLLER, "configmap a/c deleting finalizer=orphan"),
            (&crate::gc::CONTROLLER, "configmap a/c deleting finalizer=foregroundDeletion"),
        ] {
            let unlisted = plan(controller, object, Revision::ZERO, 0);
            let (_, guarded) = unlisted.split_once("abort if cache of dbs in a").expect(&unlisted);
            assert!(guarded.contains("finalize"), "{unlisted}");
            assert!(!plan(controller, object, Revision(5), 0).contains("dbs"));
            assert_eq!(plan(controller, object, Revision::ZERO, 30).contains("dbs"), !object.contains("foreground"));
        }
    }
}
