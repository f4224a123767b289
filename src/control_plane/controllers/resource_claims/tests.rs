//! Tests of the controllers of ResourceClaims.

use expect_test::{Expect, expect};

use super::{eviction, generate, release};
use crate::testing::{check, check_key};
use skiff_object::kind::POD;

const TEMPLATED: &str = r#"pod web spec.resourceClaims=[{"name":"gpu","resourceClaimTemplateName":"t"}]"#;
const NAMING: &str = r#"pod web spec.resourceClaims=[{"name":"gpu","resourceClaimName":"c"}]"#;
const OURS: &str = "finalizer=resource.kubernetes.io/delete-protection";
const ALLOCATED: &str = r#"status.allocation.devices.results=[{"driver":"d","pool":"p","device":"a"}]"#;
const RESERVED: &str = r#"status.reservedFor=[{"resource":"pods","name":"web","uid":"pod-web"}]"#;

#[track_caller]
fn check_generate(situation: &str, expect: Expect) {
    check_key(&generate::CONTROLLER, &POD.key("default", "web"), situation, expect);
}

#[test]
fn a_claim_is_made_once_and_then_named_in_the_status() {
    let template = "resourceclaimtemplate t spec.metadata.labels.a=b spec.spec={}";
    check_generate(
        TEMPLATED,
        expect![[r#"
        event pod/web Warning FailedResourceClaimCreation: PodResourceClaim gpu: resource claim template "t" not found
    "#]],
    );
    check_generate(
        &format!("{TEMPLATED}\n {template}"),
        expect![[r#"
        create resourceclaim/web-gpu-* resource.kubernetes.io/pod-claim-name=gpu a=b
    "#]],
    );

    let made = "resourceclaim web-gpu-x owner=web annotations=resource.kubernetes.io/pod-claim-name:gpu";
    check_generate(
        &format!("{TEMPLATED}\n {template}\n {made}"),
        expect![[r#"
        patch pod/web/status {"metadata":{"uid":"pod-web"},"status":{"resourceClaimStatuses":[{"name":"gpu","resourceClaimName":"web-gpu-x"}]}}
    "#]],
    );
    let named = r#"status.resourceClaimStatuses=[{"name":"gpu","resourceClaimName":"web-gpu-x"}]"#;
    check_generate(&format!("{TEMPLATED} {named}\n {template}\n {made}"), expect![[""]]);
}

#[test]
fn a_pod_that_bypassed_the_scheduler_gets_its_allocated_claim() {
    check_generate(
        &format!("{NAMING} node=n1\n resourceclaim c {ALLOCATED}"),
        expect![[r#"
        status resourceclaim/c allocation={"devices":{"results":[{"device":"a","driver":"d","pool":"p"}]}} reservedFor=[{"name":"web","resource":"pods","uid":"pod-web"}]
    "#]],
    );
    check_generate(&format!("{NAMING} node=n1\n resourceclaim c"), expect![[""]]);
    check_generate(&format!("{NAMING}\n resourceclaim c {ALLOCATED}"), expect![[""]]);
}

#[test]
fn devices_are_freed_after_the_last_pod_has_ended() {
    let claim = format!("resourceclaim c {OURS} {ALLOCATED} {RESERVED}");
    check(&release::CONTROLLER, &format!("{claim}\n {NAMING} node=n1 deleting"), expect![[""]]);
    check(
        &release::CONTROLLER,
        &format!("{claim}\n {NAMING} node=n1 phase=Succeeded"),
        expect![[r#"
        status resourceclaim/c
    "#]],
    );
    check(
        &release::CONTROLLER,
        &claim,
        expect![[r#"
        abort if exists: pod/web
        status resourceclaim/c
    "#]],
    );
}

#[test]
fn foreign_allocations_and_consumers_are_kept() {
    check(
        &release::CONTROLLER,
        &format!("resourceclaim c {ALLOCATED} {RESERVED}"),
        expect![[r#"
        abort if exists: pod/web
        status resourceclaim/c allocation={"devices":{"results":[{"device":"a","driver":"d","pool":"p"}]}} reservedFor=[]
    "#]],
    );
    let other = r#"status.reservedFor=[{"apiGroup":"a.io","resource":"vms","name":"v","uid":"1"}]"#;
    check(&release::CONTROLLER, &format!("resourceclaim c deleting {OURS} {ALLOCATED} {other}"), expect![[""]]);
}

#[test]
fn the_finalizer_stays_while_the_scheduler_may_allocate() {
    check(&release::CONTROLLER, &format!("resourceclaim c {OURS}\n {NAMING}"), expect![[""]]);
    check(
        &release::CONTROLLER,
        &format!("resourceclaim c {OURS}"),
        expect![[r#"
            update resourceclaim/c metadata.finalizers=[]
        "#]],
    );
    check(
        &release::CONTROLLER,
        &format!("resourceclaim c {OURS} deleting\n {NAMING}"),
        expect![[r#"
            update resourceclaim/c metadata.finalizers=[]
        "#]],
    );
}

#[test]
fn a_generated_claim_is_deleted_when_its_pod_has_ended() {
    check(
        &release::CONTROLLER,
        &format!("{TEMPLATED} phase=Failed\n resourceclaim c owner=web"),
        expect![[r#"
        delete resourceclaim/c
    "#]],
    );
    check(&release::CONTROLLER, &format!("{TEMPLATED}\n resourceclaim c owner=web"), expect![[""]]);
}

#[track_caller]
fn check_eviction(tolerations: &str, tainted: &str, expect: Expect) {
    let results = format!(r#"[{{"driver":"d","pool":"p","device":"a","tolerations":[{tolerations}]}}]"#);
    let situation =
        format!("{NAMING} node=n1\n resourceclaim c {RESERVED} status.allocation.devices.results={results}");
    check_key(&eviction::CONTROLLER, &POD.key("default", "web"), &format!("{situation}\n {tainted}"), expect);
}

#[test]
fn a_tainted_device_evicts_its_pods_when_their_toleration_ends() {
    let taint = r#"{"key":"k","effect":"NoExecute","timeAdded":"2027-01-15T07:59:00Z"}"#;
    let slice =
        format!(r#"resourceslice s spec.driver=d spec.pool.name=p spec.devices=[{{"name":"a","taints":[{taint}]}}]"#);
    let tolerating = |limit: &str| format!(r#"{{"key":"k","effect":"NoExecute"{limit}}}"#);

    check_eviction(
        "",
        &slice,
        expect![[r#"
            patch pod/web/status {"metadata":{"uid":"pod-web"},"status":{"conditions":[{"lastTransitionTime":"2027-01-15T08:00:00Z","message":"Device Taint manager: deleting due to NoExecute taint","observedGeneration":1,"reason":"DeletionByDeviceTaintManager","status":"True","type":"DisruptionTarget"}]}}
            event pod/web Normal DeviceTaintManagerEviction: Marking for deletion Pod default/web
            delete pod/web
        "#]],
    );
    check_eviction(
        &tolerating(r#","tolerationSeconds":90"#),
        &slice,
        expect![[r#"
        again after 30.01s
    "#]],
    );
    check_eviction(&tolerating(""), &slice, expect![[""]]);

    let repaired = "resourceslice new spec.driver=d spec.pool.name=p spec.pool.generation=1";
    check_eviction("", &format!("{slice}\n {repaired}"), expect![[""]]);
    let rule = |device| format!("devicetaintrule r spec.deviceSelector.device={device} spec.taint={taint}");
    check_eviction(
        &tolerating(r#","tolerationSeconds":90"#),
        &rule("a"),
        expect![[r#"
        again after 30.01s
    "#]],
    );
    check_eviction("", &rule("b"), expect![[""]]);
}
