//! Removes the tracking finalizer from orphaned pods, whose Job is deleted, finished or has released them.

use super::{FINALIZER, has_finalizer, is_managed_elsewhere, release};
use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{JOB, POD};
use skiff_object::tree::json;
use skiff_object::view::{Job, Pod};
use skiff_object::{Key, Kind, PatchKind};

pub static CONTROLLER: Controller = Controller {
    name: "job-controller",
    component: "job-controller",
    kind: None,
    woken_by: &[Wake::By(&POD, if_tracked), Wake::By(&JOB, pods_of_ended_job)],
    reconcile,
};

fn if_tracked(_: &Snapshot, change: &Change) -> Vec<Key> {
    let pod = change.after.as_ref().and_then(ObjectView::<Pod>::new).filter(has_finalizer);
    pod.map(|pod| pod.key().clone()).into_iter().collect()
}

fn pods_of_ended_job(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(job) = change.latest().and_then(ObjectView::<Job>::new) else { return Vec::new() };
    if change.after.is_some() && job.finished().is_none() {
        return Vec::new();
    }
    let pods = snap.dependents(job.uid()).filter_map(ObjectView::<Pod>::new).filter(has_finalizer);
    pods.map(|pod| pod.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(pod) = snap.get::<Pod>(key).filter(has_finalizer) else { return };
    let Some(owner) = pod.meta().controller() else {
        // A Job may be adopting the pod, and then needs the finalizer.
        let version = pod.object().revision().to_string();
        let metadata = json!({"resourceVersion": version, "$deleteFromPrimitiveList/finalizers": [FINALIZER]});
        return plan.patch(&POD, key, PatchKind::Strategic, json!({"metadata": metadata}));
    };

    // Other controllers track their pods with the same finalizer.
    if Kind::of_reference(&owner.api_version, &owner.kind) != Some(&JOB) {
        return;
    }
    match snap.find::<Job>(pod.namespace(), &owner.name).filter(|job| job.uid() == owner.uid) {
        Some(job) if job.finished().is_none() || is_managed_elsewhere(&job) => return,
        Some(_) => (),
        // The cache may see the pod before its Job, so confirm with the API server that the Job is gone.
        None => {
            let key = JOB.key(pod.namespace(), &owner.name);
            plan.steps.push(Step::EndIfAny(vec![(JOB.clone(), key, owner.uid.clone())]));
        }
    }
    release(&pod, plan);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check_key;
    use expect_test::{Expect, expect};

    #[track_caller]
    fn check(situation: &str, expect: Expect) {
        check_key(&CONTROLLER, &POD.key("default", "a"), situation, expect);
    }

    #[test]
    fn orphaned_pods_lose_their_tracking_finalizer() {
        const POD: &str = "pod a phase=Succeeded finalizer=batch.kubernetes.io/job-tracking";
        check(
            POD,
            expect![[r#"
            patch pod/a {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"resourceVersion":"1"}}
        "#]],
        );
        let lost = r#"metadata.ownerReferences=[{"apiVersion":"batch/v1","kind":"Job","name":"x","uid":"u","controller":true}]"#;
        check(
            &format!("{POD} {lost}"),
            expect![[r#"
            abort if exists: job/x
            patch pod/a {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"uid":"pod-a"}}
        "#]],
        );
        check(&format!("job j\n {POD} owner=j"), expect![[""]]);
        check(
            &format!(
                r#"job j status.conditions=[{{"type":"Complete","status":"True"}}]
 {POD} owner=j"#
            )
            .replace("\\n", "\n"),
            expect![[r#"
                patch pod/a {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"uid":"pod-a"}}
            "#]],
        );
    }

    #[test]
    fn pods_that_another_controller_tracks_keep_their_finalizer() {
        const POD: &str = "pod a phase=Succeeded finalizer=batch.kubernetes.io/job-tracking";
        let foreign = r#"metadata.ownerReferences=[{"apiVersion":"example.com/v1","kind":"Job","name":"x","uid":"u","controller":true}]"#;
        check(&format!("{POD} {foreign}"), expect![""]);

        let managed =
            r#"job j spec.managedBy=example.com/queue status.conditions=[{"type":"Complete","status":"True"}]"#;
        check(&format!("{managed}\n {POD} owner=j"), expect![""]);
    }
}
