//! Volumes, bindings, budgets, charts, and workloads whose pods are all ready.

use super::*;

fn node(name: &str, spec: Tree) -> ObjectRef {
    let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    object(&NODE, name, json!({"metadata": {"labels": {"disk": "ssd"}}, "spec": spec, "status": status}))
}

#[test]
fn a_claim_is_told_why_the_volume_of_its_class_does_not_fit() {
    let spec = json!({"storageClassName": "manual", "resources": {"requests": {"storage": "2Gi"}}});
    let claim = object(&PERSISTENT_VOLUME_CLAIM, "c", json!({"spec": spec}));
    let volume = |size: &str, phase: &str| {
        let spec = json!({"storageClassName": "manual", "capacity": {"storage": size}});
        object(&PERSISTENT_VOLUME, "v", json!({"spec": spec, "status": {"phase": phase}}))
    };
    let released_by = |namespace: &str| {
        changed(&volume("2Gi", "Released"), "spec.claimRef", json!({"namespace": namespace, "name": "c"}))
    };
    check(&[claim.clone(), released_by("a")], "VolumeReleased c>v");
    check(&[claim.clone(), released_by("somebody-else")], "VolumeDoesNotFit c>v");
    check(&[claim.clone(), volume("2G", "Available")], "VolumeDoesNotFit c>v");
    check(&[claim, volume("2Gi", "Bound")], "StorageClassMissing c");
}

#[test]
fn a_claim_for_longhorn_is_offered_a_replicated_class_unless_longhorn_is_installed() {
    let claim = object(&PERSISTENT_VOLUME_CLAIM, "c", json!({"spec": {"storageClassName": "longhorn"}}));
    let class = object(&STORAGE_CLASS, "longhorn", json!({"provisioner": "driver.longhorn.io"}));
    check(std::slice::from_ref(&claim), "LonghornMissing c");
    check(&[claim.clone(), class], "LonghornMissing c");
    check(&[claim, object(&CSI_DRIVER, "driver.longhorn.io", json!({}))], "StorageClassMissing c");
}

#[test]
fn a_claim_that_does_not_grow_is_a_problem_once_a_controller_says_why() {
    let status = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    let spec = json!({"resources": {"requests": {"storage": "2Gi"}}});
    let claim = object(&PERSISTENT_VOLUME_CLAIM, "c", json!({"spec": spec, "status": status}));
    check(std::slice::from_ref(&claim), "");
    assert_eq!(found(&everything(&[claim, event("c", 1, "VolumeResizeFailed", "")]), 200), "ResizeFailed c");
}

#[test]
fn what_a_controller_could_not_apply_is_a_problem() {
    let failed = |status: &str| json!({"status": {"conditions": [{"type": "Failed", "status": status}]}});
    let config = object(&HELM_CHART_CONFIG, "o", json!({}));
    check(&[object(&HELM_CHART, "o", failed("True"))], "ChartFailed o");
    check(&[object(&HELM_CHART, "o", failed("False")), config.clone()], "");
    check(&[config], "ChartMissing o");
    check(&[object(&ADDON, "o", json!({"status": {"result": "Failed"}}))], "ManifestFailed o");
    check(&[object(&ADDON, "o", json!({"status": {"result": "Unconfirmed"}}))], "ManifestFailed o");
    check(&[object(&ADDON, "o", json!({"status": {"result": "Skipped"}}))], "");
    check(&[object(&VOLUME_SNAPSHOT, "o", json!({"status": {"error": {"message": "x"}}}))], "SnapshotNotTaken o");
}

#[test]
fn a_binding_may_wait_for_its_account_unless_a_namesake_exists() {
    let subjects = json!([{"kind": "ServiceAccount", "namespace": "default", "name": "bot"}]);
    let binding = object(&ROLE_BINDING, "b", json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": subjects}));
    let role = object(&ROLE, "r", json!({}));
    check(std::slice::from_ref(&binding), "RoleMissing b");
    check(&[binding.clone(), role.clone()], "");
    check(&[binding, role, object(&SERVICE_ACCOUNT, "bot", json!({}))], "ServiceAccountMissing b");
}

#[test]
fn a_namespace_is_told_only_of_the_objects_outside_that_name_it() {
    let failed = |namespace: &str| {
        let tree = json!({"spec": {"claimRef": {"namespace": namespace}}, "status": {"phase": "Failed"}});
        object(&PERSISTENT_VOLUME, namespace, tree)
    };
    assert_eq!(
        found(&Objects { namespace: "a".into(), ..everything(&[failed("a"), failed("b")]) }, 200),
        "VolumeFailed a"
    );
}

#[test]
fn a_budget_that_allows_no_eviction_is_a_problem_once_a_node_is_drained() {
    let spec = json!({"selector": {"matchLabels": {"app": "x"}}});
    let status = json!({"expectedPods": 1, "desiredHealthy": 1});
    let budget = object(&POD_DISRUPTION_BUDGET, "b", json!({"spec": spec, "status": status}));
    let pod = |api: &str| {
        changed(&ready_pod("p"), "metadata.ownerReferences", json!([{"apiVersion": api, "controller": true}]))
    };
    let cordoned = node("n", json!({"unschedulable": true}));

    check(&[budget.clone(), pod("apps/v1"), node("n", json!({}))], "");
    check(&[budget.clone(), pod("longhorn.io/v1beta2"), cordoned.clone()], "");
    check(&[budget, pod("apps/v1"), cordoned], "BudgetBlocksDrain b");
}

#[test]
fn a_daemon_set_may_run_nowhere_unless_a_node_nearly_fits() {
    let set = |selector: Tree| {
        let spec = json!({"template": {"spec": {"nodeSelector": selector}}});
        object(&DAEMON_SET, "d", json!({"spec": spec, "status": {"desiredNumberScheduled": 0}}))
    };
    check(&[set(json!({"gpu": "true"})), node("n", json!({}))], "");
    check(&[set(json!({"disk": "SSD"})), node("n", json!({}))], "NoMatchingNode d");
    let with_role = changed(&node("n", json!({})), "metadata.labels", json!({"role": "true"}));
    check(&[set(json!({"role": ""})), with_role], "NoMatchingNode d");
    check(&[set(json!({"disktype": "ssd"})), node("n", json!({}))], "NoMatchingNode d");
    check(&[set(json!({})), node("n", json!({"taints": [{"key": "k"}]}))], "UntoleratedTaint d");
    check(&[set(json!({})), node("n", json!({"taints": [{"key": "node.kubernetes.io/out-of-service"}]}))], "");
}

#[test]
fn a_stateful_set_has_to_name_its_headless_service_if_it_has_one() {
    let spec = json!({"serviceName": "db", "template": {"metadata": {"labels": {"app": "x"}}, "spec": {}}});
    let set = object(&STATEFUL_SET, "d", json!({"spec": spec, "status": {"readyReplicas": 1}}));
    let service = |name: &str| object(&SERVICE, name, json!({"spec": {"clusterIP": "None", "selector": {"app": "x"}}}));
    check(&[set.clone(), ready_pod("p")], "");
    check(&[set.clone(), ready_pod("p"), service("db")], "");
    check(&[set, ready_pod("p"), service("db-headless")], "ServiceMissing d");
}

#[test]
fn a_sub_path_has_to_be_a_key_of_its_config_map() {
    let with = |sub_path: &str| {
        let containers = json!([{"volumeMounts": [{"name": "v", "subPath": sub_path}]}]);
        let spec = json!({"containers": containers, "volumes": [{"name": "v", "configMap": {"name": "m"}}]});
        let tree = json!({"spec": {"template": {"spec": spec}}, "status": {"readyReplicas": 1}});
        [object(&DEPLOYMENT, "d", tree), object(&CONFIG_MAP, "m", json!({"data": {"app.conf": ""}}))]
    };
    check(&with("app.conf"), "");
    check(&with("app.cfg"), "KeyMissing d");
}

#[test]
fn only_the_newest_revision_of_a_helm_release_counts() {
    let revision = |number: &str, status: &str| {
        let labels = json!({"owner": "helm", "name": "web", "version": number, "status": status});
        object(&SECRET, &format!("v{number}"), json!({"metadata": {"labels": labels}}))
    };
    check(&[revision("9", "failed"), revision("10", "deployed")], "");
    check(&[revision("9", "deployed"), revision("10", "failed")], "ReleaseFailed v10");

    let pending = [revision("1", "deployed"), revision("2", "pending-upgrade")];
    check(&pending, "");
    assert_eq!(found(&everything(&pending), 400), "ReleasePending v2");
}

#[test]
fn a_variable_cannot_refer_to_a_later_one() {
    let with = |first: &str, second: &str| {
        let containers = json!([{"env": [{"name": "A", "value": first}, {"name": "B", "value": second}]}]);
        let tree = json!({"spec": {"template": {"spec": {"containers": containers}}}, "status": {"readyReplicas": 1}});
        [object(&DEPLOYMENT, "d", tree)]
    };
    check(&with("x$(B)", ""), "VariableNotExpanded d");
    check(&with("$$(B) $(date) $(A)", "$(A)"), "");
}

#[test]
fn a_custom_resource_has_to_be_ready_and_to_end_its_deletion() {
    let with = |mut tree: Tree| {
        tree.set("kind", "Certificate".to_owned());
        let custom = vec![object(&Kind::fixed("x.io", "v1", "Certificate", "certificates", true), "c", tree)];
        found(&Objects { custom, ..everything(&[]) }, 400)
    };
    let status = |kind: &str| json!({"conditions": [{"type": kind, "status": "False", "lastTransitionTime": time(0)}]});

    assert_eq!(with(json!({"status": status("Ready")})), "NotReady c");
    assert_eq!(with(json!({"status": status("Ready"), "spec": {"suspend": true}})), "");
    assert_eq!(with(json!({"status": status("Ready"), "spec": {"runStrategy": "Halted"}})), "");
    assert_eq!(with(json!({"status": status("Degraded")})), "");
    assert_eq!(with(json!({"metadata": {"finalizers": ["x.io/y"], "deletionTimestamp": time(0)}})), "FinalizerStuck c");
}

#[test]
fn the_data_directory_of_a_container_with_a_claim_has_to_be_on_a_volume() {
    let with = |path: &str, source: &str| {
        let mounts = json!([{"name": "v", "mountPath": "/data/"}]);
        let containers = json!([{"env": [{"name": "APP_DATA_DIR", "value": path}], "volumeMounts": mounts}]);
        let mut volume = json!({"name": "v"});
        volume.set(source, json!({}));
        let spec = json!({"containers": containers, "volumes": [volume]});
        [object(&DEPLOYMENT, "d", json!({"spec": {"template": {"spec": spec}}, "status": {"readyReplicas": 1}}))]
    };
    check(&with("/database", "persistentVolumeClaim"), "DataOutsideVolume d");
    for path in ["/data", "/data/db", "/", "data", "/tmp/cache", "/usr/share/geoip"] {
        check(&with(path, "persistentVolumeClaim"), "");
    }
    check(&with("/database", "emptyDir"), "");
}

#[test]
fn a_stateful_set_has_to_mount_one_of_its_claims() {
    let with = |mounted: &str| {
        let claims = json!([{"metadata": {"name": "data"}}, {"metadata": {"name": "old"}}]);
        let template = json!({"spec": {"containers": [{"volumeMounts": [{"name": mounted}]}]}});
        let tree =
            json!({"spec": {"template": template, "volumeClaimTemplates": claims}, "status": {"readyReplicas": 1}});
        [object(&STATEFUL_SET, "d", tree)]
    };
    check(&with("data"), "");
    check(&with("config"), "DataOutsideVolume d");
}

#[test]
fn a_password_must_not_end_with_a_line_break() {
    let with = |data: Tree| {
        let spec = json!({"containers": [{"envFrom": [{"secretRef": {"name": "s"}}]}]});
        let tree = json!({"spec": {"template": {"spec": spec}}, "status": {"readyReplicas": 1}});
        [object(&DEPLOYMENT, "d", tree), object(&SECRET, "s", json!({"data": data}))]
    };
    check(&with(json!({"DB_PASSWORD": "cHcK"})), "PasswordHasLineBreak d");
    check(&with(json!({"DB_PASSWORD": "cHc=", "SIGNING_KEY": "cHcK"})), "");
}

#[test]
fn a_job_that_runs_far_longer_than_the_earlier_ones_holds_up_its_cron_job() {
    let with = |earlier_secs: i64| {
        let earlier = json!({"metadata": {"creationTimestamp": time(-900)}, "status": {"completionTime": time(earlier_secs - 900)}});
        let jobs = [object(&JOB, "i", earlier), object(&JOB, "j", json!({"status": {"active": 1, "ready": 1}}))];
        let mut all = jobs.map(|job| owned(&job, "CronJob", "c")).to_vec();
        all.extend([object(&CRON_JOB, "c", json!({})), event("c", 1, "JobAlreadyActive", "")]);
        found(&everything(&all), 400)
    };
    assert_eq!(with(20), "JobRunsLong c>j");
    assert_eq!(with(300), "");
}

#[test]
fn a_pool_address_that_does_not_work_is_a_problem_at_once() {
    let condition = json!({"type": "skiff.io/AddressProblem", "status": "True", "reason": "PoolMissing"});
    let service = object(&SERVICE, "s", json!({"status": {"conditions": [condition]}}));
    assert_eq!(found(&everything(&[service]), 0), "PoolMissing s");
}
