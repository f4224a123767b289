//! CronJob tests. The time is 8:00 on a Friday.

use expect_test::{Expect, expect};

use super::CONTROLLER;
use crate::runtime::plan::STATUS_VERB;
use crate::runtime::{Failure, Plan, Settings};
use crate::testing;
use skiff_object::Reason;
use skiff_object::kind::CRON_JOB;
use skiff_object::zone::Zone;

#[track_caller]
fn check(situation: &str, expect: Expect) {
    testing::check(&CONTROLLER, situation, expect);
}

const HOURLY: &str = r#"cronjob c age=7200 status={} spec.schedule="0\u0020*\u0020*\u0020*\u0020*" spec.jobTemplate={"metadata":{"labels":{"a":"b"}},"spec":{"x":1}} spec.successfulJobsHistoryLimit=1 spec.failedJobsHistoryLimit=1"#;
const MADE: &str = "annotations=batch.kubernetes.io/cronjob-scheduled-timestamp:2027-01-15T08:00:00Z";

fn ended(how: &str) -> String {
    format!(r#"status.conditions=[{{"type":"{how}","status":"True"}}] status.completionTime=2027-01-15T07:59:00Z"#)
}

#[test]
fn a_job_starts_when_it_is_due() {
    check(
        HOURLY,
        expect![[r#"
        create job/c-30000000 batch.kubernetes.io/cronjob-scheduled-timestamp=2027-01-15T08:00:00Z a=b
        again after 3600.1s
    "#]],
    );
}

#[test]
fn a_schedule_goes_on_after_the_clock_was_set_back() {
    check(
        &format!("{HOURLY} status.lastScheduleTime=2027-01-15T17:00:00Z"),
        expect![[r#"
        status cronjob/c lastScheduleTime=2027-01-15T08:00:00Z
        again after 3600.1s
    "#]],
    );
    check(
        &format!("{HOURLY} metadata.creationTimestamp=2027-01-15T17:00:00Z"),
        expect![[r#"
        create job/c-30000000 batch.kubernetes.io/cronjob-scheduled-timestamp=2027-01-15T08:00:00Z a=b
        again after 3600.1s
    "#]],
    );
}

#[test]
fn a_suspended_schedule_starts_nothing() {
    check(&format!("{HOURLY} spec.suspend=true"), expect![""]);
}

#[test]
fn the_time_zone_shifts_the_schedule() {
    check(
        &format!("{HOURLY} spec.timeZone=Asia/Kolkata"),
        expect![[r#"
        create job/c-29999970 batch.kubernetes.io/cronjob-scheduled-timestamp=2027-01-15T13:00:00+05:30 a=b
        again after 1800.1s
    "#]],
    );
    check(
        &format!("{HOURLY} spec.timeZone=Mars/Olympus"),
        expect![[r#"
        event cronjob/c Warning UnknownTimeZone: invalid timeZone: "Mars/Olympus": unknown time zone Mars/Olympus
    "#]],
    );
}

#[test]
fn the_zone_of_the_server_applies_unless_another_is_named() {
    for (field, due) in [("", "T07:30:00Z"), ("spec.timeZone=UTC", "T08:00:00Z")] {
        let settings = Settings { time_zone: Zone::named("Asia/Kolkata"), ..Settings::default() };
        let mut plan = Plan::new(settings.into(), None);
        super::reconcile(&testing::snapshot(&format!("{HOURLY} {field}")), &CRON_JOB.key("default", "c"), &mut plan);
        assert!(plan.to_string().contains(due), "{plan}");
    }
}

#[test]
fn a_running_job_is_noted_and_may_forbid_the_next() {
    let running = format!("job j owner=c {MADE}");
    check(
        &format!("{HOURLY} spec.concurrencyPolicy=Forbid\n job j owner=c"),
        expect![[r#"
        event cronjob/c Warning UnexpectedJob: Saw a job that the controller did not create or forgot: j
        create job/c-30000000 batch.kubernetes.io/cronjob-scheduled-timestamp=2027-01-15T08:00:00Z a=b
        again after 3600.1s
    "#]],
    );
    check(
        &format!("{HOURLY} spec.concurrencyPolicy=Forbid\n {running}"),
        expect![[r#"
        status cronjob/c active=[{"apiVersion":"batch/v1","kind":"Job","name":"j","namespace":"default","resourceVersion":"2","uid":"job-j"}] lastScheduleTime=2027-01-15T08:00:00Z
        again after 3600.1s
    "#]],
    );
    let listed = r#"status.active=[{"name":"j","uid":"job-j"}] status.lastScheduleTime=2027-01-15T07:00:00Z"#;
    check(
        &format!("{HOURLY} {listed} spec.concurrencyPolicy=Forbid\n job j owner=c"),
        expect![[r#"
        event cronjob/c Normal JobAlreadyActive: Not starting job because prior execution is running and concurrency policy is Forbid
        again after 3600.1s
    "#]],
    );
    check(
        &format!("{HOURLY} {listed} spec.concurrencyPolicy=Replace\n job j owner=c"),
        expect![[r#"
        delete job/j propagation=Background
        create job/c-30000000 batch.kubernetes.io/cronjob-scheduled-timestamp=2027-01-15T08:00:00Z a=b
        status cronjob/c lastScheduleTime=2027-01-15T07:00:00Z
        again after 3600.1s
    "#]],
    );
}

#[test]
fn a_run_missed_beyond_the_deadline_is_skipped() {
    check(
        &format!("{HOURLY} spec.startingDeadlineSeconds=10"),
        expect![[r#"
        create job/c-30000000 batch.kubernetes.io/cronjob-scheduled-timestamp=2027-01-15T08:00:00Z a=b
        again after 3600.1s
    "#]],
    );
    let never = HOURLY.replace(r"0\u0020*\u0020*\u0020*\u0020*", r"0\u00200\u002031\u00202\u0020*");
    check(
        &never,
        expect![[r#"
        event cronjob/c Warning InvalidSchedule: invalid schedule: 0 0 31 2 * : time difference between two schedules is less than 1 second
    "#]],
    );
}

#[test]
fn finished_jobs_become_inactive_and_old_ones_are_deleted() {
    let (complete, failed) = (ended("Complete"), ended("Failed"));
    check(
        &format!(
            r#"
            {HOURLY} spec.suspend=true status.active=[{{"name":"b","uid":"job-b"}},{{"name":"x","uid":"job-x"}}]
            job a owner=c {complete} status.startTime=2027-01-15T06:00:00Z
            job b owner=c {complete} status.startTime=2027-01-15T07:00:00Z
            job f owner=c {failed}
            "#
        ),
        expect![[r#"
            event cronjob/c Normal SawCompletedJob: Saw completed job: b, condition: Complete
            event cronjob/c Normal MissingJob: Active job went missing: x
            status cronjob/c lastSuccessfulTime=2027-01-15T07:59:00Z
            delete job/a propagation=Background
        "#]],
    );
}

#[test]
fn old_jobs_are_deleted_even_if_the_next_is_refused() {
    let situation = format!("{HOURLY}\n job a owner=c {0}\n job b owner=c {0}", ended("Failed"));
    assert_eq!(testing::outline(&CONTROLLER, &situation), ["create job/c-30000000", "resume", "delete job/a"]);
}

#[test]
fn a_job_of_another_namespace_does_not_stop_the_schedule() {
    let situation = format!("{HOURLY}\n job other/j owner=c {MADE}");
    assert_eq!(testing::outline(&CONTROLLER, &situation)[0], "create job/c-30000000");
}

#[test]
fn a_time_zone_in_the_schedule_works_with_a_warning() {
    let situation = HOURLY.replace(r#"schedule=""#, r#"schedule="TZ=Asia/Kolkata\u0020"#);
    let plan = testing::first_plan(&CONTROLLER, &situation).to_string();
    assert!(plan.contains("UnsupportedSchedule") && plan.contains("create job/c-29999970"), "{plan}");
}

#[test]
fn a_job_that_is_deleted_at_once_does_not_run_again_but_a_refused_one_does() {
    let next_plan = |failed_verb: Option<&'static str>| {
        let failure = failed_verb.map(|verb| Failure::new(verb, Reason::Forbidden, ""));
        let mut plan = Plan::new(Settings::default().into(), failure);
        plan.memo = testing::first_plan(&CONTROLLER, HOURLY).memo;
        super::reconcile(&testing::snapshot(HOURLY), &CRON_JOB.key("default", "c"), &mut plan);
        plan.to_string()
    };
    let recorded = "status cronjob/c lastScheduleTime=2027-01-15T08:00:00Z\nagain after 3600.1s\n";
    assert_eq!(next_plan(None), recorded);
    assert_eq!(next_plan(Some(STATUS_VERB)), recorded);
    assert!(next_plan(Some("create")).starts_with("create job/c-30000000"));
}
