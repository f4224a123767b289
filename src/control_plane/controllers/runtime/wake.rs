//! Maps the change of an object to the keys that a controller has to look at.

use super::{Controller, Wake};
use skiff_client::{Change, Snapshot, quarantine};
use skiff_object::kind::POD;
use skiff_object::{Key, Kind, ObjectRef};

impl Controller {
    /// Its own kind, and those that its triggers name.
    pub(super) fn named_kinds(&self) -> impl Iterator<Item = &'static Kind> {
        let others = self.woken_by.iter().filter_map(|wake| match wake {
            Wake::OwnerOf(kind) | Wake::By(kind, _) => Some(*kind),
            Wake::BySpecialPod(_) => Some(&POD),
            Wake::Any(_) => None,
        });
        self.kind.into_iter().chain(others)
    }

    pub(super) fn watches_all_kinds(&self) -> bool {
        self.woken_by.iter().any(|wake| matches!(wake, Wake::Any(_)))
    }

    /// Calls `add` with each affected key.
    pub(super) fn wake(&self, snap: &Snapshot, key: &Key, change: &Change, add: &mut dyn FnMut(Key)) {
        // Changes are merged by name. The triggers must still see that one object went and another came.
        if let (Some(before), Some(after)) = (&change.before, &change.after)
            && before.meta().uid() != after.meta().uid()
        {
            self.wake(snap, key, &Change { before: Some(before.clone()), after: None }, add);
            return self.wake(snap, key, &Change { before: None, after: Some(after.clone()) }, add);
        }

        let working = change.latest().map(|object| quarantine::enter(self.name, object));
        if matches!(working, Some(None)) {
            return;
        }

        let resource = key.resource();
        if self.kind.is_some_and(|kind| kind.is(resource)) {
            add(key.clone());
        }
        for wake in self.woken_by {
            let keys = match wake {
                Wake::OwnerOf(kind) if kind.is(resource) => {
                    change.states().filter_map(|object| self.owner(object)).collect()
                }
                Wake::By(kind, find) if kind.is(resource) => find(snap, change),
                Wake::BySpecialPod(find) if POD.is(resource) && !is_new_plain_pod(change) => find(snap, change),
                Wake::Any(find) => find(snap, change),
                Wake::OwnerOf(_) | Wake::By(..) | Wake::BySpecialPod(_) => continue,
            };
            keys.into_iter().for_each(&mut *add);
        }
    }

    /// The key of an object's controlling owner, if it has this controller's kind.
    fn owner(&self, object: &ObjectRef) -> Option<Key> {
        let mine = self.kind?;
        let owner = object.meta().controller()?;
        let is_mine = Kind::of_reference(&owner.api_version, &owner.kind) == Some(mine);
        is_mine.then(|| mine.key(object.key().namespace(), &owner.name))
    }
}

fn is_new_plain_pod(change: &Change) -> bool {
    change.before.is_none() && change.after.as_ref().is_some_and(|pod| pod.is_plain_pod())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{situation, snapshot};
    use skiff_object::{Object, Revision};

    #[test]
    fn only_a_new_plain_pod_is_passed_over() {
        let pod = |json: &'static str| Object::new(POD.key("default", "web"), Revision(1), json.into());
        let plain = r#"{"spec":{"volumes":[{"configMap":{}}],"containers":[{"ports":[{"containerPort":80}]}]}}"#;
        assert!(is_new_plain_pod(&Change { before: None, after: Some(pod(plain)) }));
        assert!(!is_new_plain_pod(&Change { before: Some(pod(plain)), after: Some(pod(plain)) }));

        for special in [
            r#"{"metadata":{"deletionTimestamp":"2027-01-15T08:00:00Z"}}"#,
            r#"{"spec":{"volumes":[{"ephemeral":{}}]}}"#,
            r#"{"spec":{"volumes":[{"persistentVolumeClaim":{}}]}}"#,
            r#"{"spec":{"resourceClaims":[{"name":"gpu"}]}}"#,
            r#"{"spec":{"initContainers":[{"ports":[{"hostPort":80}]}]}}"#,
            r#"{"status":{"extendedResourceClaimStatus":{}}}"#,
            r#"{"status":{"phase":"Failed"}}"#,
        ] {
            assert!(!is_new_plain_pod(&Change { before: None, after: Some(pod(special)) }), "{special}");
        }
    }

    #[test]
    fn an_owner_that_was_replaced_wakes_its_former_dependents() {
        let snap = snapshot("configmap a\n pod web owner=a\n configmap a metadata.uid=new");
        let key = Key::of("configmaps", "default", "a");
        let change = Change { before: situation("configmap a").pop(), after: snap.object(&key).cloned() };

        let mut woken = Vec::new();
        crate::gc::CONTROLLER.wake(&snap, &key, &change, &mut |key| woken.push(key));
        assert_eq!(woken, [POD.key("default", "web")]);
    }
}
