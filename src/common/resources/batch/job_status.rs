//! Validation of the status of Jobs, which `spec.managedBy` may leave to any controller.
//!
//! Most rules apply only if their fields change. A stored status may break them, for instance after a Job was scaled down,
//! and must stay writable.

use std::collections::BTreeSet;

use super::job_policies::count_indexes;
use crate::cells::has_condition;
use crate::check::{Field, at};
use crate::numbers::check_counts;
use skiff_object::Timestamp;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

const MET: &str = "SuccessCriteriaMet";

/// A write to the status of a Job.
struct Update<'t> {
    new: &'t Tree,
    old: &'t Tree,
    status: Field<'t>,
}

impl Update<'_> {
    fn is(&self, condition: &str) -> bool {
        has_condition(self.new, condition)
    }

    fn flips(&self, condition: &str) -> bool {
        self.is(condition) != has_condition(self.old, condition)
    }

    fn changes(&self, field: &str) -> bool {
        at(self.status.value, field) != at(at(self.old, "status"), field)
    }

    /// Whether the Job finishes with this write, or has finished and `field` changes.
    fn finishes_with(&self, field: &str) -> bool {
        let is_finished = |job: &Tree| has_condition(job, "Complete") || has_condition(job, "Failed");
        is_finished(self.new) && (!is_finished(self.old) || self.changes(field))
    }

    fn refuse_conditions(&self, errors: &mut FieldErrors, detail: &str) {
        errors.invalid_without_value(self.status.path_to("conditions"), detail);
    }
}

pub fn check(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    let status = Field::root(new).child("status");
    check_counts(&status, &["active", "succeeded", "failed", "ready", "terminating"], errors);
    let mut seen = BTreeSet::new();
    let uncounted = status.child("uncountedTerminatedPods");
    for uid in ["succeeded", "failed"].iter().flat_map(|list| uncounted.child(list).items()) {
        if uid.is_empty() {
            uid.invalid_text(errors, "must not be empty");
        } else if !seen.insert(uid.str()) {
            uid.duplicate(errors);
        }
    }

    let update = Update { new, old, status };
    check_success_and_failure(&update, errors);
    check_completion_time(&update, errors);
    check_interim_conditions(&update, errors);
    check_finished(&update, errors);
    check_indexes(&update, errors);
    check_pod_counts(&update, errors);
    check_success_criteria(&update, errors);
    check_transition(&update.status, new, old, errors);
}

fn check_success_and_failure(update: &Update, errors: &mut FieldErrors) {
    for other in ["Failed", "FailureTarget"] {
        if update.is("Complete") && update.is(other) && (update.flips("Complete") || update.flips(other)) {
            update.refuse_conditions(errors, &format!("cannot set Complete=True and {other}=true conditions"));
        }
    }
}

fn check_completion_time(update: &Update, errors: &mut FieldErrors) {
    let end = update.status.child("completionTime");
    if update.flips("Complete") || update.changes("completionTime") {
        match (end.exists(), update.is("Complete")) {
            (true, false) => end.invalid(errors, "cannot set completionTime when there is no Complete=True condition"),
            (false, true) => end.required(errors, "completionTime is required for Complete jobs"),
            _ => (),
        }
    }

    let times = Timestamp::parse(update.status.text("startTime")).zip(Timestamp::parse(end.str()));
    if times.is_some_and(|(start, end)| end < start)
        && (update.changes("startTime") || update.changes("completionTime"))
    {
        end.invalid(errors, "must be equal to or after `startTime`");
    }
}

/// A terminal condition follows the one that announces it.
fn check_interim_conditions(update: &Update, errors: &mut FieldErrors) {
    if update.is("Failed") && !update.is("FailureTarget") && (update.flips("Failed") || update.changes("failedIndexes"))
    {
        update.refuse_conditions(errors, "cannot set Failed=True condition without the FailureTarget=true condition");
    }
    if update.is("Complete") && !update.is(MET) && (update.flips("Complete") || update.flips(MET)) {
        let detail = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition";
        update.refuse_conditions(errors, detail);
    }
}

fn check_finished(update: &Update, errors: &mut FieldErrors) {
    let Update { new, status, .. } = update;
    let active = status.child("active");
    if update.finishes_with("active") && active.int().is_some_and(|count| count > 0) {
        active.invalid(errors, "active>0 is invalid for finished job");
    }

    let had_nothing_to_do = new.flag("spec.suspend") == Some(true) && new.int("spec.completions") == Some(0);
    if update.finishes_with("startTime") && !status.has("startTime") && !had_nothing_to_do {
        status.child("startTime").required(errors, "startTime is required for finished job");
    }

    let uncounted = status.child("uncountedTerminatedPods");
    let is_counted = uncounted.child("succeeded").is_empty() && uncounted.child("failed").is_empty();
    if update.finishes_with("uncountedTerminatedPods") && !is_counted {
        uncounted.invalid_as("UncountedTerminatedPods", errors, "must be empty for finished job");
    }
}

fn check_indexes(update: &Update, errors: &mut FieldErrors) {
    let Update { new, old, status } = update;
    let completed = status.child("completedIndexes");
    let failed = status.child("failedIndexes");
    let completed_change = update.changes("completedIndexes");
    let failed_change = update.changes("failedIndexes");
    let has_index_limit = new.has("spec.backoffLimitPerIndex");

    if let Some(completions) = new.int("spec.completions") {
        if completed_change && let Err(why) = count_indexes(completed.str(), completions) {
            completed.invalid_text(errors, format!("error parsing completedIndexes: {why}"));
        }
        if failed_change
            && has_index_limit
            && let Err(why) = count_indexes(failed.str(), completions)
        {
            failed.invalid_text(errors, format!("error parsing failedIndexes: {why}"));
        }
    }
    if completed_change && !completed.is_empty() && new.text("spec.completionMode") != "Indexed" {
        completed.invalid_text(errors, "cannot set non-empty completedIndexes when non-indexed completion mode");
    }
    if failed_change && failed.exists() && !has_index_limit {
        failed.invalid_text(errors, "cannot set non-null failedIndexes when backoffLimitPerIndex is null");
    }

    // The controller keeps a stored overlap, and its Job must still be able to finish.
    if let Some(index) = first_overlap(new).filter(|_| first_overlap(old).is_none()) {
        failed.invalid_text(errors, format!("failedIndexes and completedIndexes overlap at index: {index}"));
    }
}

/// The lowest index that has both succeeded and failed.
fn first_overlap(job: &Tree) -> Option<i64> {
    let mut completed = ranges(job.text("status.completedIndexes")).peekable();
    for (first, last) in ranges(job.text("status.failedIndexes")) {
        while completed.next_if(|(_, end)| *end < first).is_some() {}
        let (start, _) = *completed.peek()?;
        if start <= last {
            return Some(start.max(first));
        }
    }
    None
}

/// The first and last index of each valid part of a text such as `1,3-5`.
fn ranges(text: &str) -> impl Iterator<Item = (i64, i64)> {
    text.split(',').filter_map(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        first.parse::<i64>().ok().zip(last.parse::<i64>().ok())
    })
}

fn check_pod_counts(update: &Update, errors: &mut FieldErrors) {
    let terminating = update.status.child("terminating");
    if update.finishes_with("terminating") && terminating.int().is_some_and(|count| count > 0) {
        terminating.invalid(errors, "terminating>0 is invalid for finished job");
    }

    let ready = update.status.child("ready");
    let active = update.new.int("status.active").unwrap_or(0);
    if ready.int().is_some_and(|ready| ready > active) && (update.changes("ready") || update.changes("active")) {
        ready.invalid(errors, "cannot set more ready pods than active");
    }
}

fn check_success_criteria(update: &Update, errors: &mut FieldErrors) {
    for other in ["Failed", "FailureTarget"] {
        if update.is(MET) && update.is(other) {
            update
                .refuse_conditions(errors, &format!("cannot set SuccessCriteriaMet=True and {other}=true conditions"));
        }
    }
    if update.new.has("spec.successPolicy") && !update.is(MET) && update.is("Complete") {
        let detail = "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True";
        update.refuse_conditions(errors, detail);
    }
}

/// Scaling an indexed Job down drops its highest indexes, also those that have succeeded.
fn may_lose_successes(job: &Tree) -> bool {
    let completions = job.int("spec.completions");
    let is_elastic = completions == job.int("spec.parallelism");
    // The parallelism may have changed again before the controller has seen the Job shrink.
    let has_shrunk = ranges(job.text("status.completedIndexes")).any(|(_, last)| Some(last) >= completions);
    job.text("spec.completionMode") == "Indexed" && (is_elastic || has_shrunk)
}

fn check_transition(status: &Field, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    for kind in ["Failed", "Complete", "FailureTarget"] {
        if has_condition(old, kind) && !has_condition(new, kind) {
            let detail = format!("cannot disable the terminal {kind}=True condition");
            errors.invalid_without_value(status.path_to("conditions"), detail);
        }
    }

    let monotonic: &[&str] = if may_lose_successes(old) { &["failed"] } else { &["failed", "succeeded"] };
    for counter in monotonic {
        let before = old.int(&format!("status.{counter}"));
        let now = status.child(counter).int().unwrap_or(0);
        if now < before.unwrap_or(0) {
            errors.invalid(status.path_to(counter), now, format!("cannot decrease the {counter} counter"));
        }
    }
    let done = status.child("completionTime");
    let before = at(old, "status.completionTime");
    if done.exists() && !before.is_null() && done.value != before {
        done.invalid(errors, "field is immutable");
    }
    let start = status.child("startTime");
    let before = at(old, "status.startTime");
    // The controller restarts the clock after the user has already set `suspend` to false.
    let is_resuming = has_condition(old, "Suspended") && !has_condition(new, "Suspended");
    if !before.is_null() && start.value != before && new.flag("spec.suspend") != Some(true) && !is_resuming {
        start.invalid(errors, "field is immutable for unsuspended job once set");
    }

    let was_met = has_condition(old, MET);
    let is_met = has_condition(new, MET);
    if was_met && !is_met {
        errors.invalid_without_value(
            status.path_to("conditions"),
            "cannot disable the SuccessCriteriaMet=True condition",
        );
    }
    if is_met && !was_met && has_condition(old, "Complete") {
        let detail = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
        errors.invalid_without_value(status.path_to("conditions"), detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn is_valid(spec: &Tree, before: Tree, after: Tree) -> bool {
        let mut errors = FieldErrors::default();
        check(&json!({"spec": spec, "status": after}), &json!({"spec": spec, "status": before}), &mut errors);
        errors.is_empty()
    }

    #[test]
    fn only_an_elastic_job_may_count_fewer_successes() {
        let may_decrease = |spec: Tree| is_valid(&spec, json!({"succeeded": 3}), json!({"succeeded": 2}));
        assert!(may_decrease(json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2})));
        assert!(!may_decrease(json!({"completionMode": "Indexed", "completions": 4, "parallelism": 2})));
        assert!(!may_decrease(json!({"completions": 2, "parallelism": 2})));
    }

    #[test]
    fn the_start_time_changes_when_a_job_resumes() {
        let status = |start: &str, suspended: &str| json!({"startTime": start, "conditions": [{"type": "Suspended", "status": suspended}]});
        assert!(is_valid(&json!({}), status("then", "True"), status("now", "False")));
        assert!(!is_valid(&json!({}), status("then", "False"), status("now", "False")));
    }

    #[test]
    fn a_job_finishes_with_its_times_and_without_pods() {
        let met = json!({"type": "SuccessCriteriaMet", "status": "True"});
        let complete = json!({"type": "Complete", "status": "True"});
        let finished = json!({
            "conditions": [met, complete], "ready": 0, "terminating": 0, "uncountedTerminatedPods": {},
            "startTime": "2026-01-01T00:00:00Z", "completionTime": "2026-01-01T00:00:00Z",
        });
        assert!(is_valid(&json!({}), json!({}), finished.clone()));

        for (field, value) in [
            ("active", json!(1)),
            ("terminating", json!(1)),
            ("uncountedTerminatedPods", json!({"failed": ["u"]})),
            ("startTime", json!("2026-01-01T00:00:01Z")),
            ("conditions", json!([complete])),
        ] {
            let mut wrong = finished.clone();
            wrong.set(field, value);
            assert!(!is_valid(&json!({}), json!({}), wrong.clone()), "{field}");
            assert!(is_valid(&json!({}), wrong.clone(), wrong), "a stored {field} is tolerated");
        }
        for field in ["startTime", "completionTime"] {
            let mut wrong = finished.clone();
            wrong.unset(field);
            assert!(!is_valid(&json!({}), json!({}), wrong), "{field}");
        }
    }

    #[test]
    fn successes_beyond_the_completions_can_be_dropped_at_any_parallelism() {
        let spec = json!({"completionMode": "Indexed", "completions": 2, "parallelism": 1});
        let one_success = |index: &str| json!({"completedIndexes": index, "succeeded": 1});

        assert!(is_valid(&spec, one_success("2"), json!({})));
        assert!(!is_valid(&spec, one_success("1"), json!({})));
    }

    #[test]
    fn indexes_are_in_range_and_in_one_list() {
        let spec = json!({"completionMode": "Indexed", "completions": 6, "backoffLimitPerIndex": 1});
        let status = |completed: &str, failed: &str| json!({"completedIndexes": completed, "failedIndexes": failed});

        assert!(is_valid(&spec, json!({}), status("0,2-4", "1,5")));
        assert!(!is_valid(&spec, json!({}), status("0,2-4", "1,3")));
        assert!(!is_valid(&spec, json!({}), status("6", "")));
        assert!(!is_valid(&json!({"completions": 6}), json!({}), json!({"completedIndexes": "0"})));
        assert!(is_valid(&spec, status("6", ""), status("6", "0")), "the Job was scaled down");
        assert!(is_valid(&spec, status("0", "0"), status("0,1", "0")), "a stored overlap");
    }
}
