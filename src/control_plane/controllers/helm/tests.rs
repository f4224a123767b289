//! Jobs from charts. `tests/api/helm.rs` has the life cycle.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::*;
use skiff_object::{Object, Revision, Timestamp};

fn object(kind: &Kind, name: &str, tree: Tree) -> ObjectRef {
    Object::new(kind.key("default", name), Revision(1), tree.to_string().into())
}

fn objects(spec: &Tree, others: Vec<ObjectRef>) -> Result<job::Objects, String> {
    let (chart, snap) = (object(&CHART, "web", json!({"spec": spec})), Snapshot::of(others, Timestamp::UNIX_EPOCH));
    job::objects(&snap, &Chart::read(&snap, &chart), &JobSettings::default())
}

fn secret(content: &str) -> ObjectRef {
    object(&SECRET, "s", json!({"data": {"v.yaml": BASE64_STANDARD.encode(content)}}))
}

#[test]
fn values_of_the_config_come_last() {
    let secrets = json!([{"name": "s", "keys": ["v.yaml"]}]);
    let spec = json!({"chart": "c", "valuesContent": "a: 1", "values": {"a": 2}, "valuesSecrets": secrets});
    let config = object(&CHART_CONFIG, "web", json!({"spec": {"valuesContent": "a: 4"}}));
    let made = objects(&spec, vec![secret("a: 3"), config]).unwrap();
    let decode = |file: &Tree| String::from_utf8(BASE64_STANDARD.decode(file.as_str().unwrap()).unwrap()).unwrap();
    let files: Vec<String> = made.inputs[1].1.map("data").unwrap().iter().map(|(_, file)| decode(file)).collect();
    assert_eq!(files, ["a: 1", r#"{"a":2}"#, "a: 3", "a: 4"]);
}

#[test]
fn a_changed_secret_runs_the_job_again_unless_updates_are_ignored() {
    for ignores in [false, true] {
        let spec =
            json!({"chart": "c", "valuesSecrets": [{"name": "s", "keys": ["v.yaml"], "ignoreUpdates": ignores}]});
        let [old, new] = ["a: 1", "a: 2"].map(|content| objects(&spec, vec![secret(content)]).unwrap().hash);
        assert_eq!(old == new, ignores);
        assert_eq!(objects(&spec, Vec::new()).is_ok(), ignores);
    }
}

#[test]
fn text_in_set_stays_text() {
    let made =
        objects(&json!({"chart": "c", "set": {"a": 1, "b": "True", "c": r"007,x\,$(NAME)"}}), Vec::new()).unwrap();
    let arguments = &made.job.items("spec.template.spec.containers")[0].items("args")[3..];
    assert_eq!(json!(arguments), json!(["--set", "a=1", "--set", "b=True", "--set-string", r"c=007\,x\,$$(NAME)"]));
}

#[test]
fn invalid_specs_name_the_field() {
    for (spec, expected) in [
        (json!({}), "set spec.chart"),
        (json!({"chartContent": "?"}), "spec.chartContent is not base64"),
        (json!({"chart": "c", "valuesContent": "a: ["}), "valuesContent of the HelmChart"),
    ] {
        assert!(objects(&spec, Vec::new()).err().unwrap().starts_with(expected), "{spec}");
    }
    assert!(objects(&json!({"chartContent": "YWJj\r\nZGVm\r\n"}), Vec::new()).is_ok());
}

#[test]
fn charts_of_other_controllers_are_left_alone() {
    for (manager, steps) in [("helm-controller", 0), (MANAGER, 1)] {
        let chart = object(&CHART, "web", json!({"metadata": {"annotations": {MANAGED_BY: manager}}}));
        let mut plan = Plan::default();
        reconcile(&Snapshot::of([chart.clone()], Timestamp::UNIX_EPOCH), chart.key(), &mut plan);
        assert_eq!(plan.steps.len(), steps);
    }
}

#[test]
fn only_a_retry_asks_for_the_status_of_the_release() {
    let config = || object(&CHART_CONFIG, "web", json!({"spec": {"failurePolicy": "retry"}}));
    for (policy, others, asks) in [("retry", vec![], true), ("abort", vec![config()], true), ("abort", vec![], false)] {
        let made = objects(&json!({"chart": "c", "failurePolicy": policy}), others).unwrap();
        let script = &made.job.items("spec.template.spec.containers")[0].items("command")[2];
        assert_eq!(script.as_str().unwrap().contains("helm status"), asks, "{policy}");
    }
}

#[test]
fn the_values_secret_of_an_older_k3s_is_replaced() {
    for (kind, file, is_replaced) in [
        ("Opaque", "values-01_HelmChart.yaml", true),
        ("Opaque", "password", false),
        (values::SECRET_TYPE, "values-0000.yaml", false),
    ] {
        let chart = object(&CHART, "web", json!({"metadata": {"finalizers": [FINALIZER]}, "spec": {"chart": "c"}}));
        let secret = object(&SECRET, "chart-values-web", json!({"type": kind, "data": {file: ""}}));
        let mut plan = Plan::default();
        reconcile(&Snapshot::of([chart.clone(), secret.clone()], Timestamp::UNIX_EPOCH), chart.key(), &mut plan);
        assert_eq!(matches!(&plan.steps[0], Step::Delete { key, .. } if key == secret.key()), is_replaced, "{file}");
    }
}

/// What the controller does to a Job of release 0.3 whose chart has no policy.
fn is_old_job_replaced(conditions: &Tree) -> bool {
    // The hash that release 0.3 gives this chart.
    const HASH: &str = "07b926e301dd848801280962a04777edcf728a6f4d013cf6920922a0b39a98e0";
    let metadata = json!({"uid": "u", "finalizers": [FINALIZER]});
    let chart = object(&CHART, "web", json!({"metadata": metadata, "spec": {"chart": "c"}}));
    let owner =
        json!({"apiVersion": CHART.api_version(), "kind": "HelmChart", "name": "web", "uid": "u", "controller": true});
    let metadata = json!({"uid": "j", "annotations": {CONFIG_HASH: HASH}, "ownerReferences": [owner]});
    let job = object(&JOB, "helm-install-web", json!({"metadata": metadata, "status": {"conditions": conditions}}));

    let mut plan = Plan::default();
    reconcile(&Snapshot::of([chart.clone(), job.clone()], Timestamp::UNIX_EPOCH), chart.key(), &mut plan);
    plan.steps.iter().any(|step| matches!(step, Step::Delete { key, .. } if key == job.key()))
}

#[test]
fn an_upgrade_of_skiff_replaces_only_jobs_that_could_still_uninstall() {
    assert!(is_old_job_replaced(&json!([])));
    assert!(!is_old_job_replaced(&json!([{"type": "Complete", "status": "True"}])));
}

#[test]
fn a_policy_that_the_definition_filled_in_does_not_uninstall() {
    let schema = json!({"properties": {"spec": {"properties": {"failurePolicy": {"default": "reinstall"}}}}});
    let definition = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}}).to_string();
    let of_k3s = [&CHART, &CHART_CONFIG].map(|kind| {
        let key = skiff_object::kind::CUSTOM_RESOURCE_DEFINITION.key("", kind.resource().as_str());
        Object::new(key, Revision(1), definition.clone().into())
    });
    let variable = |metadata: &Tree, policy: &str, others: &[ObjectRef]| {
        let chart = object(&CHART, "web", json!({"metadata": metadata, "spec": {"failurePolicy": policy}}));
        let snap = Snapshot::of(others.to_vec(), Timestamp::UNIX_EPOCH);
        policy::Policy::chosen(&snap, &Chart::read(&snap, &chart)).variable().to_owned()
    };
    let owned_by = |operation: &str| json!({"managedFields": [{"operation": operation, "fieldsV1": {"f:spec": {"f:failurePolicy": {}}}}]});
    let applied = |text: &str| json!({"annotations": {"kubectl.kubernetes.io/last-applied-configuration": text}});

    assert_eq!(variable(&json!({}), "reinstall", &[]), "reinstall");
    for (metadata, expected) in [
        (owned_by("Update"), "retry"),
        (owned_by("Apply"), "reinstall"),
        (applied(r#"{"spec":{}}"#), "retry"),
        (applied(r#"{"spec":{"failurePolicy":"reinstall"}}"#), "reinstall"),
    ] {
        assert_eq!(variable(&metadata, "reinstall", &of_k3s), expected, "{metadata}");
    }

    let config = object(&CHART_CONFIG, "web", json!({"spec": {"failurePolicy": "reinstall"}}));
    assert_eq!(variable(&json!({}), "abort", &[of_k3s[1].clone(), config]), "abort");
}

#[test]
fn a_release_that_another_chart_declares_is_not_uninstalled() {
    let metadata = json!({"deletionTimestamp": "2027-01-01T00:00:00Z", "finalizers": [FINALIZER]});
    let chart = object(&CHART, "web", json!({"metadata": metadata, "spec": {"chart": "c"}}));
    for (target, uninstalls) in [("default", false), ("elsewhere", true)] {
        let other = json!({"spec": {"chart": "c", "targetNamespace": target}});
        let other = Object::new(CHART.key("kube-system", "web"), Revision(1), other.to_string().into());

        let mut plan = Plan::default();
        reconcile(&Snapshot::of([chart.clone(), other], Timestamp::UNIX_EPOCH), chart.key(), &mut plan);
        assert_eq!(plan.steps.iter().any(|step| matches!(step, Step::Create { .. })), uninstalls, "{target}");
    }
}

#[test]
fn a_chart_runs_only_where_nobody_else_can_take_its_job_over() {
    let verdict = |verb: &str, resource: &str, release: &str| {
        let chart = object(&CHART, "web", json!({}));
        let role = object(&ROLE, "r", json!({"rules": [{"verbs": [verb], "resources": [resource]}]}));
        let annotations = json!({"meta.helm.sh/release-name": release});
        let binding = json!({"metadata": {"annotations": annotations}, "roleRef": {"kind": "Role", "name": "r"}});
        let snap = Snapshot::of([chart.clone(), role, object(&ROLE_BINDING, "b", binding)], Timestamp::UNIX_EPOCH);
        tenants::objection(&snap, &Chart::read(&snap, &chart)).is_none()
    };

    assert!(verdict("get", "pods", "") && verdict("update", "leases", "") && verdict("create", "pods", "web"));
    assert!(!verdict("create", "pods/exec", "") && !verdict("*", "*", "") && !verdict("create", "pods", "other"));
    assert!(!verdict("patch", "rolebindings", "web"));
}
