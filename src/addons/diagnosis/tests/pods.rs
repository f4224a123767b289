//! Pods and their workloads. The runtime's messages are those of containerd 1.6 and 2.1, with runc and crun.

use super::*;

const NO_NETWORK: &str = "Failed to create pod sandbox: rpc error: code = Unknown desc = failed to setup network for \
    sandbox \"06d7\": plugin type=\"absent\" failed (add): failed to find plugin \"absent\" in path [/bin]";

fn pod(mut status: Tree) -> ObjectRef {
    status.set("name", "c".to_owned());
    let spec = json!({"nodeName": "n", "restartPolicy": "Always", "containers": [{"name": "c"}]});
    object(&POD, "p", json!({"spec": spec, "status": {"containerStatuses": [status]}}))
}

fn waiting(reason: &str, message: &str) -> ObjectRef {
    pod(json!({"state": {"waiting": {"reason": reason, "message": message}}}))
}

fn creating() -> ObjectRef {
    waiting("ContainerCreating", "")
}

fn looping(exit: Tree) -> ObjectRef {
    pod(json!({"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": exit}}))
}

fn pending(why: &str) -> ObjectRef {
    let spec = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
    object(&POD, "p", json!({"spec": spec, "status": {"conditions": [{"type": "PodScheduled", "message": why}]}}))
}

fn node(ready: &str) -> ObjectRef {
    object(&NODE, "n", json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}))
}

#[test]
fn images_that_cannot_be_pulled_get_their_cause() {
    let layers = "Back-off pulling image \"r/a:1\": ErrImagePull: rpc error: code = Unknown desc = \
        failed to pull and unpack image \"r/a:1\": failed to resolve reference \"r/a:1\": ";
    let head = "failed to do request: Head \"https://r/v2/a/manifests/1\":";
    let denied = "pull access denied, repository does not exist or may require authorization: authorization failed";
    for (why, expected) in [
        ("r/a:1: not found".to_owned(), "ImageNotFound p"),
        ("pulling from host r failed with status code [manifests 1]: 401 Unauthorized".into(), "ImagePullDenied p"),
        (format!("{denied}: no basic auth credentials"), "ImagePullDenied p"),
        (format!("{head} dial tcp 198.18.0.254:5002: connect: connection refused"), "RegistryUnreachable p"),
        (format!("{head} tls: first record does not look like a TLS handshake"), "RegistryWithoutTls p"),
    ] {
        let message = format!("{layers}{why}");
        assert_eq!(remedies::essence(&message), why);
        check(&[waiting("ImagePullBackOff", &message)], expected);
    }
}

#[test]
fn containers_that_cannot_be_created_get_their_cause() {
    let config = "CreateContainerConfigError";
    for (reason, message, expected) in [
        ("ErrImageNeverPull", "Container image \"x\" is not present with pull policy of Never", "ImageNotPresent p"),
        (config, "couldn't find key k in ConfigMap a/m", "KeyMissing p"),
        (config, "configmap \"m\" not found", "ConfigMapMissing p"),
        (config, "secret \"s\" not found", "SecretMissing p"),
        (config, "container has runAsNonRoot and image will run as root", "RunsAsRoot p"),
        ("ContainerCreating", "", ""),
    ] {
        check(&[waiting(reason, message)], expected);
    }
}

#[test]
fn containers_that_cannot_start_get_their_cause() {
    let layers = "failed to create containerd task: failed to create shim task: OCI runtime create failed: ";
    let runc = "runc create failed: unable to start container process:";
    for (why, expected) in [
        (format!("{runc} exec: \"x\": executable file not found in $PATH: unknown"), "CommandNotFound p"),
        (format!("{runc} error during container init: exec: \"/bin\": is a directory"), "CommandNotFound p"),
        (format!("{runc} container init was OOM-killed (memory limit too low?)"), "OutOfMemory p"),
        ("executable file `/absent` not found: No such file or directory".into(), "CommandNotFound p"),
        ("the path `/bin` is not a regular file: Operation not permitted".into(), "CommandNotFound p"),
        ("the path `/etc/hosts` exists but it is not executable: Operation not permitted".into(), "CommandNotFound p"),
    ] {
        let message = format!("{layers}{why}");
        check(&[looping(json!({"reason": "StartError", "exitCode": 128, "message": message}))], expected);
    }
}

#[test]
fn containers_that_end_get_their_cause_in_every_phase_of_the_back_off() {
    for (reason, code, expected) in
        [("OOMKilled", 137_i64, "OutOfMemory p"), ("Error", 1, "Crashed p"), ("Completed", 0, "ExitsAtOnce p")]
    {
        let exit = json!({"reason": reason, "exitCode": code, "finishedAt": time(180)});
        check(&[pod(json!({"state": {"terminated": exit.clone()}, "restartCount": 3}))], expected);
        check(&[restarted(exit.clone(), 195)], expected);
        check(&[looping(exit)], expected);
    }
}

fn restarted(exit: Tree, started_secs: i64) -> ObjectRef {
    let state = json!({"running": {"startedAt": time(started_secs)}});
    let pod = pod(json!({"state": state, "lastState": {"terminated": exit}, "restartCount": 3, "ready": true}));
    changed(&pod, "status.conditions", json!([{"type": "Ready", "status": "True"}]))
}

#[test]
fn a_ready_pod_has_recovered_from_crashes_but_not_from_its_probe() {
    let pod = restarted(json!({"reason": "Error", "exitCode": 137, "finishedAt": time(100)}), 110);
    check(std::slice::from_ref(&pod), "");

    let all = [pod, event("p", 1, "Killing", "Container c failed liveness probe, will be restarted")];
    check(&all, "KilledByProbe p");
    assert_eq!(found(&everything(&all), 1_000), "");
}

#[test]
fn a_readiness_probe_gets_the_time_that_it_asks_for() {
    let running = pod(json!({"state": {"running": {"startedAt": time(0)}}}));
    let probed = |secs: i64| {
        changed(&running, "spec.containers", json!([{"name": "c", "readinessProbe": {"initialDelaySeconds": secs}}]))
    };
    check(&[probed(0)], "ReadinessProbeFails p");
    check(&[probed(600)], "");
}

#[test]
fn a_memory_limit_with_the_wrong_unit_is_named_instead_of_what_it_causes() {
    let containers = json!([{"name": "c", "resources": {"limits": {"memory": "128m"}}}]);
    let message = "MountVolume.SetUp failed for volume \"v\" : /v: No space left on device (os error 28)";
    check(
        &[changed(&creating(), "spec.containers", containers), event("p", 1, "FailedMount", message)],
        "OutOfMemory p",
    );
}

#[test]
fn an_init_container_that_does_not_end_is_named() {
    let pod = changed(&waiting("PodInitializing", ""), "spec.initContainers", json!([{"name": "i"}]));
    let pod = changed(&pod, "status.initContainerStatuses", json!([{"name": "i", "state": {"running": {}}}]));
    assert_eq!(found(&everything(&[pod]), 400), "InitContainerWaits p");
}

#[test]
fn a_pod_may_go_on_after_one_of_its_containers_is_done() {
    let statuses = json!([{"name": "c", "state": {"terminated": {"exitCode": 0}}}, {"name": "d", "ready": true}]);
    let pod =
        changed(&changed(&creating(), "status.containerStatuses", statuses), "spec.restartPolicy", json!("Never"));
    assert_eq!(found(&everything(&[pod]), 4_000), "");
}

#[test]
fn pods_that_no_node_takes_get_their_cause() {
    for (why, expected) in [
        ("1 Insufficient memory", "InsufficientMemory p"),
        ("1 Insufficient cpu", "InsufficientCpu p"),
        ("1 node(s) had untolerated taint(s)", "UntoleratedTaint p"),
        ("1 node(s) didn't match Pod's node affinity/selector", "NoMatchingNode p"),
        ("1 node(s) didn't have free ports for the requested pod ports", "HostPortTaken p"),
        ("persistentvolumeclaim \"data\" not found", "ClaimMissing p"),
    ] {
        check(&[pending(why)], expected);
    }
}

#[test]
fn pods_that_cannot_be_created_get_their_cause() {
    for (why, expected) in [
        ("failed calling webhook \"w\": failed to call webhook", "WebhookUnavailable d"),
        ("exceeded quota: q, requested: pods=1", "QuotaExceeded d"),
        ("error looking up service account a/x", "ServiceAccountMissing d"),
    ] {
        let failure =
            json!({"type": "ReplicaFailure", "status": "True", "message": why, "lastTransitionTime": time(0)});
        check(&[object(&DEPLOYMENT, "d", json!({"status": {"conditions": [failure]}}))], expected);

        let set = object(&STATEFUL_SET, "d", json!({"spec": {"replicas": 1}}));
        check(&[set, event("d", 1, "FailedCreate", why)], expected);
    }
}

#[test]
fn the_pods_of_a_deployment_are_one_problem_that_stopping_pods_do_not_hide() {
    let deployment = object(&DEPLOYMENT, "d", json!({}));
    let mut all = vec![deployment.clone(), owned(&object(&REPLICA_SET, "r", json!({})), "Deployment", "d")];
    for name in ["p1", "p2", "p3", "p4", "p5"] {
        let mut tree = pending("1 Insufficient cpu").tree();
        if name < "p4" {
            tree.set("metadata.deletionTimestamp", time(1_000));
        }
        all.push(owned(&object(&POD, name, tree), "ReplicaSet", "r"));
    }

    check(&all, "InsufficientCpu d>p4");
    let explained = explain(&everything(&all), &deployment, time(200));
    assert_eq!(explained.problems[0].chain[0].message, "2 pods are not ready");
}

#[test]
fn a_job_is_a_problem_once_it_fails_repeatedly_and_until_a_later_one_runs() {
    let ended = pod(json!({"state": {"terminated": {"reason": "Error", "exitCode": 1}}}));
    let pod = owned(&changed(&ended, "status.phase", json!("Failed")), "Job", "j");
    let job = |status: Tree| object(&JOB, "j", json!({"status": status}));
    let after_a_while = |all: &[ObjectRef]| found(&everything(all), 200);

    assert_eq!(after_a_while(&[job(json!({"failed": 1})), pod.clone()]), "");
    assert_eq!(after_a_while(&[job(json!({"failed": 2})), pod.clone()]), "Crashed j>p");
    assert_eq!(after_a_while(&[job(json!({"failed": 2, "succeeded": 1})), pod.clone()]), "");

    let failed = owned(&job(json!({"conditions": [{"type": "Failed", "status": "True"}]})), "CronJob", "cron");
    let mut all = vec![object(&CRON_JOB, "cron", json!({})), failed, pod];
    assert_eq!(after_a_while(&all), "Crashed cron>j>p");
    all.push(owned(&object(&JOB, "k", json!({"metadata": {"creationTimestamp": time(60)}})), "CronJob", "cron"));
    assert_eq!(after_a_while(&all), "");
}

#[test]
fn a_lost_node_is_the_cause_only_for_those_who_may_list_nodes() {
    let all = [node("Unknown"), creating()];
    check(&all, "NodeNotReady n, NodeNotReady p>n");
    assert_eq!(found(&visible(&all, &[&POD]), 400), "PodNotReady p");
}

#[test]
fn a_node_is_blamed_for_the_network_only_if_the_pod_cannot_be() {
    let failed = || waiting("ContainerCreating", crate::cluster::NO_NETWORK);
    let with = |pods: &[ObjectRef]| {
        let events = [event("p", 1, "FailedCreatePodSandBox", NO_NETWORK), event("p", 2, "SandboxChanged", "")];
        pods.iter().cloned().chain(events).chain([node("True")]).collect::<Vec<_>>()
    };
    check(&with(&[failed(), ready_pod("q")]), "NoPodNetwork n>p, NoPodNetwork p");
    assert_eq!(pods_without_network(&visible(&with(&[failed()]), &[&POD]), time(60)).len(), 1);

    // A tenant can forge an Event, and delete one.
    check(&with(&[creating()]), "NoPodNetwork p");
    assert!(found(&visible(&[failed(), node("True")], &[&POD, &NODE]), 60).starts_with("NoPodNetwork n>p"));

    let later = changed(&ready_pod("q"), "metadata.creationTimestamp", json!(time(5)));
    check(&with(&[failed(), later]), "NoPodNetwork p");
    for annotations in [json!({"k8s.v1.cni.cncf.io/networks": "x"}), json!({"kubernetes.io/egress-bandwidth": "x"})] {
        check(&with(&[changed(&failed(), "metadata.annotations", annotations)]), "NoPodNetwork p");
    }
}

#[test]
fn causes_are_followed_only_as_far_as_the_reader_may_list() {
    let claim = object(&PERSISTENT_VOLUME_CLAIM, "data", json!({"spec": {"storageClassName": "fast"}}));
    let all = [pending("pod has unbound immediate PersistentVolumeClaims"), claim];
    check(&all, "StorageClassMissing p>data");
    assert_eq!(found(&visible(&all, &[&POD]), 400), "ClaimUnbound p");

    let message = "MountVolume.SetUp failed for volume \"v\" : secret \"s\" not found";
    let mut all = vec![creating(), event("p", 1, "FailedMount", message)];
    check(&all, "SecretMissing p");
    assert_eq!(found(&visible(&all, &[&POD]), 200), "");

    // Events outlive their cause.
    all.push(event("p", 2, "Pulling", ""));
    check(&all, "");
}

#[test]
fn a_deployment_whose_new_pods_all_fail_is_a_problem_until_one_of_them_lasts() {
    let deployment =
        |ready: i64| object(&DEPLOYMENT, "d", json!({"spec": {"replicas": 1}, "status": {"readyReplicas": ready}}));
    let pod = |name: &str, status: Tree| owned(&object(&POD, name, json!({"status": status})), "ReplicaSet", "r");
    let failed =
        |name| pod(name, json!({"phase": "Failed", "reason": "Evicted", "containerStatuses": [{"name": "c"}]}));
    let rejected = |name| pod(name, json!({"phase": "Failed", "reason": "Evicted"}));
    let mut all =
        vec![deployment(0), owned(&object(&REPLICA_SET, "r", json!({})), "Deployment", "d"), failed("p"), failed("q")];
    check(&all, "Evicted d>q");
    assert_eq!(found(&everything(&all), 4_000), "Evicted d>q");

    all[0] = deployment(1);
    all.push(owned(&ready_pod("s"), "ReplicaSet", "r"));
    check(&all, "Evicted d>q");
    assert_eq!(found(&everything(&all), 4_000), "");

    // Pods that never ran matter only while replicas are missing.
    (all[2], all[3]) = (rejected("p"), rejected("q"));
    check(&all, "");
    all[0] = deployment(0);
    check(&all, "Evicted d>q");
}

#[test]
fn missing_replicas_are_a_problem_also_without_a_known_cause() {
    let set = |status: Tree| object(&STATEFUL_SET, "d", json!({"spec": {"replicas": 1}, "status": status}));
    let observed = set(json!({"observedGeneration": 1}));
    check(&[set(json!({}))], "ReplicasMissing d");
    check(
        &[observed.clone(), event("d", 1, "RecreatingFailedPod", "is recreating failed Pod d-0")],
        "ReplicasMissing d",
    );
    assert!(diagnose(&everything(&[observed]), time(200)).starting);
}

#[test]
fn a_clock_that_was_set_back_hides_no_problem() {
    assert_eq!(found(&everything(&[pending("1 Insufficient cpu")]), -9 * 3600), "InsufficientCpu p");
}

#[test]
fn a_cron_job_is_a_problem_while_it_cannot_create_its_job() {
    let refused = changed(&event("c", 1, "FailedCreate", "exceeded quota"), "lastTimestamp", json!(time(100)));
    let all = [object(&CRON_JOB, "c", json!({})), refused];
    assert_eq!(found(&everything(&all), 200), "JobNotStarted c");
    assert_eq!(found(&everything(&all), 4_000), "");
}

#[test]
fn a_crash_is_quoted_from_the_log_of_the_run_that_ended() {
    let mut objects = everything(&[restarted(json!({"exitCode": 1, "finishedAt": time(190)}), 195)]);
    let (_, log) = diagnose(&objects, time(200)).questions.logs.remove(0);
    assert_eq!(log.lines, Lines::LastOfPreviousRun);

    objects.observed.logs.insert(log, "Error: no URL\na\nb\nb\n  at main\n\nbye\n".into());
    let message = diagnose(&objects, time(200)).problems.remove(0).chain.remove(0).message;
    assert_eq!(message, "container c exited with code 1. Its log ends with: Error: no URL | b | bye");
}

#[test]
fn a_worker_may_end_after_each_long_batch() {
    let worker = looping(json!({"exitCode": 0, "startedAt": time(0), "finishedAt": time(100)}));
    assert_eq!(found(&everything(&[worker]), 400), "");
}

#[test]
fn a_ready_pod_that_the_api_server_keeps_refusing_is_a_problem() {
    let mut objects = everything(&[ready_pod("p"), ready_pod("q")]);
    objects.observed.refusals.insert("q".into(), "pods is forbidden".into());
    assert_eq!(found(&objects, 200), "ApiForbidden q");
}

#[test]
fn a_job_may_wait_for_a_second_container_unless_that_is_a_helper_or_holds_up_the_schedule() {
    let with = |name: &str| {
        let done = json!({"name": "c", "state": {"terminated": {"exitCode": 0, "finishedAt": time(10)}}});
        let statuses = json!([done, {"name": name, "ready": true, "state": {"running": {}}}]);
        let pod = changed(&creating(), "status.containerStatuses", statuses);
        owned(&changed(&pod, "spec.containers", json!([{"name": "c"}, {"name": name}])), "Job", "j")
    };
    check(&[with("upload")], "");
    check(&[with("sql-proxy")], "SidecarNeverEnds j>p");

    let job = owned(&object(&JOB, "j", json!({})), "CronJob", "cron");
    let all = [with("upload"), job, object(&CRON_JOB, "cron", json!({})), event("cron", 1, "JobAlreadyActive", "")];
    check(&all, "SidecarNeverEnds cron>p");
}

#[test]
fn a_volume_that_hides_the_program_is_named() {
    let pod = looping(json!({"reason": "StartError", "message": "exec: \"/app/run\": no such file or directory"}));
    let remedy = |folder: &str| {
        let containers = json!([{"name": "c", "command": ["/app/run"], "volumeMounts": [{"mountPath": folder}]}]);
        diagnose(&everything(&[changed(&pod, "spec.containers", containers)]), time(200)).problems.remove(0).remedy
    };
    assert!(remedy("/app/").starts_with("The volume at /app hides"));
    assert!(remedy("/ap").starts_with("Correct the container's `command`"));
}

#[test]
fn a_refused_pull_names_its_missing_secret_and_the_job_that_has_to_be_deleted() {
    let pod = owned(&waiting("ErrImagePull", "401 Unauthorized"), "Job", "j");
    let all = [pod, event("p", 1, "FailedToRetrieveImagePullSecret", "(regcred)")];
    let remedy = diagnose(&everything(&all), time(200)).problems.remove(0).remedy;
    assert!(remedy.contains("own namespace. (regcred)") && remedy.ends_with("delete the Job."), "{remedy}");
}

#[test]
fn a_crash_is_followed_to_a_mistake_in_the_spec() {
    let containers = json!([{"name": "c", "env": [{"name": "URL", "value": "http://s:81"}]}]);
    let pod = changed(&looping(json!({"exitCode": 1})), "spec.containers", containers);
    let service = object(&SERVICE, "s", json!({"spec": {"ports": [{"port": 80}]}}));

    let problem = diagnose(&everything(&[pod, service]), time(200)).problems.remove(0);
    assert_eq!(problem.reason, "Crashed");
    assert_eq!(problem.chain[1].message, "it names the port 81 of the Service s, which has only 80");
}

#[test]
fn a_broken_pod_that_holds_up_the_correction_of_its_stateful_set_has_to_be_deleted() {
    let remedy = |newest: &str| {
        let pod = owned(&looping(json!({"exitCode": 1})), "StatefulSet", "d");
        let pod = changed(&pod, "metadata.labels", json!({"controller-revision-hash": "d-1"}));
        let set = object(&STATEFUL_SET, "d", json!({"status": {"updateRevision": newest}}));
        diagnose(&everything(&[pod, set]), time(200)).problems.remove(0).remedy
    };
    assert!(remedy("d-2").contains("delete pod p"));
    assert!(remedy("d-1").starts_with("See "));
}
