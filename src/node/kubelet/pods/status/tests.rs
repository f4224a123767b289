//! Pod states and the resulting statuses.

use expect_test::{Expect, expect};
use serde_json::json;

use super::*;
use crate::pods::plan::next_steps;
use crate::pods::seen::{Exit, Sandbox};

fn at(secs: i64) -> Timestamp {
    Timestamp::from_secs(secs)
}

fn instance(name: &str, state: State) -> Instance {
    Instance {
        id: format!("{name}-id"),
        name: name.into(),
        attempt: 0,
        sandbox_id: "box".into(),
        state,
        created_at: at(1),
        image: "app".into(),
        image_id: "sha256:1".into(),
        spec_hash: String::new(),
        log_path: String::new(),
        user: None,
        recursive_read_only: Vec::new(),
        devices: Default::default(),
    }
}

fn running(name: &str) -> Instance {
    instance(name, State::Running { started_at: at(1) })
}

fn exited(code: i32) -> State {
    let reason = if code == 0 { "Completed" } else { "Error" };
    State::Exited(Exit {
        code,
        reason: reason.into(),
        message: String::new(),
        started_at: Some(at(1)),
        finished_at: at(2),
    })
}

/// Compares the phase, false conditions and container states.
fn check(pod: serde_json::Value, sandbox_ready: bool, instances: Vec<Instance>, expect: Expect) {
    check_ending(pod, None, sandbox_ready, instances, expect);
}

fn check_ending(
    pod: serde_json::Value,
    ending: Option<Ending>,
    sandbox_ready: bool,
    instances: Vec<Instance>,
    expect: Expect,
) {
    expect.assert_eq(&show(&status(pod, ending, sandbox_ready, instances)));
}

fn status(pod: serde_json::Value, ending: Option<Ending>, sandbox_ready: bool, instances: Vec<Instance>) -> Tree {
    let pod: NodePod = serde_json::from_value(pod).unwrap();
    let sandbox =
        Sandbox { id: "box".into(), is_ready: sandbox_ready, ips: vec!["10.0.0.2".into()], ..Sandbox::default() };
    let mut seen = Seen { sandboxes: vec![sandbox], instances };
    for instance in &mut seen.instances {
        instance.spec_hash =
            pod.container(&instance.name).map(|(_, c)| super::super::plan::spec_hash(c)).unwrap_or_default();
    }
    let memory = Memory::default();
    let steps = next_steps(&pod, ending.as_ref(), &seen, &memory, at(3));
    let facts = Facts {
        pod: &pod,
        seen: &seen,
        memory: &memory,
        steps: &steps,
        ending: ending.as_ref(),
        pending: None,
        host_ips: &[],
        runtime: "containerd",
        start_time: at(0),
        now: at(3),
    };
    status_of(&facts)
}

fn show(status: &Tree) -> String {
    let mut shown = vec![status["phase"].as_str().unwrap().to_owned()];
    for condition in status["conditions"].as_array().unwrap().iter().filter(|one| one["status"] == "False") {
        let reason = condition["reason"].as_str().unwrap_or_default();
        shown.push(format!("{} {reason}", condition["type"].as_str().unwrap()).trim_end().to_owned());
    }
    for list in ["initContainerStatuses", "containerStatuses"] {
        for one in status[list].as_array().into_iter().flatten() {
            shown.push(format!("{} {} ready={}", one["name"].as_str().unwrap(), one["state"], one["ready"]));
        }
    }
    shown.join("\n")
}

fn pod(policy: &str) -> serde_json::Value {
    json!({
        "metadata": {"name": "p", "uid": "u"},
        "spec": {"restartPolicy": policy, "initContainers": [{"name": "i", "image": "app"}], "containers": [{"name": "c", "image": "app"}]}
    })
}

#[test]
fn a_pod_in_its_init_container_is_pending() {
    let running = instance("i", State::Running { started_at: at(1) });
    check(
        pod("Always"),
        true,
        vec![running],
        expect![[r#"
        Pending
        Initialized ContainersNotInitialized
        Ready ContainersNotReady
        ContainersReady ContainersNotReady
        i {"running":{"startedAt":"1970-01-01T00:00:01Z"}} ready=false
        c {"waiting":{"reason":"PodInitializing"}} ready=false"#]],
    );
}

#[test]
fn an_init_container_that_runs_again_has_a_state_that_the_api_accepts() {
    let is_shown_running = |policy: &str, exit_code: i32| {
        let mut pod = pod(policy);
        let stored = json!({"name": "i", "state": {"terminated": {"exitCode": exit_code}}});
        pod["status"] = json!({"initContainerStatuses": [stored]});
        let status = status(pod, None, true, vec![running("i")]);
        status["initContainerStatuses"][0]["state"]["running"].is_object()
    };
    assert!(!is_shown_running("OnFailure", 0));
    assert!(is_shown_running("OnFailure", 1));
    assert!(is_shown_running("Always", 0));
}

#[test]
fn an_ephemeral_container_of_a_pod_that_has_ended_has_no_status() {
    let has_status = |phase: &str| {
        let mut pod = pod("Never");
        pod["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "app"}]);
        pod["status"] = json!({"phase": phase});
        let status = status(pod, None, true, vec![instance("i", exited(0)), instance("c", exited(0))]);
        status["ephemeralContainerStatuses"][0].is_object()
    };
    assert!(has_status("Running"));
    assert!(!has_status("Succeeded"));
}

#[test]
fn a_running_pod_is_ready() {
    let both = vec![instance("i", exited(0)), instance("c", State::Running { started_at: at(2) })];
    check(
        pod("Always"),
        true,
        both,
        expect![[r#"
        Running
        i {"terminated":{"containerID":"containerd://i-id","exitCode":0,"finishedAt":"1970-01-01T00:00:02Z","reason":"Completed","startedAt":"1970-01-01T00:00:01Z"}} ready=true
        c {"running":{"startedAt":"1970-01-01T00:00:02Z"}} ready=true"#]],
    );
}

#[test]
fn a_job_that_did_its_work_succeeds() {
    let both = vec![instance("i", exited(0)), instance("c", exited(0))];
    check(
        pod("Never"),
        false,
        both,
        expect![[r#"
        Succeeded
        PodReadyToStartContainers
        Ready PodCompleted
        ContainersReady PodCompleted
        i {"terminated":{"containerID":"containerd://i-id","exitCode":0,"finishedAt":"1970-01-01T00:00:02Z","reason":"Completed","startedAt":"1970-01-01T00:00:01Z"}} ready=true
        c {"terminated":{"containerID":"containerd://c-id","exitCode":0,"finishedAt":"1970-01-01T00:00:02Z","reason":"Completed","startedAt":"1970-01-01T00:00:01Z"}} ready=false"#]],
    );
}

#[test]
fn a_pod_that_never_restarts_fails_with_its_init_container() {
    check(
        pod("Never"),
        false,
        vec![instance("i", exited(2))],
        expect![[r#"
        Failed
        PodReadyToStartContainers
        Initialized ContainersNotInitialized
        Ready PodFailed
        ContainersReady PodFailed
        i {"terminated":{"containerID":"containerd://i-id","exitCode":2,"finishedAt":"1970-01-01T00:00:02Z","reason":"Error","startedAt":"1970-01-01T00:00:01Z"}} ready=false
        c {"waiting":{"reason":"PodInitializing"}} ready=false"#]],
    );
}

#[test]
fn a_pod_that_is_deleted_before_it_began_has_failed() {
    let mut simple = pod("Never");
    simple["spec"]["initContainers"] = json!([]);
    check_ending(
        simple,
        Some(Ending::Deleted),
        false,
        vec![],
        expect![[r#"
            Failed
            PodReadyToStartContainers
            Ready PodFailed
            ContainersReady PodFailed
            c {"terminated":{"exitCode":137,"message":"The container could not be located when the pod was terminated","reason":"ContainerStatusUnknown"}} ready=false"#]],
    );
}

#[test]
fn of_a_pod_that_is_deleted_in_its_init_container_the_others_never_were() {
    check_ending(
        pod("Always"),
        Some(Ending::Deleted),
        false,
        vec![],
        expect![[r#"
            Failed
            PodReadyToStartContainers
            Initialized ContainersNotInitialized
            Ready PodFailed
            ContainersReady PodFailed
            i {"terminated":{"exitCode":137,"message":"The container could not be located when the pod was terminated","reason":"ContainerStatusUnknown"}} ready=false
            c {"waiting":{"reason":"PodInitializing"}} ready=false"#]],
    );
}

#[test]
fn a_pod_that_restarts_all_containers_goes_on_running() {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [43]}}]);
    let mut pod = json!({
        "metadata": {"name": "p", "uid": "u"},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "app"}],
                 "initContainers": [{"name": "s", "restartPolicy": "Always", "restartPolicyRules": rules}]}
    });
    // The main container was killed but not removed.
    pod["status"] = json!({"conditions": [{"type": "AllContainersRestarting", "status": "True"}]});
    let both = vec![instance("s", exited(43)), instance("c", exited(137))];
    check(
        pod.clone(),
        true,
        both,
        expect![[r#"
            Running
            Ready ContainersNotReady
            ContainersReady ContainersNotReady
            s {"terminated":{"containerID":"containerd://s-id","exitCode":43,"finishedAt":"1970-01-01T00:00:02Z","reason":"Error","startedAt":"1970-01-01T00:00:01Z"}} ready=false
            c {"terminated":{"containerID":"containerd://c-id","exitCode":137,"finishedAt":"1970-01-01T00:00:02Z","reason":"Error","startedAt":"1970-01-01T00:00:01Z"}} ready=false"#]],
    );
    let running = json!({"running": {"startedAt": "1970-01-01T00:00:01Z"}});
    pod["status"] = json!({
        "phase": "Running",
        "conditions": [{"type": "AllContainersRestarting", "status": "True"}, {"type": "Initialized", "status": "True"}],
        "initContainerStatuses": [{"name": "s", "state": {"terminated": {"exitCode": 43}}, "restartCount": 1}],
        "containerStatuses": [{"name": "c", "state": running}],
    });
    // All containers are removed.
    check(
        pod,
        true,
        vec![],
        expect![[r#"
        Running
        Ready ContainersNotReady
        ContainersReady ContainersNotReady
        AllContainersRestarting
        s {"waiting":{"message":"The container is removed because RestartAllContainers in place","reason":"RestartingAllContainers"}} ready=false
        c {"waiting":{"message":"The container is removed because RestartAllContainers in place","reason":"RestartingAllContainers"}} ready=false"#]],
    );
}

#[test]
fn a_pod_runs_although_nothing_is_known_of_its_init_container() {
    let status = status(pod("Always"), None, true, vec![running("c")]);
    assert_eq!(status["phase"], "Running");
    assert_eq!(status["initContainerStatuses"][0]["state"]["terminated"]["reason"], "Completed");
}

#[test]
fn a_pod_past_its_deadline_is_unready_at_once_and_keeps_its_phase() {
    let mut pod = pod("Always");
    pod["status"] = json!({"phase": "Pending"});
    let initializing = status(pod.clone(), Some(Ending::DeadlineExceeded), true, vec![running("i")]);
    assert_eq!(initializing["phase"], "Pending");

    pod["status"] = json!({"phase": "Running"});
    let serving = show(&status(pod, Some(Ending::DeadlineExceeded), true, vec![running("c")]));
    assert!(serving.starts_with("Running\nReady PodFailed"), "{serving}");
}

#[test]
fn a_container_that_could_not_start_ends_with_its_pod() {
    let status = status(pod("Never"), Some(Ending::DeadlineExceeded), true, vec![instance("i", exited(0))]);
    assert_eq!(status["phase"], "Failed");
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["reason"], "ContainerStatusUnknown");
}

#[test]
fn a_container_behind_a_sidecar_ends_with_its_pod_only_if_it_was_due() {
    let has_ended = |initialized: &str, exit_code: i32| {
        let mut pod = pod("Always");
        pod["spec"]["initContainers"][0]["restartPolicy"] = "Always".into();
        pod["status"] = json!({"phase": "Pending", "conditions": [{"type": "Initialized", "status": initialized}]});
        let status = status(pod, Some(Ending::Deleted), false, vec![instance("i", exited(exit_code))]);
        status["containerStatuses"][0]["state"]["terminated"].is_object()
    };
    assert!(has_ended("True", 143));
    assert!(!has_ended("False", 0));
}

#[test]
fn a_container_in_an_unknown_state_does_not_make_its_pod_pending() {
    let mut pod = pod("Always");
    pod["status"] = json!({"phase": "Running"});
    assert_eq!(
        status(pod, None, true, vec![instance("i", exited(0)), instance("c", State::Unknown)])["phase"],
        "Running"
    );
}

#[test]
fn a_debug_container_has_a_status_before_and_after_its_run() {
    let mut pod = pod("Always");
    pod["spec"]["ephemeralContainers"] = json!([{"name": "e"}]);
    let state = |pod| status(pod, None, true, vec![running("c")])["ephemeralContainerStatuses"][0]["state"].take();
    assert!(state(pod.clone())["waiting"].is_object());

    let lost = json!({"name": "e", "containerID": "containerd://e-id", "state": {"running": {}}});
    pod["status"] = json!({"ephemeralContainerStatuses": [lost]});
    assert_eq!(state(pod)["terminated"]["reason"], "ContainerStatusUnknown");
}

#[test]
fn the_containers_of_a_pod_share_the_room_for_their_last_words() {
    let talkative = Exit { message: "€".repeat(5_000), ..instance("c", exited(1)).exit().unwrap().clone() };
    let status = status(pod("Never"), None, false, vec![instance("c", State::Exited(talkative))]);
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["message"].as_str().unwrap().len(), 6 << 10);
}

#[test]
fn a_status_is_concluded_when_the_pod_has_ended_and_stopped() {
    let concludes = |ending, sandbox_ready| {
        let status = status(pod("Always"), ending, sandbox_ready, Vec::new());
        is_concluded(&NodePod { status, ..NodePod::default() })
    };
    assert!(concludes(Some(Ending::DeadlineExceeded), false));
    assert!(!concludes(Some(Ending::DeadlineExceeded), true) && !concludes(None, false));
}

#[test]
fn an_init_container_that_ran_out_of_memory_fails_no_pod_that_is_past_it() {
    let exit = Exit { reason: "OOMKilled".into(), ..instance("i", exited(0)).exit().unwrap().clone() };
    let init = || instance("i", State::Exited(exit.clone()));
    assert_eq!(status(pod("Never"), None, false, vec![init()])["phase"], "Failed");
    assert_eq!(status(pod("Never"), None, true, vec![init(), running("c")])["phase"], "Running");
    assert_eq!(status(pod("Never"), None, false, vec![init(), instance("c", exited(0))])["phase"], "Succeeded");
}
