//! Generic ephemeral volumes: creates a claim for each volume claim template in a pod.
//!
//! The pod owns the claim, so they are deleted together. An existing claim with another owner is left alone, and the
//! pod gets an event.

use crate::runtime::plan::{StepEvents, reference};
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::ownership::controller_ref;
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::tree::json;
use skiff_object::view::{PersistentVolumeClaim, Pod, PodVolume, Raw};
use skiff_object::{Key, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "ephemeral-volume-controller",
    component: "ephemeral_volume",
    kind: None,
    woken_by: &[Wake::BySpecialPod(if_it_brings_volumes), Wake::By(&PERSISTENT_VOLUME_CLAIM, pods_of_lost_claim)],
    reconcile,
};

fn if_it_brings_volumes(_: &Snapshot, change: &Change) -> Vec<Key> {
    let pod = change.after.as_ref().and_then(ObjectView::<Pod>::new);
    let brings = |pod: &ObjectView<Pod>| pod.spec.volumes.iter().any(|volume| volume.ephemeral.is_some());
    pod.filter(brings).map(|pod| pod.key().clone()).into_iter().collect()
}

/// Not only its owner: it may have been in the way of another pod's claim.
fn pods_of_lost_claim(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let lost = change.before.iter().filter(|_| change.after.is_none());
    let pods = lost.flat_map(|claim| snap.pods_with_claim(claim.key().namespace(), claim.key().name()));
    pods.map(|pod| pod.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(pod) = snap.get::<Pod>(key).filter(|pod| pod.is_active()) else { return };
    for volume in &pod.spec.volumes {
        if let Some(source) = &volume.ephemeral {
            provide(snap, &pod, volume, source, plan);
        }
    }
}

fn provide(snap: &Snapshot, pod: &ObjectView<Pod>, volume: &PodVolume, source: &Raw, plan: &mut Plan) {
    let name = format!("{}-{}", pod.name(), volume.name);
    match snap.find::<PersistentVolumeClaim>(pod.namespace(), &name) {
        Some(claim) if claim.object().meta().is_controlled_by(pod.uid()) => (),
        Some(_) => {
            let (namespace, pod_name) = (pod.namespace(), pod.name());
            let message = format!(
                "ephemeral volume {}: PVC {namespace}/{name} was not created for pod {namespace}/{pod_name} (pod is not owner)",
                volume.name
            );
            plan.event(pod, EventType::Warning, "FailedBinding", message);
        }
        None => {
            let failed = Some(("FailedBinding", format!("ephemeral volume {}: create PVC {name}: {{}}", volume.name)));
            let events = StepEvents { regarding: reference(pod), done: None, failed };
            plan.create_with_events(&PERSISTENT_VOLUME_CLAIM, claim(pod, &name, &source.tree()), events);
        }
    }
}

fn claim(pod: &ObjectView<Pod>, name: &str, source: &Tree) -> Tree {
    let mut claim = json!({
        "metadata": {"name": name, "namespace": pod.namespace(), "ownerReferences": [controller_ref(pod)]},
        "spec": source.at("volumeClaimTemplate.spec").cloned().unwrap_or_default(),
    });
    for field in ["labels", "annotations"] {
        if let Some(value) = source.at("volumeClaimTemplate.metadata").and_then(|meta| meta.get(field)) {
            claim.set(&format!("metadata.{field}"), value.clone());
        }
    }
    claim
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::plan::Step;
    use crate::testing::{check_key, situation, snapshot};
    use expect_test::{Expect, expect};
    use skiff_object::kind::POD;

    #[track_caller]
    fn check(situation: &str, expect: Expect) {
        check_key(&CONTROLLER, &POD.key("default", "web"), situation, expect);
    }

    const POD_WITH_SCRATCH: &str = r#"pod web spec.volumes=[{"name":"scratch","ephemeral":{"volumeClaimTemplate":{"metadata":{"labels":{"a":"b"}},"spec":{"accessModes":["ReadWriteOnce"]}}}}]"#;

    #[test]
    fn a_pod_gets_the_claim_it_describes_once() {
        check(
            POD_WITH_SCRATCH,
            expect![[r#"
            create persistentvolumeclaim/web-scratch a=b
        "#]],
        );
        check(&format!("{POD_WITH_SCRATCH}\n pvc web-scratch owner=web"), expect![[""]]);
        check(&format!("{POD_WITH_SCRATCH} deleting"), expect![[""]]);
    }

    #[test]
    fn a_claim_that_the_pod_does_not_own_is_ignored() {
        check(
            &format!("{POD_WITH_SCRATCH}\n pvc web-scratch"),
            expect![[r#"
            event pod/web Warning FailedBinding: ephemeral volume scratch: PVC default/web-scratch was not created for pod default/web (pod is not owner)
        "#]],
        );
    }

    #[test]
    fn a_pod_is_looked_at_again_when_a_claim_in_its_way_is_gone() {
        let change = Change { before: situation("pvc web-scratch").pop(), after: None };
        assert_eq!(pods_of_lost_claim(&snapshot(POD_WITH_SCRATCH), &change), [POD.key("default", "web")]);
    }

    #[test]
    fn a_pod_is_told_why_its_claim_is_refused() {
        let mut plan = Plan::default();
        reconcile(&snapshot(POD_WITH_SCRATCH), &POD.key("default", "web"), &mut plan);

        let [Step::Create { step_events: Some(events), .. }] = plan.steps.as_slice() else { panic!("{plan}") };
        assert!(matches!(events.failed, Some(("FailedBinding", _))));
    }
}
