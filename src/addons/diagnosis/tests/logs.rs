//! What the logs of containers add: complaints of ready pods, standbys, and causes in the environment.

use super::*;

/// Answers every question for a log with `text`.
fn with_log(all: &[ObjectRef], text: &str) -> Diagnosis {
    let mut objects = everything(all);
    for (_, log) in diagnose(&objects, time(200)).questions.logs {
        objects.observed.logs.insert(log, text.to_owned());
    }
    diagnose(&objects, time(200))
}

/// The reasons of the hints about the first object, if every log is `text`.
fn hints(all: &[ObjectRef], text: &str) -> String {
    let mut objects = everything(all);
    for (_, log) in explain(&objects, &all[0], time(200)).questions.logs {
        objects.observed.logs.insert(log, text.to_owned());
    }
    let found = explain(&objects, &all[0], time(200));
    assert!(found.problems.is_empty() && with_log(all, text).problems.is_empty());
    found.hints.into_iter().map(|hint| hint.reason).collect()
}

fn running_pod(name: &str, since_secs: i64) -> ObjectRef {
    let status = json!([{"name": "c", "ready": true, "state": {"running": {"startedAt": time(since_secs)}}}]);
    owned(&changed(&ready_pod(name), "status.containerStatuses", status), "StatefulSet", "d")
}

#[test]
fn a_ready_pod_that_keeps_complaining_gives_a_hint_once_it_has_had_time_to_start() {
    let tree = json!({"spec": {"selector": {"matchLabels": {"app": "x"}}}, "status": {"readyReplicas": 1}});
    let set = object(&STATEFUL_SET, "d", tree);
    let log = "lookup db: no such host\nlookup db: no such host\n";

    assert_eq!(hints(&[set.clone(), running_pod("p", 0)], log), "LogsErrors");
    assert_eq!(hints(&[set.clone(), running_pod("p", 0)], "GET / 200\n"), "");
    assert_eq!(hints(&[set, running_pod("p", 100)], log), "");
}

#[test]
fn a_standby_needs_an_active_sibling_and_a_sign_of_its_role() {
    let unready = |path: &str| {
        let containers = json!([{"name": "c", "readinessProbe": {"httpGet": {"path": path}}}]);
        let status = json!({"containerStatuses": [{"name": "c", "state": {"running": {"startedAt": time(0)}}}]});
        changed(&changed(&running_pod("q", 0), "spec.containers", containers), "status", status)
    };
    let active = running_pod("p", 0);
    let outdated = changed(&active, "metadata.labels", json!({"controller-revision-hash": "old"}));

    for (all, log, expected) in [
        (vec![active.clone(), unready("/health")], "entering standby mode", ""),
        (vec![active.clone(), unready("/leader")], "", ""),
        (vec![active.clone(), unready("/local_and_master.sh")], "", "ReadinessProbeFails d>q"),
        (vec![active, unready("/health")], "cannot reach the leader", "ReadinessProbeFails d>q"),
        (vec![unready("/leader")], "entering standby mode", "ReadinessProbeFails d>q"),
        (vec![outdated, unready("/leader")], "", "ReadinessProbeFails d>q"),
    ] {
        assert_eq!(summary(with_log(&all, log)), expected, "{log}");
    }
}

/// The remedy for a pod that reads the Secret `db` and has crashed with `log`.
fn remedy(other: ObjectRef, log: &str) -> String {
    let exit = json!({"terminated": {"exitCode": 1}});
    let status = json!({"name": "c", "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": exit});
    let containers = json!([{"name": "c", "envFrom": [{"secretRef": {"name": "db"}}]}]);
    let spec = json!({"nodeName": "n", "subdomain": "peers", "containers": containers});
    let pod = object(&POD, "p", json!({"spec": spec, "status": {"containerStatuses": [status]}}));
    with_log(&[pod, other], log).problems.remove(0).remedy
}

#[test]
fn a_refused_login_names_a_password_that_ends_with_a_line_break() {
    let with_key = |key: &'static str, encoded: &str| {
        remedy(object(&SECRET, "db", json!({"data": {key: encoded}})), "password authentication failed")
    };
    let with = |encoded: &str| with_key("TOKEN", encoded);
    assert!(with("cHcK").contains("The value of TOKEN in the Secret db ends with a line break"));
    // The line break of a password is the cause in the chain, which the remedy does not repeat.
    let of_password = with_key("PASSWORD", "cHcK");
    assert!(of_password.starts_with("Write the value again") && !of_password.contains("line break"), "{of_password}");
    assert!(with("cHc=").starts_with("See "));
    // Two lines, like a certificate.
    assert!(with("YQpiCg==").starts_with("See "));
}

#[test]
fn the_variable_of_a_service_is_recognized_by_its_address() {
    let service = object(&SERVICE, "my-app", json!({"spec": {"clusterIP": "10.43.0.9"}}));
    assert!(remedy(service.clone(), "bad port tcp://10.43.0.9:80").contains("MY_APP_PORT"));
    assert!(remedy(service, "cannot reach tcp://10.43.0.8:80").starts_with("See "));
}

#[test]
fn peers_that_wait_for_each_others_names_need_their_unready_addresses_published() {
    let with = |is_published: bool| {
        let spec = json!({"clusterIP": "None", "publishNotReadyAddresses": is_published});
        remedy(object(&SERVICE, "peers", json!({"spec": spec})), "lookup p-1.peers: no such host")
    };
    assert!(with(false).contains("`publishNotReadyAddresses` in the Service peers"));
    assert!(with(true).starts_with("If that is the name of a Service"));
}

#[test]
fn a_pod_without_a_workload_is_examined_too() {
    let pod = changed(&running_pod("p", 0), "metadata.ownerReferences", json!([]));
    assert_eq!(hints(&[pod], "bad address 'db'\nbad address 'db'\n"), "LogsErrors");
}

#[test]
fn a_timeout_names_the_policies_of_the_namespace() {
    let policy = object(&NETWORK_POLICY, "deny", json!({}));
    assert!(remedy(policy.clone(), "connection to db timed out").contains("labels of this pod: deny."));
    assert!(remedy(policy, "no such table").starts_with("See "));
}

#[test]
fn the_remedy_follows_from_the_settings_of_the_container() {
    let advice = |spec: &Tree, status: &Tree, log: &str| {
        let pod = object(&POD, "p", json!({"spec": spec, "status": {"containerStatuses": [status]}}));
        with_log(&[pod], log).problems.remove(0).remedy
    };
    let spec = |field: &'static str, value: Tree| json!({"nodeName": "n", "containers": [{"name": "c", field: value}]});
    let waiting = |reason: &str, message: &str| json!({"name": "c", "state": {"waiting": {"reason": reason, "message": message}}});
    let ended = |exit: Tree| {
        let mut status = waiting("CrashLoopBackOff", "");
        status.set("lastState.terminated", exit);
        status
    };

    let always = spec("imagePullPolicy", json!("Always"));
    let mut with_secret = always.clone();
    with_secret.set("imagePullSecrets", json!([{"name": "s"}]));
    let mut mounted = spec("volumeMounts", json!([{"name": "v", "mountPath": "/etc/nginx"}]));
    let mut with_claim = mounted.clone();
    mounted.set("volumes", json!([{"name": "v", "configMap": {"name": "m"}}]));
    with_claim.set("volumes", json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]));
    let denied = waiting("ErrImagePull", "401 Unauthorized");
    let not_started =
        ended(json!({"reason": "StartError", "message": "exec: \"app --all\": executable file not found"}));
    let crashed = ended(json!({"exitCode": 1}));

    for (spec, status, log, expected) in [
        (&always, &denied, "", "Check the image's name. If it is private, add `imagePullSecrets` to the pod. An image"),
        (&with_secret, &denied, "", "Check the image's name, and the pod's pull Secret"),
        (&spec("command", json!(["app --all"])), &not_started, "", "Give the program and each"),
        (&mounted, &crashed, "open() \"/etc/nginx/mime.types\" failed (2: No such file", "The volume at /etc/nginx"),
        (&with_claim, &crashed, "open /etc/nginx/state: no such file or directory", "See "),
        (&mounted, &crashed, "/etc/nginx/a: no such file\nmkdir /b: permission denied", "If that is about a file"),
        (&mounted, &crashed, "reading /etc/nginx/a\nopen /srv/b: no such file or directory", "See "),
        (&mounted, &crashed, "Error: connect ECONNREFUSED 127.0.0.1:5432", "In a pod, `localhost`"),
        (&mounted, &ended(json!({"exitCode": 126})), "", "Make the container's `command` executable"),
    ] {
        let remedy = advice(spec, status, log);
        assert!(remedy.starts_with(expected), "{remedy}");
    }
}
