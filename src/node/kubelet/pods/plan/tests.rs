//! Pod states and the resulting actions.
//!
//! `c` is a main container, `i` an init container, `s` a sidecar. Exit code 42 restarts a main container, exit code 43
//! restarts all. Containers are written as `name=state`; a number is the exit code of a container that exited at second
//! 100.

use expect_test::{Expect, expect};
use serde_json::json;

use super::*;

fn pod(policy: &str, containers: &str) -> NodePod {
    let of = |first: char| -> Vec<serde_json::Value> {
        let named = containers.split_whitespace().filter(|name| name.starts_with(first));
        let rule =
            |code: i32, action: &str| json!({"action": action, "exitCodes": {"operator": "In", "values": [code]}});
        let rules = match first {
            'c' => vec![rule(42, "Restart"), rule(43, "RestartAllContainers")],
            _ => vec![rule(43, "RestartAllContainers")],
        };
        named.map(|name| json!({"name": name, "image": "app", "restartPolicyRules": rules})).collect()
    };
    let mut init = of('i');
    init.extend(of('s').into_iter().map(|mut one| {
        one["restartPolicy"] = "Always".into();
        one
    }));
    let spec = json!({
        "restartPolicy": policy, "initContainers": init, "containers": of('c'), "ephemeralContainers": of('e'),
    });
    serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec})).unwrap()
}

fn at(secs: i64) -> Timestamp {
    Timestamp::from_secs(secs)
}

fn seen(pod: &NodePod, sandbox: &str, instances: &str) -> Seen {
    let mut seen = Seen::default();
    if !sandbox.is_empty() {
        let is_ready = sandbox == "ready";
        seen.sandboxes.push(Sandbox { id: "box".into(), is_ready, ips: vec!["10.0.0.1".into()], ..Sandbox::default() });
    }
    for (attempt, (name, state)) in instances.split_whitespace().filter_map(|one| one.split_once('=')).enumerate() {
        let state = match state {
            "running" => State::Running { started_at: at(0) },
            "unknown" => State::Unknown,
            "created" => State::Created,
            code => State::Exited(Exit {
                code: code.parse().unwrap(),
                reason: String::new(),
                message: String::new(),
                started_at: None,
                finished_at: at(100),
            }),
        };
        seen.instances.push(Instance {
            id: format!("{name}-id"),
            name: name.into(),
            attempt: attempt as u32,
            sandbox_id: "box".into(),
            state,
            created_at: at(0),
            image: String::new(),
            image_id: String::new(),
            spec_hash: pod.container(name).map(|(_, container)| spec_hash(container)).unwrap_or_default(),
            log_path: String::new(),
            user: None,
            recursive_read_only: Vec::new(),
            devices: Default::default(),
        });
    }
    seen
}

fn show(steps: &Steps) -> String {
    let mut lines: Vec<String> = steps
        .steps
        .iter()
        .map(|step| match step {
            Step::KillPod { grace_seconds } => format!("kill pod in {grace_seconds}s"),
            Step::MakeSandbox { attempt } => format!("make sandbox {attempt}"),
            Step::Kill { id, why, .. } => format!("kill {id}: {why:?}"),
            Step::Start { name, .. } => format!("start {name}"),
            Step::Reset { ids } => format!("reset {}", ids.join(" ")),
        })
        .collect();
    lines.extend(steps.waiting.iter().map(|(name, waiting)| format!("{name} waits: {}", waiting.reason)));
    lines.extend(steps.ask_again_at.map(|time| format!("ask again at {}", time.as_secs())));
    lines.extend(steps.is_over.then(|| "over".to_owned()));
    lines.join("\n")
}

fn check(policy: &str, containers: &str, sandbox: &str, instances: &str, expect: Expect) {
    check_with(policy, containers, sandbox, instances, None, Memory::default(), expect);
}

fn check_with(
    policy: &str,
    containers: &str,
    sandbox: &str,
    instances: &str,
    ending: Option<Ending>,
    memory: Memory,
    expect: Expect,
) {
    let pod = pod(policy, containers);
    let seen = seen(&pod, sandbox, instances);
    expect.assert_eq(&show(&next_steps(&pod, ending.as_ref(), &seen, &memory, at(101))));
}

#[test]
fn a_new_pod_gets_a_sandbox_then_its_containers() {
    check("Always", "c1 c2", "", "", expect!["make sandbox 0"]);
    check("Always", "c1 c2", "ready", "", expect!["start c1\nstart c2"]);
    check("Always", "c1 c2", "ready", "c1=running c2=running", expect![""]);
}

#[test]
fn init_containers_run_one_after_another() {
    check("Always", "i1 i2 c1", "ready", "", expect!["start i1"]);
    check("Always", "i1 i2 c1", "ready", "i1=running", expect![""]);
    check("Always", "i1 i2 c1", "ready", "i1=0", expect!["start i2"]);
    check("Always", "i1 i2 c1", "ready", "i1=0 i2=0", expect!["start c1"]);
    check("Always", "i1 i2 c1", "ready", "i1=3", expect!["start i1"]);
}

#[test]
fn a_failed_init_container_of_a_pod_that_never_restarts_ends_the_pod() {
    check("Never", "i1 c1", "ready", "i1=3", expect!["kill pod in 30s"]);
    check("Never", "i1 c1", "stopped", "i1=3", expect!["over"]);
}

#[test]
fn sidecars_start_first_and_end_last() {
    check("Never", "s1 c1", "ready", "", expect!["start s1"]);
    check("Never", "s1 c1", "ready", "s1=running", expect!["start c1"]);
    check("Never", "s1 c1", "ready", "s1=1 c1=running", expect!["start s1"]);
    check("Never", "s1 c1", "ready", "s1=running c1=0", expect!["kill pod in 30s"]);
}

#[test]
fn the_policy_says_who_is_restarted() {
    check("Always", "c1", "ready", "c1=0", expect!["start c1"]);
    check("OnFailure", "c1", "ready", "c1=1", expect!["start c1"]);
    check("OnFailure", "c1", "ready", "c1=0", expect!["kill pod in 30s"]);
    check("Never", "c1 c2", "ready", "c1=1 c2=running", expect![""]);
}

#[test]
fn a_container_s_own_rules_come_before_the_policy() {
    check("Never", "c1 c2", "ready", "c1=42 c2=running", expect!["start c1"]);
    check("Never", "c1", "ready", "c1=1 c1=42", expect!["kill pod in 30s"]);
}

#[test]
fn one_container_can_restart_all() {
    let check = |instances, expect| check("Never", "i1 s1 c1 c2 e1", "ready", instances, expect);
    // The triggering containers are removed last, so that an interrupted restart is continued.
    check("i1=0 s1=running c1=43 c2=running e1=running", expect!["reset c2-id i1-id s1-id c1-id"]);
    check("i1=0 s1=43 c1=running c2=running e1=running", expect!["reset c1-id c2-id i1-id s1-id"]);
    check("s1=43 e1=running", expect!["reset s1-id"]);
    check("e1=running", expect!["start i1"]);
}

#[test]
fn a_pod_whose_work_is_done_is_not_restarted_by_its_sidecar() {
    check("Never", "s1 c1", "stopped", "s1=43 c1=0", expect!["over"]);
    let mut begun = pod("Never", "s1 c1");
    begun.status = json!({"conditions": [{"type": "AllContainersRestarting", "status": "True"}]}).into();
    let seen = seen(&begun, "ready", "s1=43 c1=137");
    let steps = next_steps(&begun, None, &seen, &Memory::default(), at(101));
    assert_eq!(show(&steps), "reset c1-id s1-id");
}

#[test]
fn a_container_that_keeps_ending_waits() {
    let mut memory = Memory::default();
    memory.restarts.tried("c1", at(90), at(90));
    check_with("Always", "c1", "ready", "c1=1", None, memory, expect!["c1 waits: CrashLoopBackOff\nask again at 110"]);
}

#[test]
fn a_new_image_ends_the_wait_of_its_container() {
    let before = pod("Always", "c1 c2");
    let mut now = before.clone();
    now.spec.containers[0].image = "fixed".into();
    let mut memory = Memory::default();
    memory.restarts.tried("c1", at(90), at(90));
    memory.restarts.tried("c2", at(90), at(90));

    memory.forget_failures_of_changed(&before, &now);
    let steps = next_steps(&now, None, &seen(&now, "ready", "c1=1 c2=1"), &memory, at(101));
    assert!(matches!(&steps.steps[..], [Step::Start { name, .. }] if name == "c1"));
    assert!(steps.waiting.contains_key("c2"));
}

#[test]
fn a_dead_sandbox_is_replaced_unless_the_work_is_done() {
    check("Always", "c1", "stopped", "c1=137", expect!["make sandbox 1"]);
    check("OnFailure", "c1 c2", "stopped", "c1=0 c2=0", expect!["over"]);
    check("Always", "c1", "stopped", "c1=running", expect!["kill pod in 30s\nmake sandbox 1"]);
}

#[test]
fn a_container_that_fails_its_probe_is_killed() {
    let mut memory = Memory::default();
    let failed = Some((KillReason::LivenessFailed, None));
    memory.health.insert("c1-id".into(), Health { is_started: true, is_ready: true, failed });
    check_with("Always", "c1", "ready", "c1=running", None, memory, expect!["kill c1-id: LivenessFailed"]);
}

#[test]
fn a_container_that_may_still_run_is_stopped_before_it_starts_again() {
    check("Always", "c1 c2", "ready", "c1=unknown c2=1", expect!["kill c1-id: StateUnknown\nstart c2"]);
    check("Always", "i1 c1", "ready", "i1=unknown", expect!["kill i1-id: StateUnknown"]);
    check("Always", "s1 c1", "ready", "s1=unknown c1=running", expect!["kill s1-id: StateUnknown"]);
}

#[test]
fn an_ending_pod_is_killed_until_it_is_quiet() {
    let run = |sandbox, instances, expect| {
        check_with("Always", "c1", sandbox, instances, Some(Ending::Deleted), Memory::default(), expect);
    };
    run("ready", "c1=running", expect!["kill pod in 30s"]);
    run("ready", "c1=0", expect!["kill pod in 30s"]);
    run("stopped", "c1=0", expect!["over"]);
    run("", "", expect!["over"]);
}

#[test]
fn ephemeral_containers_are_started_once() {
    check("Always", "c1 e1", "ready", "c1=running", expect!["start e1"]);
    check("Always", "c1 e1", "ready", "c1=running e1=1", expect![""]);
}

#[test]
fn a_container_of_upstreams_kubelet_is_unchanged_until_its_image_is() {
    let container = |image| serde_json::from_value(json!({"name": "test_container", "image": image})).unwrap();
    assert!(is_hash_of("8e45cbd0", &container("foo/image:v1")));
    assert!(!is_hash_of("8e45cbd0", &container("foo/image:v2")));
}

#[test]
fn a_clean_exit_after_a_failed_probe_is_no_success() {
    let health = Health { is_started: true, is_ready: false, failed: Some((KillReason::LivenessFailed, None)) };
    let memory = Memory { health: [("c1-id".to_owned(), health)].into(), ..Memory::default() };
    check_with("OnFailure", "c1", "ready", "c1=0", None, memory.clone(), expect!["start c1"]);
    check_with("Never", "c1", "ready", "c1=0", None, memory, expect!["kill pod in 30s"]);
}

#[test]
fn a_sidecar_follows_its_image_and_a_debug_container_runs_once() {
    let mut pod = pod("Always", "s1 c1 e1");
    let mut seen = seen(&pod, "ready", "e1=0 s1=running c1=running");
    seen.instances[0].sandbox_id = "former".into();
    pod.spec.init_containers[0].image = "newer".into();
    assert_eq!(show(&next_steps(&pod, None, &seen, &Memory::default(), at(101))), "kill s1-id: SpecChanged");
}

#[test]
fn a_start_that_a_power_cut_may_have_hidden_counts_as_a_run() {
    let plan = |policy: &str, sandbox: &str| {
        let pod = pod(policy, "c");
        let mut seen = seen(&pod, sandbox, "c=created");
        seen.end_stranded();
        next_steps(&pod, None, &seen, &Memory::default(), at(100))
    };

    assert!(plan("Never", "dead").is_over);
    assert_eq!(plan("OnFailure", "dead").steps, [Step::MakeSandbox { attempt: 1 }]);
    assert!(matches!(plan("Never", "ready").steps[..], [Step::Start { .. }]));
}

#[test]
fn an_init_container_that_was_removed_does_not_run_again() {
    check("Always", "i1 i2 c1", "ready", "i2=running", expect![""]);
    check("Always", "i1 i2 c1", "ready", "i2=0", expect!["start c1"]);
}

#[test]
fn a_sidecar_that_crashes_holds_up_nothing_that_has_begun() {
    check("Always", "s1 s2 c1", "ready", "s1=1", expect!["start s1"]);
    check("Always", "s1 s2 c1", "ready", "s1=1 s2=running", expect!["start s1\nstart c1"]);
}

#[test]
fn an_init_container_that_ran_out_of_memory_has_failed() {
    let plan = |policy: &str| {
        let pod = pod(policy, "i1 c1");
        let mut seen = seen(&pod, "ready", "i1=0");
        let exit = Exit { reason: "OOMKilled".into(), ..seen.instances[0].exit().unwrap().clone() };
        seen.instances[0].state = State::Exited(exit);
        show(&next_steps(&pod, None, &seen, &Memory::default(), at(101)))
    };
    assert_eq!(["Always", "OnFailure", "Never"].map(plan), ["start i1", "start i1", "kill pod in 30s"]);
}

#[test]
fn every_ending_leaves_time_for_hooks() {
    let mut pod = pod("Always", "c1");
    assert_eq!(Ending::Terminal.grace_seconds(&pod), 30);
    pod.spec.termination_grace_period_seconds = Some(0);
    assert_eq!(Ending::Deleted.grace_seconds(&pod), 1);
}

#[test]
fn a_pod_that_runs_once_gets_no_sandbox_that_repeats_work() {
    let fails = |policy: &str, sandbox: &str, instances: &str| {
        let pod = pod(policy, "i1 c1");
        cannot_resume(&pod, &seen(&pod, sandbox, instances), &Memory::default(), at(101)).is_some()
    };
    assert!(fails("Never", "stopped", "i1=0"));
    assert!(
        !fails("Never", "stopped", "") && !fails("Never", "ready", "i1=0") && !fails("OnFailure", "stopped", "i1=0")
    );
    assert!(!fails("Never", "stopped", "i1=0 c1=0"), "it has succeeded");
    assert!(!fails("Never", "stopped", "i1=0 c1=42"), "its rule asks for a restart");
}

#[test]
fn a_new_sandbox_does_not_end_a_back_off() {
    let pod = pod("Always", "c1");
    let mut seen = seen(&pod, "ready", "c1=1");
    seen.instances[0].sandbox_id = "former".into();
    let mut memory = Memory::default();
    memory.restarts.tried("c1", at(90), at(90));
    assert_eq!(show(&next_steps(&pod, None, &seen, &memory, at(101))), "c1 waits: CrashLoopBackOff\nask again at 110");
}

#[test]
fn only_the_policy_of_a_container_lets_a_pod_that_runs_once_initialize_again() {
    let mut pod = pod("Never", "i1 c1");
    let replaced = Memory { replaced: ["c1-id".to_owned()].into(), ..Memory::default() };
    assert!(cannot_resume(&pod, &seen(&pod, "stopped", "i1=0 c1=137"), &replaced, at(101)).is_some());

    pod.spec.containers[0].restart_policy = Some("Always".into());
    assert!(cannot_resume(&pod, &seen(&pod, "stopped", "i1=0"), &Memory::default(), at(101)).is_none());
}

#[test]
fn a_container_shows_why_it_has_not_started_until_an_attempt_succeeds() {
    let failure = Failure { waiting: Waiting::new("CreateContainerConfigError", ""), retry_at: at(100) };
    let memory = Memory { failures: [("c1".to_owned(), failure)].into(), ..Memory::default() };
    check_with("Always", "c1", "ready", "", None, memory, expect!["start c1\nc1 waits: CreateContainerConfigError"]);
}

#[test]
fn a_container_that_is_stopped_for_a_new_sandbox_has_not_succeeded() {
    let after_exit = |policy: &str, sandbox: &str| {
        let pod = pod(policy, "c1");
        let mut memory = Memory::default();
        memory.note_interrupted(&pod, &seen(&pod, sandbox, "c1=running"));
        show(&next_steps(&pod, None, &seen(&pod, "stopped", "c1=0"), &memory, at(101)))
    };
    assert_eq!(after_exit("OnFailure", "stopped"), "make sandbox 1");
    assert_eq!(after_exit("OnFailure", "ready"), "over");
    assert_eq!(after_exit("Never", "stopped"), "over");
}

#[test]
fn only_the_reason_of_a_failed_sandbox_decides_what_its_containers_show() {
    let shown = |reason: &str, message: &str| {
        let failure = Failure { waiting: Waiting::new(reason, message), retry_at: Timestamp::from_secs(0) };
        failure.shown_without_sandbox().map(|waiting| (waiting.reason, waiting.message))
    };

    assert_eq!(shown(CNI_FAILED, "no address is free"), Some(("ContainerCreating".into(), NO_NETWORK.into())));
    assert_eq!(shown("ContainerCreating", NO_NETWORK), None);
}
