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
