//! Job tests.

use expect_test::{Expect, expect};

use super::CONTROLLER;
use crate::runtime::{Failure, Plan};
use crate::testing;
use skiff_client::Change;
use skiff_object::kind::{JOB, POD};
use skiff_object::{Reason, Tree, TreePath};

#[track_caller]
fn check(situation: &str, expect: Expect) {
    testing::check(&CONTROLLER, situation, expect);
}

const TRACKED: &str = "finalizer=batch.kubernetes.io/job-tracking";

#[test]
fn a_new_job_starts_its_pods() {
    check(
        "job j spec.parallelism=2 spec.completions=3",
        expect![[r#"
        create pod/j-* app=j
        create pod/j-* app=j
        status job/j active=2 ready=0 startTime=2027-01-15T08:00:00Z terminating=0 uncountedTerminatedPods={}
    "#]],
    );
}

#[test]
fn finished_pods_are_recorded_before_their_finalizer_is_removed() {
    check(
        &format!("job j spec.completions=1 spec.parallelism=1\n pod a owner=j phase=Succeeded {TRACKED}"),
        expect![[r#"
            status job/j SuccessCriteriaMet=True(CompletionsReached) ready=0 startTime=2027-01-15T08:00:00Z terminating=0 uncountedTerminatedPods={"succeeded":["pod-a"]}
            patch pod/a {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"uid":"pod-a"}}
        "#]],
    );
}

#[test]
fn recorded_pods_count_once_their_finalizer_is_gone() {
    check(
        r#"
        job j spec.completions=1 spec.parallelism=1 status.startTime=2027-01-15T07:00:00Z status.uncountedTerminatedPods={"succeeded":["pod-a"]} status.conditions=[{"type":"SuccessCriteriaMet","status":"True","reason":"CompletionsReached","message":"m"}]
        pod a owner=j phase=Succeeded
        "#,
        expect![[r#"
            status job/j completionTime=2027-01-15T08:00:00Z SuccessCriteriaMet=True(CompletionsReached) Complete=True(CompletionsReached) ready=0 startTime=2027-01-15T07:00:00Z succeeded=1 terminating=0 uncountedTerminatedPods={}
            event job/j Normal Completed: Job completed
        "#]],
    );
}

#[test]
fn too_many_failures_end_the_job() {
    check(
        &format!(
            "job j spec.completions=2 spec.parallelism=2 spec.backoffLimit=0\n pod a owner=j phase=Failed {TRACKED}\n pod b owner=j ready {TRACKED}"
        ),
        expect![[r#"
            delete pod/b
            status job/j FailureTarget=True(BackoffLimitExceeded) ready=0 startTime=2027-01-15T08:00:00Z terminating=1 uncountedTerminatedPods={"failed":["pod-a","pod-b"]}
            patch pod/a {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"uid":"pod-a"}}
            patch pod/b {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"uid":"pod-b"}}
        "#]],
    );
}

#[test]
fn failed_pods_are_replaced_after_a_while() {
    let failed = r#"status.containerStatuses=[{"name":"c","state":{"terminated":{"exitCode":1,"finishedAt":"2027-01-15T07:59:55Z"}}}]"#;
    check(
        &format!("job j spec.completions=1 spec.parallelism=1 status.failed=1\n pod a owner=j phase=Failed {failed}"),
        expect![[r#"
            status job/j failed=1 ready=0 startTime=2027-01-15T08:00:00Z terminating=0 uncountedTerminatedPods={}
            again after 5s
        "#]],
    );
}

#[test]
fn indexes_are_filled_from_below() {
    check(
        &format!(
            "job j spec.completionMode=Indexed spec.completions=4 spec.parallelism=2\n pod a owner=j annotations=batch.kubernetes.io/job-completion-index:0 phase=Succeeded {TRACKED}\n pod b owner=j annotations=batch.kubernetes.io/job-completion-index:2 ready {TRACKED}"
        ),
        expect![[r#"
            create pod/j-1-* batch.kubernetes.io/job-completion-index=1 app=j batch.kubernetes.io/job-completion-index=1
            status job/j active=2 completedIndexes=0 ready=1 startTime=2027-01-15T08:00:00Z succeeded=1 terminating=0 uncountedTerminatedPods={}
            patch pod/a {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"uid":"pod-a"}}
        "#]],
    );
}

#[test]
fn a_suspended_job_has_no_pods() {
    check(
        &format!("job j spec.suspend=true\n pod a owner=j ready {TRACKED}"),
        expect![[r#"
        patch pod/a {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"uid":"pod-a"}}
        delete pod/a
        status job/j Suspended=True(JobSuspended) ready=0 terminating=1 uncountedTerminatedPods={}
        event job/j Normal Suspended: Job suspended
    "#]],
    );
}

#[test]
fn a_policy_can_end_the_job_at_the_first_failure() {
    check(
        &format!(
            r#"
            job j spec.completions=1 spec.podFailurePolicy={{"rules":[{{"action":"FailJob","onExitCodes":{{"operator":"In","values":[42]}}}}]}}
            pod a owner=j phase=Failed {TRACKED} status.containerStatuses=[{{"name":"c","state":{{"terminated":{{"exitCode":42}}}}}}]
            "#
        ),
        expect![[r#"
            status job/j FailureTarget=True(PodFailurePolicy) ready=0 startTime=2027-01-15T08:00:00Z terminating=0 uncountedTerminatedPods={"failed":["pod-a"]}
            patch pod/a {"metadata":{"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"],"uid":"pod-a"}}
        "#]],
    );
}

#[test]
fn the_back_off_of_a_rejected_pod_begins_with_its_creation() {
    let wrong_clock = r#"status.containerStatuses=[{"state":{"terminated":{"finishedAt":"2001-01-01T00:00:00Z"}}}]"#;
    for status in ["", wrong_clock] {
        let plan = |age: u8| {
            let situation = format!("job j status.failed=1\n pod a owner=j phase=Failed age={age} {status}");
            crate::testing::plan_of(&super::CONTROLLER, &skiff_object::kind::JOB.key("default", "j"), &situation)
        };
        assert!(plan(4).ends_with("again after 6s\n"), "{}", plan(4));
        assert!(plan(10).starts_with("create pod/"), "{}", plan(10));
    }
}

const INDEXED: &str = "job j spec.completionMode=Indexed spec.completions=2 spec.parallelism=2";
const IGNORE_42: &str =
    r#"spec.podFailurePolicy={"rules":[{"action":"Ignore","onExitCodes":{"operator":"In","values":[42]}}]}"#;

fn plan(situation: &str) -> String {
    testing::first_plan_text(&CONTROLLER, situation)
}

fn outline(situation: &str) -> String {
    testing::outline(&CONTROLLER, situation).join(", ")
}

fn created(situation: &str) -> Vec<Tree> {
    testing::created(testing::first_plan(&CONTROLLER, situation), &POD)
}

/// A tracked pod with an index that has failed `failures` times before.
fn pod(name: &str, index: u8, failures: u8) -> String {
    let annotations = format!(
        "batch.kubernetes.io/job-completion-index:{index},batch.kubernetes.io/job-index-failure-count:{failures}"
    );
    format!("pod {name} owner=j {TRACKED} annotations={annotations}")
}

#[test]
fn finished_pods_are_released_even_if_the_next_is_refused() {
    let steps = outline(&format!("job j spec.completions=2\n pod a owner=j phase=Succeeded {TRACKED}"));
    assert_eq!(steps, "create pod/j-*, resume, status job/j, patch pod/a");
}

#[test]
fn refused_pods_are_not_active() {
    testing::check_after(
        &CONTROLLER,
        "job j",
        Some(Failure::new("create", Reason::Forbidden, "exceeded quota")),
        expect![[r#"
            create pod/j-* app=j
            status job/j ready=0 startTime=2027-01-15T08:00:00Z terminating=0 uncountedTerminatedPods={}
        "#]],
    );
}

#[test]
fn pods_keep_the_finalizers_of_the_template() {
    let pods = created(r#"job j spec.template.metadata.finalizers=["example.com/logs"]"#);
    assert_eq!(
        pods[0]["metadata"]["finalizers"].to_string(),
        r#"["example.com/logs","batch.kubernetes.io/job-tracking"]"#
    );
}

#[test]
fn the_index_is_in_the_host_name_and_survives_a_long_name() {
    let name = "j".repeat(60);
    let pods =
        created(&format!("job {name} spec.completionMode=Indexed spec.completions=1 spec.template.spec.hostname=h"));
    assert_eq!(pods[0].text("metadata.generateName"), format!("{}-0-", &name[..55]));
    assert_eq!(pods[0].text("spec.hostname"), format!("{name}-0"));
}

#[test]
fn an_adopted_pod_is_tracked() {
    let situation = "job j\n pod a labels=app:j";
    assert_eq!(outline(situation), "abort unless, patch pod/a");
    assert!(plan(situation).contains(r#""finalizers":["batch.kubernetes.io/job-tracking"]"#));

    let appeared = Change { before: None, after: testing::situation(situation).pop() };
    assert_eq!(super::adopters(&testing::snapshot(situation), &appeared), [JOB.key("default", "j")]);
}

#[test]
fn pods_that_a_success_policy_stops_have_not_failed() {
    let policy = r#"spec.successPolicy={"rules":[{"succeededCount":1}]}"#;
    let situation = format!("{INDEXED} {policy}\n {} phase=Succeeded\n {} ready", pod("a", 0, 0), pod("b", 1, 0));
    assert_eq!(outline(&situation), "patch pod/b, delete pod/b, resume, status job/j, patch pod/a");
    assert!(plan(&situation).contains("uncountedTerminatedPods={}"));
}

#[test]
fn a_success_rule_whose_indexes_were_scaled_away_is_not_met() {
    let plan = plan(&format!(r#"{INDEXED} spec.successPolicy={{"rules":[{{"succeededIndexes":"5"}}]}}"#));
    assert!(!plan.contains("SuccessCriteriaMet"), "{plan}");
}

#[test]
fn a_pod_whose_index_was_scaled_away_is_no_failure() {
    let plan = plan(&format!("{INDEXED} spec.backoffLimit=0\n {} phase=Failed", pod("a", 5, 0)));
    assert!(plan.contains("patch pod/a") && !plan.contains("pod-a\"]") && !plan.contains("FailureTarget"), "{plan}");
}

#[test]
fn a_deleted_job_releases_its_running_pods() {
    assert_eq!(outline(&format!("job j deleting\n pod a owner=j ready {TRACKED}")), "status job/j, patch pod/a");
}

#[test]
fn a_job_past_its_deadline_sets_no_timer() {
    let late = "spec.activeDeadlineSeconds=1 status.startTime=2027-01-15T07:00:00Z";
    let plan = plan(&format!("job j {late}\n pod a owner=j ready deleting"));
    assert!(plan.contains("DeadlineExceeded") && !plan.contains("again after"), "{plan}");
}

#[test]
fn a_job_that_ends_while_it_is_suspended_gets_a_start_time() {
    let plan = plan("job j spec.suspend=true spec.completions=1 status.succeeded=2");
    assert!(plan.contains("startTime=") && plan.contains("TooManySucceededPods"), "{plan}");
}

#[test]
fn the_pod_that_has_done_least_goes_first() {
    let steps = outline("job j spec.parallelism=1\n pod a owner=j ready=50\n pod b owner=j ready=40");
    assert!(steps.starts_with("delete pod/b, resume"), "{steps}");

    let duplicates = outline(&format!("{INDEXED}\n {}\n {} ready", pod("a", 0, 0), pod("b", 0, 0)));
    assert!(duplicates.starts_with("patch pod/a, delete pod/a, resume"), "{duplicates}");
}

#[test]
fn after_a_success_the_pods_of_a_work_queue_may_finish() {
    let steps = outline("job j spec.parallelism=0 status.succeeded=1\n pod a owner=j ready");
    assert_eq!(steps, "status job/j");
}

#[test]
fn a_failed_pod_is_held_until_its_index_has_the_next() {
    let failed = format!("{INDEXED} spec.backoffLimitPerIndex=3\n {} phase=Failed", pod("a", 0, 1));
    let waiting = format!("{failed} age=5");
    assert_eq!(outline(&waiting), "create pod/j-1-*, resume, status job/j", "the other index does not wait");
    assert!(plan(&waiting).ends_with("again after 15s\n"));

    assert!(created(&failed)[0].to_string().contains(r#"job-index-failure-count":"2""#));
    assert!(outline(&format!("{failed}\n {}", pod("b", 0, 2))).ends_with("patch pod/a"));
}

#[test]
fn an_ignored_failure_does_not_count_against_its_index() {
    let exited = r#"phase=Failed status.containerStatuses=[{"state":{"terminated":{"exitCode":42}}}]"#;
    let pods = created(&format!("{INDEXED} spec.backoffLimitPerIndex=0 {IGNORE_42}\n {} {exited}", pod("a", 0, 0)));
    let next = pods[0].to_string();
    assert!(next.contains(r#"index-failure-count":"0""#) && next.contains(r#"ignored-failure-count":"1""#), "{next}");
}

#[test]
fn a_pod_that_the_job_has_deleted_fails_no_index_and_causes_no_back_off() {
    let suspended = "pod a owner=j ready deleting annotations=batch.kubernetes.io/job-completion-index:0";
    for limit in ["", "spec.backoffLimitPerIndex=0"] {
        assert_eq!(created(&format!("{INDEXED} {limit}\n {suspended}")).len(), 2, "{limit}");
    }
}

#[test]
fn a_failed_index_does_not_complete() {
    let job = format!(r#"{INDEXED} spec.backoffLimitPerIndex=0 status.failedIndexes="0""#);
    assert!(!plan(&format!("{job}\n {} phase=Succeeded", pod("a", 0, 0))).contains("completedIndexes"));
}

#[test]
fn the_back_off_of_an_evicted_pod_begins_with_its_deletion_and_outlasts_it() {
    let deleted = "metadata.deletionTimestamp=2027-01-15T08:00:28Z metadata.deletionGracePeriodSeconds=30";
    let first = testing::first_plan(&CONTROLLER, &format!("job j\n pod a owner=j ready {deleted} {TRACKED}"));
    assert!(first.to_string().ends_with("again after 8s\n"), "{first}");

    let mut next = Plan::default();
    next.memo = first.memo;
    super::reconcile(&testing::snapshot("job j status.failed=1"), &JOB.key("default", "j"), &mut next);
    assert!(next.to_string().ends_with("again after 8s\n"), "{next}");
}

#[test]
fn the_back_off_begins_when_the_last_sidecar_has_ended() {
    let ended = |name: &str, second: u8| {
        format!(r#"[{{"name":"{name}","state":{{"terminated":{{"finishedAt":"2027-01-15T07:59:{second}Z"}}}}}}]"#)
    };
    let plan = plan(&format!(
        r#"job j
           pod a owner=j phase=Failed spec.initContainers=[{{"name":"s","restartPolicy":"Always"}}] status.containerStatuses={} status.initContainerStatuses={}"#,
        ended("c", 30),
        ended("s", 57),
    ));
    assert!(plan.ends_with("again after 7s\n"), "{plan}");
}

#[test]
fn the_exit_code_of_a_container_is_named_before_that_of_a_sidecar() {
    let exited = |name: &str| format!(r#"[{{"name":"{name}","state":{{"terminated":{{"exitCode":42}}}}}}]"#);
    let plan = plan(&format!(
        "job j {}\n pod a owner=j phase=Failed status.containerStatuses={} status.initContainerStatuses={}",
        IGNORE_42.replace("Ignore", "FailJob"),
        exited("main"),
        exited("sidecar"),
    ));
    assert!(plan.contains("Container main for pod"), "{plan}");
}

#[test]
fn a_pod_that_the_job_has_stopped_itself_matches_no_failure_policy() {
    let exited = r#"status.containerStatuses=[{"name":"c","state":{"terminated":{"exitCode":42}}}]"#;
    let job = format!("job j spec.parallelism=0 {}", IGNORE_42.replace("Ignore", "FailJob"));
    let fails =
        |pod: &str| plan(&format!("{job}\n pod a owner=j phase=Failed {exited} {pod}")).contains("FailureTarget");

    assert!(!fails("deleting"));
    assert!(fails(&format!("deleting {TRACKED}")));
}

#[test]
fn suspending_a_work_queue_after_a_success_completes_it() {
    let plan = plan("job j spec.suspend=true status.succeeded=1\n pod a owner=j ready");
    assert!(
        plan.contains("delete pod/a") && plan.contains("SuccessCriteriaMet") && !plan.contains("Suspended"),
        "{plan}"
    );
}

#[test]
fn a_job_goes_on_if_the_pod_that_it_adopts_is_gone() {
    let plan = plan("job j\n pod a labels=app:j");
    assert!(plan.ends_with("again after 1s\n"), "{plan}");
}

#[test]
fn a_pod_that_is_deleted_with_its_job_has_not_failed() {
    let job = format!("{INDEXED} spec.backoffLimitPerIndex=0 deleting");
    let collected = format!("{job}\n {} ready deleting", pod("a", 0, 0));
    let released = plan(&collected);
    assert!(released.contains("patch pod/a") && !released.contains("failedIndexes=0"), "{released}");

    let deleted_before = plan(&format!("{collected} metadata.deletionGracePeriodSeconds=30"));
    assert!(deleted_before.contains("failedIndexes=0"), "{deleted_before}");
}

#[test]
fn the_back_off_of_an_index_begins_with_the_last_of_two_equal_failures() {
    let a = pod("a", 0, 1);
    let b = pod("b", 0, 1);
    for (a_age, b_age) in [(5, 60), (60, 5)] {
        let pods = format!("{a} phase=Failed age={a_age}\n {b} phase=Failed age={b_age}");
        assert!(plan(&format!("{INDEXED} spec.backoffLimitPerIndex=3\n {pods}")).ends_with("again after 15s\n"));
    }
}
