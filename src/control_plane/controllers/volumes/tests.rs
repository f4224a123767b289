//! Tests of binding, reclaiming and attaching.

use std::sync::Arc;
use std::time::Duration;

use expect_test::expect;

use super::protection::{self, PROTECTION};
use super::{attach, claims, expand, matcher, reclaim};
use crate::runtime::Plan;
use crate::testing::{NOW, check, plan_of, situation, snapshot};
use skiff_client::Snapshot;
use skiff_client::volumes::BIND_COMPLETED;
use skiff_client::volumes::attachment::AttachableId;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, STORAGE_CLASS};
use skiff_object::{Timestamp, TreePath};

const CLAIM: &str = r#"pvc data spec.accessModes=["ReadWriteOnce"] spec.resources={"requests":{"storage":"1Gi"}} spec.storageClassName="""#;
const BINDS_RESERVED: &str = "update persistentvolume/a spec.claimRef.apiVersion=v1 spec.claimRef.kind=PersistentVolumeClaim \
    spec.claimRef.resourceVersion=1 spec.claimRef.uid=pvc-data\n";
const FOR_CLAIM: &str = r#"spec.claimRef={"namespace":"default","name":"data","uid":"pvc-data"}"#;

/// `CLAIM→VOLUME` for each match in the class without a name.
fn matches(situation: &str) -> String {
    let mut plan = Plan::default();
    (matcher::CONTROLLER.reconcile)(&snapshot(situation), &STORAGE_CLASS.key("", ""), &mut plan);
    let pairs = plan.steps.iter().map(|step| match step {
        crate::runtime::plan::Step::Update { object, .. } => {
            format!("{}→{}", object.text("spec.claimRef.name"), object.text("metadata.name"))
        }
        other => other.to_string(),
    });
    pairs.collect::<Vec<_>>().join(" ")
}

fn free(name: &str, more: &str) -> String {
    format!("pv {name} phase=Available {FITS} {more}\n")
}

#[test]
fn the_smallest_volume_with_the_fewest_access_modes_is_taken() {
    let volumes = [
        free("big", "spec.capacity.storage=9Gi"),
        free("fit", "spec.capacity.storage=3Gi"),
        free("shared", r#"spec.accessModes=["ReadWriteOnce","ReadWriteMany"]"#),
        free("wee", "spec.capacity.storage=1Mi"),
    ];
    assert_eq!(matches(&format!("{CLAIM}\n{}", volumes.concat())), "data→fit");
}

#[test]
fn a_volume_that_differs_in_one_respect_is_not_taken() {
    assert_eq!(matches(&format!("{CLAIM}\n{}", free("a", ""))), "data→a");
    for (claim, volume) in [
        ("", "spec.storageClassName=other"),
        ("", "annotations=volume.beta.kubernetes.io/storage-class:other"),
        ("", "spec.volumeMode=Block"),
        ("", r#"spec.accessModes=["ReadOnlyMany"]"#),
        ("", "spec.volumeAttributesClassName=gold"),
        ("", "phase=Released"),
        ("", "deleting"),
        ("", r#"spec.claimRef={"namespace":"default","name":"other"}"#),
        ("spec.volumeAttributesClassName=gold", ""),
        ("selector=tier:fast", "labels=tier:slow"),
        (r#"spec.dataSourceRef={"kind":"Seed","name":"s"}"#, ""),
        ("deleting", ""),
    ] {
        assert_eq!(matches(&format!("{CLAIM} {claim}\n{}", free("a", volume))), "", "{claim} {volume}");
    }
}

#[test]
fn claims_get_different_volumes_and_none_gets_two() {
    let claims = ["a", "b", "c", "data"].map(|name| CLAIM.replace("data", name)).join("\n");
    let volumes = [free("x", ""), free("y", ""), free("z", "")].concat();
    let reserved = format!(r#"pv own {FITS} spec.claimRef={{"namespace":"default","name":"b"}}"#);
    assert_eq!(matches(&format!("{claims}\n{volumes}{reserved}")), "a→x c→y data→z");
}

#[test]
fn a_reserved_volume_must_satisfy_its_claim_except_for_the_class() {
    let reserved = format!(
        r#"{CLAIM}
 pv a {FITS} spec.claimRef={{"namespace":"default","name":"data"}}"#
    );
    assert_eq!(claim_plan("data", &format!("{reserved} spec.storageClassName=other")), BINDS_RESERVED);
    for flaw in ["spec.capacity.storage=1Mi", "spec.volumeMode=Block"] {
        let plan = claim_plan("data", &format!("{reserved} {flaw}"));
        assert!(plan.contains("VolumeMismatch") && !plan.contains("update"), "{plan}");
    }
}

#[test]
fn only_a_claim_without_a_class_gets_the_newest_default() {
    const DEFAULT: &str = "annotations=storageclass.kubernetes.io/is-default-class:true";
    let classes = format!("storageclass a {DEFAULT} age=9\n storageclass b {DEFAULT} age=5\n storageclass c age=1");
    let assigned = |claim: &str| {
        let mut plan = Plan::default();
        let key = PERSISTENT_VOLUME_CLAIM.key("default", "data");
        (claims::CONTROLLER.reconcile)(&snapshot(&format!("{classes}\n{claim}")), &key, &mut plan);
        match plan.steps.first() {
            Some(crate::runtime::plan::Step::Update { object, .. }) => object.text("spec.storageClassName").to_owned(),
            _ => String::new(),
        }
    };
    assert_eq!(assigned("pvc data"), "b");
    assert_eq!(assigned(CLAIM), "");
}

#[test]
fn a_released_volume_fails_if_nothing_can_apply_its_policy() {
    const PROVISIONED: &str = "annotations=pv.kubernetes.io/provisioned-by:example.com/nas";
    for (policy, more, fails) in [
        ("Retain", "", false),
        ("Recycle", "", true),
        ("Delete", "", true),
        ("Delete", PROVISIONED, false),
        ("Delete", "spec.csi.driver=d", false),
    ] {
        let volume = format!("pv a phase=Released {FOR_CLAIM} spec.persistentVolumeReclaimPolicy={policy} {more}");
        let plan = plan_of(&reclaim::CONTROLLER, &PERSISTENT_VOLUME.key("", "a"), &volume);
        assert_eq!(plan.contains("phase=Failed"), fails, "{volume}: {plan}");
    }

    let plan = plan_of(&reclaim::CONTROLLER, &PERSISTENT_VOLUME.key("", "a"), "pv a phase=Failed");
    assert!(plan.contains("phase=Available"), "{plan}");
}

#[test]
fn a_volume_is_freed_when_its_claim_has_got_another() {
    let plan = |more: &str| {
        let situation = format!("{CLAIM} spec.volumeName=b\n pv a phase=Bound {FOR_CLAIM} {more}");
        plan_of(&reclaim::CONTROLLER, &PERSISTENT_VOLUME.key("", "a"), &situation)
    };
    assert!(plan("").starts_with("update persistentvolume/a"));
    let provisioned = "annotations=pv.kubernetes.io/provisioned-by:d spec.persistentVolumeReclaimPolicy=Delete";
    assert!(plan(provisioned).contains("phase=Released"));
}

#[test]
fn a_claim_that_nothing_can_expand_is_told_so() {
    let plan = |source: &str| {
        let volume = format!("pv a {FOR_CLAIM} spec.capacity.storage=1Mi {source}");
        let situation = format!("{CLAIM} phase=Bound spec.volumeName=a\n {volume}");
        plan_of(&expand::CONTROLLER, &PERSISTENT_VOLUME_CLAIM.key("default", "data"), &situation)
    };
    assert!(plan("").contains("VolumeResizeFailed"));
    assert!(plan("spec.csi.driver=d").contains("ExternalExpanding"));
}

#[test]
fn binding_records_the_volumes_attributes_class() {
    let text = format!(
        r#"{CLAIM} phase=Pending spec.volumeName=a metadata.annotations={{"{BIND_COMPLETED}":"yes"}}
            pv a phase=Bound spec.volumeAttributesClassName=gold spec.claimRef={{"namespace":"default","name":"data","uid":"pvc-data"}}"#
    );
    let plan = plan_of(&claims::CONTROLLER, &PERSISTENT_VOLUME_CLAIM.key("default", "data"), &text);
    assert!(plan.contains("currentVolumeAttributesClassName=gold"), "{plan}");
}

#[test]
fn a_volume_whose_claim_is_gone_is_released() {
    check(
        &reclaim::CONTROLLER,
        r#"pv a spec.claimRef={"namespace":"default","name":"x","uid":"u"} phase=Bound"#,
        expect![[r#"
                abort if exists: persistentvolumeclaim/x
                status persistentvolume/a phase=Released
            "#]],
    );
    check(
        &reclaim::CONTROLLER,
        "pv a",
        expect![[r#"
            status persistentvolume/a phase=Available
        "#]],
    );
}

/// The plan for the claim `default/NAME`.
fn claim_plan(name: &str, situation: &str) -> String {
    plan_of(&claims::CONTROLLER, &PERSISTENT_VOLUME_CLAIM.key("default", name), situation)
}

#[test]
fn a_deleted_claim_stays_while_a_pod_may_have_it_mounted() {
    const OWN: &str = r#"spec.volumes=[{"name":"v","ephemeral":{}}]"#;
    const NAMED: &str = r#"spec.volumes=[{"name":"v","persistentVolumeClaim":{"claimName":"p-v"}}]"#;
    for (volumes, pod, claim, stays) in [
        (OWN, "node=n1 ready", "owner=p", true),
        (OWN, "node=n1 deleting metadata.deletionGracePeriodSeconds=30", "owner=p", true),
        (OWN, "node=n1 deleting metadata.deletionGracePeriodSeconds=0", "owner=p", false),
        (OWN, "node=n1 phase=Succeeded", "owner=p", false),
        (OWN, "node=n1", "", false),
        (OWN, "", "owner=p", false),
        (NAMED, "node=n1", "", true),
        (NAMED, "", "", false),
    ] {
        let situation = format!("pod p {volumes} {pod}\n pvc p-v deleting finalizer={PROTECTION} {claim}");
        let plan = claim_plan("p-v", &situation);
        assert_eq!(plan.is_empty(), stays, "{situation}");
        assert!(stays || plan.starts_with("abort if cache of pods"), "{plan}");
    }
}

#[test]
fn a_deleted_local_claim_stays_until_it_has_been_copied() {
    const VOLUME: &str =
        "pv a spec.claimRef.uid=pvc-old annotations=pv.kubernetes.io/provisioned-by:rancher.io/local-path";
    const CLONE: &str = concat!(
        "storageclass c .provisioner=rancher.io/local-path\n pvc new spec.storageClassName=c ",
        r#"spec.dataSource={"kind":"PersistentVolumeClaim","name":"old"}"#,
    );
    for (change, stays) in
        [("", true), ("spec.volumeName=b", false), ("deleting", false), ("spec.dataSource.name=x", false)]
    {
        let situation =
            format!("{VOLUME}\n pvc old spec.volumeName=a deleting finalizer={PROTECTION}\n {CLONE} {change}");
        let plan = claim_plan("old", &situation);
        assert_eq!(plan.contains("ClaimDeletePending"), stays, "{plan}");
        assert_eq!(plan.contains("abort if cache of pods"), !stays, "{plan}");
    }
}

#[test]
fn a_claim_or_volume_that_has_lost_its_finalizer_gets_it_back() {
    let claim = |more: &str| {
        plan_of(&protection::CLAIMS, &PERSISTENT_VOLUME_CLAIM.key("default", "data"), &format!("pvc data {more}"))
    };
    assert_eq!(
        claim("finalizer=other"),
        format!("update persistentvolumeclaim/data metadata.finalizers=[\"other\",\"{PROTECTION}\"]\n")
    );
    assert_eq!(claim(&format!("finalizer={PROTECTION}")), "");
    assert_eq!(claim("deleting"), "");

    let volume = |more: &str| plan_of(&protection::VOLUMES, &PERSISTENT_VOLUME.key("", "a"), &format!("pv a {more}"));
    assert_eq!(volume(""), format!("update persistentvolume/a metadata.finalizers=[\"{}\"]\n", reclaim::PROTECTION));
    assert_eq!(volume(&format!("finalizer={}", reclaim::PROTECTION)), "");
}

const FITS: &str = r#"spec.capacity={"storage":"2Gi"} spec.accessModes=["ReadWriteOnce"]"#;

#[test]
fn a_claim_with_a_data_source_takes_only_a_volume_that_was_made_for_it() {
    let situation = format!(
        r#"{CLAIM} spec.dataSourceRef={{"kind":"Seed","name":"s"}}
            pv a {FITS}"#
    );
    let plan = claim_plan("data", &situation);
    assert!(plan.starts_with("event persistentvolumeclaim/data Warning ProvisioningFailed"), "{plan}");

    let populated = format!(r#"{situation} spec.claimRef={{"namespace":"default","name":"data"}}"#);
    assert_eq!(claim_plan("data", &populated), BINDS_RESERVED);
}

#[test]
fn a_claim_gets_the_volume_that_it_names_only_if_that_fits_and_is_free() {
    const TAKEN: &str = r#"spec.claimRef={"namespace":"default","name":"data","uid":"earlier"}"#;
    for (phase, volume, expected) in [
        ("Pending", "", "update persistentvolume/a"),
        ("Pending", "spec.storageClassName=payroll", "storageClassName does not match"),
        ("Pending", "spec.capacity.storage=1Mi", "too small"),
        ("Pending", "spec.volumeMode=Block", "incompatible volumeMode"),
        ("Pending", "deleting", "marked for deletion"),
        ("Pending", TAKEN, "already bound to a different claim"),
        ("Bound", TAKEN, "phase=Lost"),
    ] {
        let plan = claim_plan("data", &format!("{CLAIM} phase={phase} spec.volumeName=a\n pv a {FITS} {volume}"));
        assert!(plan.contains(expected), "{volume}: {plan}");
    }
}

const USES: &str = r#"spec.volumes=[{"name":"v","persistentVolumeClaim":{"claimName":"data"}}]"#;
const BOUND: &str = "phase=Bound spec.volumeName=a annotations=pv.kubernetes.io/bind-completed:yes";
const LISTED: &str = r#"status.volumesAttached=[{"name":"kubernetes.io/csi/d^h"}]"#;
const IN_USE: &str = r#"status.volumesInUse=["kubernetes.io/csi/d^h"]"#;

fn disk() -> AttachableId {
    AttachableId::Csi { driver: "d".into(), handle: "h".into() }
}

fn with_disk(more: &str) -> String {
    let volume = format!(r#"pv a {FOR_CLAIM} {FITS} spec.csi={{"driver":"d","volumeHandle":"h"}}"#);
    format!("{CLAIM} spec.volumeName=a\n {volume}\n {more}")
}

fn attachment(node: &str) -> String {
    let name = disk().attachment_name(node).unwrap();
    format!("volumeattachment {name} spec.nodeName={node} spec.source.persistentVolumeName=a")
}

/// The steps, with the names of nodes for those of their attachments.
fn attach_plan(more: &str) -> String {
    let plan = plan_of(&attach::CONTROLLER, &attach::key_of(&disk()), &with_disk(more));
    ["n1", "n2"].iter().fold(plan, |plan, node| plan.replace(&disk().attachment_name(node).unwrap(), node))
}

#[test]
fn a_volume_is_attached_and_then_listed_on_the_node_of_its_pod() {
    let pod = format!("node n1 ready\n pod p node=n1 {USES}");
    assert!(attach_plan(&pod).starts_with("create volumeattachment/n1"));
    assert_eq!(attach_plan(&format!("{pod}\n csidriver d spec.attachRequired=false")), "");
    assert_eq!(attach_plan(&format!("{pod}\n {}", attachment("n1"))), "");

    let failed = attach_plan(&format!("{pod}\n {} status.attachError.message=quota", attachment("n1")));
    assert!(failed.contains("FailedAttachVolume") && failed.contains("quota"), "{failed}");
    let attached = attach_plan(&format!("{pod}\n {} status.attached=true", attachment("n1")));
    assert!(attached.starts_with("status node/n1") && attached.contains("SuccessfulAttachVolume"), "{attached}");
}

#[test]
fn an_exclusive_volume_goes_to_one_node_at_a_time() {
    let pods = format!("node n1 ready\n node n2 ready\n pod p node=n1 {USES}\n pod q node=n2 {USES}");
    let plan = attach_plan(&pods);
    assert!(plan.matches("create").count() == 1 && plan.contains("already used by pod(s) p"), "{plan}");

    let leaving = format!("node n1 ready\n node n2 ready\n pod p node=n1 {USES}\n {} deleting", attachment("n2"));
    let plan = attach_plan(&leaving);
    assert!(!plan.contains("create") && plan.contains("Multi-Attach"), "{plan}");
}

#[test]
fn a_volume_is_detached_only_after_it_is_unmounted_and_unlisted() {
    const FENCED: &str = r#"spec.taints=[{"key":"node.kubernetes.io/out-of-service"}]"#;
    let plan = |node: &str| attach_plan(&format!("node n1 {node}\n {} status.attached=true", attachment("n1")));

    assert_eq!(plan(&format!("ready {LISTED} {IN_USE}")), "");
    assert_eq!(plan(&format!("ready {IN_USE}")), "");
    for node in [format!("ready {LISTED}"), format!("{FENCED} {LISTED} {IN_USE}")] {
        assert!(plan(&node).starts_with("status node/n1") && !plan(&node).contains("delete"), "{}", plan(&node));
    }
    assert_eq!(plan("ready"), "delete volumeattachment/n1\n");
    assert_eq!(
        attach_plan("node n1 ready\n volumeattachment other spec.nodeName=n1 spec.source.persistentVolumeName=a"),
        ""
    );
}

#[test]
fn a_dead_or_deleted_node_keeps_its_volume_for_six_minutes() {
    for node in [format!("node n1 {IN_USE}"), String::new()] {
        let objects = situation(&with_disk(&format!("{node}\n {} status.attached=true", attachment("n1"))));
        let mut attempts = Default::default();

        for (seconds, is_detached) in [(0, false), (359, false), (360, true)] {
            let mut plan = Plan::new(Arc::default(), None);
            plan.attempts = attempts;
            let snap = Snapshot::of(objects.clone(), Timestamp::from_secs(NOW) + Duration::from_secs(seconds));
            (attach::CONTROLLER.reconcile)(&snap, &attach::key_of(&disk()), &mut plan);
            assert_eq!(plan.to_string().starts_with("delete"), is_detached, "{seconds}: {plan}");
            attempts = plan.attempts;
        }
    }
}

#[test]
fn a_deleted_claim_holds_on_to_its_volume_while_a_pod_uses_it() {
    let plan = |claim: &str, pod: &str| {
        claim_plan(
            "data",
            &format!("{CLAIM} deleting finalizer={PROTECTION} {claim}\n pod p {USES} {pod}\n {}", free("a", "")),
        )
    };
    assert!(plan(BOUND, "node=n1").starts_with("update persistentvolume/a "));
    assert_eq!(plan("spec.volumeName=a", "node=n1"), "");
    assert!(!plan(BOUND, "").contains("persistentvolume/a"));
}

#[test]
fn the_status_of_a_claim_follows_its_volume() {
    let status = |volume: &str| {
        let claim = format!(r#"{CLAIM} {BOUND} status.capacity.storage=1Gi status.accessModes=["ReadWriteOnce"]"#);
        let mut plan = Plan::default();
        let key = PERSISTENT_VOLUME_CLAIM.key("default", "data");
        (claims::CONTROLLER.reconcile)(&snapshot(&format!("{claim}\n {volume}")), &key, &mut plan);
        plan.steps.iter().find_map(|step| match step {
            crate::runtime::plan::Step::Status { object, .. } => object.at("status").cloned(),
            _ => None,
        })
    };
    let volume = format!("pv a phase=Bound {FITS} {FOR_CLAIM}");
    assert_eq!(status(&volume), None);

    let shared = status(&format!(r#"{volume} spec.accessModes=["ReadWriteOnce","ReadWriteMany"]"#)).unwrap();
    assert_eq!((shared.items("accessModes").len(), shared.text("capacity.storage")), (2, "1Gi"));
    assert_eq!(status("").unwrap().to_string(), r#"{"phase":"Lost"}"#);
}

#[test]
fn a_claim_that_binds_late_names_the_pod_that_it_waits_for() {
    let late = format!("storageclass c .volumeBindingMode=WaitForFirstConsumer\n {CLAIM} spec.storageClassName=c");
    assert!(claim_plan("data", &late).contains("WaitForFirstConsumer"));

    let plan = claim_plan("data", &format!("{late}\n pod p {USES}\n pod q {USES} phase=Failed"));
    assert!(plan.contains("WaitForPodScheduled: waiting for pod p to"), "{plan}");
}

#[test]
fn a_volume_that_was_made_for_a_claim_and_does_not_fit_is_told_so() {
    let plan = claim_plan("data", &format!("{CLAIM}\n pv a {FITS} {FOR_CLAIM} spec.volumeMode=Block"));
    assert!(plan.contains("event persistentvolume/a Warning VolumeMismatch"), "{plan}");
}

#[test]
fn an_ephemeral_volume_attaches_only_the_pods_own_claim() {
    let plan = |owner: &str| {
        let situation = format!(
            r#"node n1 ready
               pod p node=n1 spec.volumes=[{{"name":"v","ephemeral":{{}}}}]
               pvc p-v spec.volumeName=a {owner}
               pv a spec.claimRef.uid=pvc-p-v spec.csi={{"driver":"d","volumeHandle":"h"}}"#
        );
        plan_of(&attach::CONTROLLER, &attach::key_of(&disk()), &situation)
    };
    assert!(plan("owner=p").starts_with("create volumeattachment"));
    assert_eq!(plan(""), "");
}

#[test]
fn a_deleted_pod_keeps_its_volume_whatever_its_containers_last_reported() {
    let plan = |node: &str, state: &str| {
        let pod = format!(r#"pod p node=n1 {USES} deleting status.containerStatuses=[{{"state":{{"{state}":{{}}}}}}]"#);
        attach_plan(&format!("node n1 {node}\n {pod}\n {}", attachment("n1")))
    };
    assert_eq!(plan("", "running"), "");
    assert_eq!(plan("", "waiting"), "");
    assert_eq!(plan(&format!("ready {IN_USE}"), "waiting"), "");
}

#[test]
fn a_disk_is_detached_although_its_volume_is_gone() {
    let plan = |node: &str| {
        let situation =
            format!("node n1 ready {node}\n {}\n volumeattachment other spec.nodeName=n1", attachment("n1"));
        plan_of(&attach::CONTROLLER, &attach::key_of(&disk()), &situation)
    };
    assert_eq!(plan(IN_USE), "");
    assert_eq!(plan(""), format!("delete volumeattachment/{}\n", disk().attachment_name("n1").unwrap()));
}

#[test]
fn pods_of_other_namespaces_that_have_the_disk_are_counted_but_not_named() {
    let other = r#"pvc b/data spec.volumeName=b metadata.uid=b
        pv b spec.claimRef.uid=b spec.csi={"driver":"d","volumeHandle":"h"}"#;
    let plan =
        attach_plan(&format!("node n1\n node n2\n {other}\n pod b/secret node=n1 {USES}\n pod p node=n2 {USES}"));
    assert!(plan.contains("used by 1 pod(s) in different namespaces") && !plan.contains("secret"), "{plan}");
}
