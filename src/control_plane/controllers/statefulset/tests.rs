//! StatefulSet tests.

use super::*;
use crate::testing::{self, check};
use expect_test::expect;

const SET: &str = r#"sts db replicas=3 spec.serviceName=svc spec.updateStrategy={"type":"RollingUpdate","rollingUpdate":{"partition":0}}"#;

#[test]
fn pods_come_one_after_the_other() {
    check(
        &CONTROLLER,
        SET,
        expect![[r#"
        create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
        create pod/db-0 app=db apps.kubernetes.io/pod-index=0 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-0
        status statefulset/db availableReplicas=0 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 replicas=0 updateRevision=db-7dbbfb5bf8
    "#]],
    );
    check(
        &CONTROLLER,
        &format!("{SET}\n pod db-0 owner=db node=n1"),
        expect![[r#"
        create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
        status statefulset/db availableReplicas=0 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 replicas=1 updateRevision=db-7dbbfb5bf8
    "#]],
    );
    check(
        &CONTROLLER,
        &format!("{SET}\n pod db-0 owner=db node=n1 ready"),
        expect![[r#"
        create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
        create pod/db-1 app=db apps.kubernetes.io/pod-index=1 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-1
        status statefulset/db availableReplicas=1 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 readyReplicas=1 replicas=1 updateRevision=db-7dbbfb5bf8
    "#]],
    );
}

#[test]
fn parallel_pods_come_all_at_once() {
    check(
        &CONTROLLER,
        &format!("{SET} spec.podManagementPolicy=Parallel"),
        expect![[r#"
        create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
        create pod/db-0 app=db apps.kubernetes.io/pod-index=0 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-0
        create pod/db-1 app=db apps.kubernetes.io/pod-index=1 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-1
        create pod/db-2 app=db apps.kubernetes.io/pod-index=2 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-2
        status statefulset/db availableReplicas=0 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 replicas=0 updateRevision=db-7dbbfb5bf8
    "#]],
    );
}

#[test]
fn scaling_down_begins_at_the_end() {
    check(
        &CONTROLLER,
        "sts db replicas=1\n pod db-0 owner=db node=n1 ready\n pod db-1 owner=db node=n1 ready\n pod db-2 owner=db node=n1 ready",
        expect![[r#"
            create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
            delete pod/db-2
            status statefulset/db availableReplicas=3 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 readyReplicas=3 replicas=3 updateRevision=db-7dbbfb5bf8
        "#]],
    );
}

#[test]
fn scaling_down_waits_for_healthy_pods_except_the_first_unhealthy() {
    const ONE: &str = "sts db replicas=0\n pod db-0 owner=db node=n1 ready\n pod db-1 owner=db node=n1";
    let deletes = |situation: &str| {
        let set = STATEFUL_SET.key("default", "db");
        testing::plan_of(&CONTROLLER, &set, situation).lines().filter(|line| line.starts_with("delete")).count()
    };
    assert_eq!(deletes(ONE), 1);
    assert_eq!(deletes(&ONE.replace("n1 ready", "n1")), 0);
}

#[test]
fn a_revision_whose_name_is_taken_gets_another() {
    check(
        &CONTROLLER,
        "sts db replicas=0\n controllerrevision db-7dbbfb5bf8 owner=db labels=app:db data={}",
        expect![[r#"
            create controllerrevision/db-7dbbfb5bf9 app=db controller.kubernetes.io/hash=7dbbfb5bf9 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
            status statefulset/db availableReplicas=0 collisionCount=1 currentRevision=db-7dbbfb5bf9 observedGeneration=1 replicas=0 updateRevision=db-7dbbfb5bf9
        "#]],
    );
}

/// The steps about claims, pods and events for one replica with a claim, under a retention policy.
fn claim_steps(replicas: u8, when_deleted: &str, when_scaled: &str, others: &str) -> String {
    let situation = format!(
        r#"sts db replicas={replicas} spec.updateStrategy={{"type":"OnDelete"}} spec.volumeClaimTemplates=[{{"metadata":{{"name":"data"}}}}] spec.persistentVolumeClaimRetentionPolicy={{"whenDeleted":"{when_deleted}","whenScaled":"{when_scaled}"}}
        {others}"#
    );
    let plan = testing::plan_of(&CONTROLLER, &STATEFUL_SET.key("default", "db"), &situation);
    let lines = plan.lines().filter(|line| !line.contains("controllerrevision") && !line.starts_with("status"));
    lines.map(|line| format!("{line}\n")).collect()
}

const POD: &str = "pod db-0 owner=db node=n1 ready";

#[test]
fn claims_are_owned_as_the_retention_policy_says() {
    let kept = format!("{POD}\npvc data-db-0");
    let set_owned = format!("{POD}\npvc data-db-0 owner=db");
    let set_update = "update persistentvolumeclaim/data-db-0 owners=[statefulset/db]\n\
                      event statefulset/db Normal SuccessfulUpdate: Update Pod db-0 in StatefulSet db successful\n";
    assert_eq!(claim_steps(1, "Retain", "Delete", &kept), "");
    assert_eq!(claim_steps(1, "Delete", "Delete", &kept), set_update);
    assert_eq!(claim_steps(1, "Delete", "Retain", &set_owned), "");
    assert_eq!(
        claim_steps(1, "Retain", "Retain", &set_owned),
        "update persistentvolumeclaim/data-db-0 owners=[]\n\
         event statefulset/db Normal SuccessfulUpdate: Update Pod db-0 in StatefulSet db successful\n"
    );
}

#[test]
fn claims_are_deleted_with_a_scaled_down_pod() {
    let kept = format!("{POD}\npvc data-db-0");
    assert_eq!(claim_steps(0, "Delete", "Retain", &format!("{kept} owner=db")), "delete pod/db-0\n");
    assert_eq!(
        claim_steps(0, "Retain", "Delete", &kept),
        "update persistentvolumeclaim/data-db-0 owners=[pod/db-0]\ndelete pod/db-0\n"
    );
    assert_eq!(claim_steps(0, "Retain", "Delete", "pvc data-db-0"), "");
}

#[test]
fn a_reverted_scale_down_keeps_the_claims_of_waiting_pods() {
    let pods = "pod db-0 owner=db node=n1 phase=Running\n pod db-1 owner=db node=n1 deleting";
    let steps = claim_steps(2, "Retain", "Delete", &format!("{pods}\n pvc data-db-1 owner=db-1"));
    assert_eq!(steps, "update persistentvolumeclaim/data-db-1 owners=[]\n");
}

#[test]
fn claims_that_another_controller_owns_are_left_alone() {
    let foreign = format!("configmap other\n{POD}\npvc data-db-0 owner=other");
    assert_eq!(claim_steps(1, "Delete", "Delete", &foreign), "");
    assert_eq!(claim_steps(0, "Delete", "Delete", &foreign), "delete pod/db-0\n");
    assert_eq!(claim_steps(0, "Delete", "Delete", "configmap other\npvc data-db-0 owner=other labels=app:db"), "");
}

#[test]
fn a_pod_waits_for_claims_that_are_about_to_be_deleted() {
    let earlier =
        r#"pvc data-db-0 metadata.ownerReferences=[{"apiVersion":"v1","kind":"Pod","name":"db-0","uid":"x"}]"#;
    assert_eq!(claim_steps(1, "Retain", "Delete", earlier), "");
    assert_eq!(
        claim_steps(1, "Retain", "Retain", "pvc data-db-0 deleting"),
        "event statefulset/db Warning FailedCreate: \
         Create Pod db-0 in StatefulSet db failed error: pvc data-db-0 is being deleted\n"
    );
}

#[test]
fn a_percentage_of_unavailable_pods_is_rounded_down() {
    let set = r#"sts db replicas=3 spec.updateStrategy={"rollingUpdate":{"maxUnavailable":"50%"}}"#;
    let pods: String = (0..3).map(|ordinal| format!("\npod db-{ordinal} owner=db ready")).collect();
    let key = crate::testing::situation(set)[0].key().clone();
    let plan = crate::testing::plan_of(&CONTROLLER, &key, &format!("{set}{pods}"));
    assert_eq!(plan.matches("delete pod/").count(), 1, "{plan}");
}

#[test]
fn claims_are_made_with_their_pod() {
    check(
        &CONTROLLER,
        r#"sts db replicas=1 spec.volumeClaimTemplates=[{"metadata":{"name":"data"},"spec":{"accessModes":["ReadWriteOnce"]}}]"#,
        expect![[r#"
            create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
            create persistentvolumeclaim/data-db-0 app=db
            create pod/db-0 app=db apps.kubernetes.io/pod-index=0 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-0
            status statefulset/db availableReplicas=0 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 replicas=0 updateRevision=db-7dbbfb5bf8
        "#]],
    );
}

#[test]
fn a_claim_wakes_the_sets_whose_names_fit() {
    let snap = crate::testing::snapshot(
        r#"
        sts my-db spec.volumeClaimTemplates=[{"metadata":{"name":"a-data"}}]
        sts db spec.volumeClaimTemplates=[{"metadata":{"name":"other"}}]
        pvc a-data-my-db-12
        "#,
    );
    let claim = snap.object(&PERSISTENT_VOLUME_CLAIM.key("default", "a-data-my-db-12")).cloned();
    let woken = claims::users(&snap, &skiff_client::Change { before: None, after: claim });
    assert_eq!(woken, [STATEFUL_SET.key("default", "my-db")]);
}

const UPDATED: &str = "labels=app:db,controller-revision-hash:db-7dbbfb5bf8";
const PARALLEL: &str = "sts db replicas=2 spec.podManagementPolicy=Parallel";

fn deletions(situation: &str) -> Vec<String> {
    testing::outline(&CONTROLLER, situation).into_iter().filter(|step| step.starts_with("delete")).collect()
}

fn plan(situation: &str) -> String {
    testing::first_plan_text(&CONTROLLER, situation)
}

#[test]
fn a_parallel_update_reaches_a_broken_pod() {
    assert_eq!(deletions(&format!("{PARALLEL}\n pod db-0 owner=db\n pod db-1 owner=db ready")), ["delete pod/db-1"]);

    let half_done = format!("{PARALLEL}\n pod db-0 owner=db\n pod db-1 {UPDATED} owner=db");
    assert_eq!(deletions(&half_done), [""; 0]);
    assert_eq!(deletions(&format!("{half_done} ready")), ["delete pod/db-0"]);
}

#[test]
fn a_parallel_update_does_not_wait_for_pods_that_are_scaled_down() {
    let pods = "pod db-0 owner=db ready\n pod db-1 owner=db ready\n pod db-2 owner=db deleting";
    assert_eq!(deletions(&format!("{PARALLEL}\n {pods}")), ["delete pod/db-1"]);
}

#[test]
fn a_pod_that_is_not_available_yet_can_be_scaled_down() {
    assert_eq!(deletions("sts db replicas=0 spec.minReadySeconds=60\n pod db-0 owner=db ready=5"), ["delete pod/db-0"]);
}

#[test]
fn a_pod_that_an_update_deletes_is_not_current() {
    let plan = plan(
        r#"sts db replicas=2 spec.updateStrategy={"type":"RollingUpdate"} status.currentRevision=old
           controllerrevision old owner=db data={}
           pod db-0 labels=app:db,controller-revision-hash:old owner=db ready
           pod db-1 labels=app:db,controller-revision-hash:old owner=db ready"#,
    );
    assert!(plan.contains("delete pod/db-1") && plan.contains("currentReplicas=1"), "{plan}");
}

#[test]
fn the_status_counts_terminating_pods_and_keeps_foreign_conditions() {
    let plan = plan(
        r#"sts db status.conditions=[{"type":"Backup","status":"True"}]
           pod db-0 owner=db ready deleting"#,
    );
    assert!(plan.contains("availableReplicas=1") && plan.contains("Backup=True"), "{plan}");
}

#[test]
fn a_negative_history_limit_keeps_all_revisions() {
    let with_limit = |limit: i8| {
        deletions(&format!(
            "sts db replicas=0 spec.revisionHistoryLimit={limit}\n controllerrevision old owner=db data={{}}"
        ))
    };
    assert_eq!([-1, 0].map(|limit| with_limit(limit).len()), [0, 1]);
}

const DATA: &str = r#"data={"spec":{"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"name":"c","image":"i"}]}}}}"#;

#[test]
fn a_revision_of_an_older_kubernetes_is_recognized() {
    let data = DATA.replace(r#""labels""#, r#""creationTimestamp":null,"labels""#);
    let plan = plan(&format!("sts db replicas=0\n controllerrevision imported owner=db {data}"));
    assert!(plan.contains("updateRevision=imported"), "{plan}");
}

#[test]
fn a_revision_of_another_owner_blocks_no_pod() {
    let first_step = |data: &str| {
        let situation = format!("sts db\n configmap other\n controllerrevision db-7dbbfb5bf8 owner=other {data}");
        testing::outline(&CONTROLLER, &situation).remove(0)
    };
    assert_eq!([DATA, "data={}"].map(first_step), ["create pod/db-0", "create controllerrevision/db-7dbbfb5bf9"]);
}

#[test]
fn a_claim_that_goes_with_its_set_is_owned_from_the_start() {
    let set = r#"sts db spec.volumeClaimTemplates=[{"metadata":{"name":"data"}}] spec.persistentVolumeClaimRetentionPolicy={"whenDeleted":"Delete"}"#;
    let claims = testing::created(testing::first_plan(&CONTROLLER, set), &PERSISTENT_VOLUME_CLAIM);
    assert_eq!(claims[0].items("metadata.ownerReferences")[0].text("uid"), "sts-db");
}

#[test]
fn a_set_waits_for_a_foreign_pod_that_has_a_member_name() {
    let steps = |marks: &str| testing::outline(&CONTROLLER, &format!("{PARALLEL}\n pod db-0 {marks}"))[1..3].join(", ");
    assert_eq!(steps(""), "event statefulset/db, create pod/db-1");
    assert_eq!(steps("deleting"), "create pod/db-1, resume");

    let gone = Change { before: testing::situation("pod db-0").pop(), after: None };
    assert_eq!(namesake_of_gone_pod(&testing::snapshot(PARALLEL), &gone), [STATEFUL_SET.key("default", "db")]);
}

#[test]
fn an_owned_pod_without_a_member_name_is_released() {
    let releases = |set: &str| plan(&format!("{set}\n pod debug owner=db")).contains("patch pod/debug");
    assert_eq!(["sts db", "sts db deleting"].map(releases), [true, false]);
}

#[test]
fn a_default_that_the_revision_lacks_is_no_new_template() {
    let keeps_revision = |field: &str| {
        let set = format!("sts db replicas=0 spec.template.spec.{field}");
        plan(&format!("{set}\n controllerrevision older owner=db {DATA}")).contains("updateRevision=older")
    };
    assert!(keeps_revision("dnsPolicy=ClusterFirst"));
    assert!(!keeps_revision("dnsPolicy=Default"));
}
