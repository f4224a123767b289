//! Job: runs pods to completion.

use super::{job_spec, job_status};
use crate::cells::has_condition;
use crate::cells::{CONTAINERS, IMAGES, SELECTOR};
use crate::podspec::disabled;
use crate::{Column, ResourceDef, Rules, Subresource, Version};
use skiff_object::field::FieldErrors;
use skiff_object::time::{Timestamp, human_duration};
use skiff_object::tree::{Tree, TreePath};

pub static DEF: ResourceDef = ResourceDef {
    categories: &["all"],
    subresources: &[Subresource::Status],
    selectable: &["status.successful"],
    columns: &[
        Column::NAME,
        Column::with("Status", status),
        Column::with("Completions", completions),
        Column::with_now("Duration", duration),
        Column::AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ],
    rules: &Job,
    ..ResourceDef::namespaced("batch", "Job", "jobs", "job", &[Version::on("v1", "io.k8s.api.batch.v1.Job")])
};

fn status(object: &Tree) -> Tree {
    let is = |kind| has_condition(object, kind);
    match () {
        () if is("Complete") => "Complete",
        () if is("Failed") => "Failed",
        () if object.has("metadata.deletionTimestamp") => "Terminating",
        () if is("Suspended") => "Suspended",
        () if is("FailureTarget") => "FailureTarget",
        () if is("SuccessCriteriaMet") => "SuccessCriteriaMet",
        () => "Running",
    }
    .into()
}

fn completions(object: &Tree) -> Tree {
    let succeeded = object.int("status.succeeded").unwrap_or(0);
    match (object.int("spec.completions"), object.int("spec.parallelism").unwrap_or(0)) {
        (Some(completions), _) => format!("{succeeded}/{completions}"),
        (None, parallelism) if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
    .into()
}

fn duration(object: &Tree, now: Timestamp) -> Tree {
    let time = |path| Timestamp::parse(object.text(path));
    let Some(start) = time("status.startTime") else { return "".into() };
    human_duration(time("status.completionTime").unwrap_or(now).secs_since(start)).into()
}

pub struct Job;

impl Rules for Job {
    fn row_fields(&self) -> Option<&'static [&'static str]> {
        Some(crate::cells::WORKLOAD_FIELDS)
    }

    fn default(&self, new: &mut Tree) {
        job_spec::default(new, "spec");
        job_spec::share_labels(new);
        job_spec::default_of_job(new);
    }

    fn prepare_create(&self, new: &mut Tree) {
        if new.flag("spec.manualSelector") != Some(true) {
            job_spec::select_own_pods(new);
        }
        disabled::drop_of_template(new, &Tree::Null, "spec.template");
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        disabled::drop_of_template(new, old, "spec.template");
    }

    fn settle(&self, new: &mut Tree) {
        job_spec::share_labels(new);
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        job_spec::check_job(new, old, errors);
        if let Some(old) = old {
            job_spec::check_update(new, old, errors);
        }
    }

    fn validate_status(&self, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
        job_status::check(new, old, errors);
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        job_spec::warnings(new, old, "spec")
    }

    fn selectable_value(&self, at: &dyn Fn(&str) -> Option<Tree>, field: &str) -> Option<String> {
        let succeeded = || at("status.succeeded").and_then(|count| count.as_i64()).unwrap_or(0);
        (field == "status.successful").then(|| succeeded().to_string())
    }

    fn has_generation(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn job(status: Tree) -> Tree {
        let template = json!({
            "metadata": {"labels": {"a": "b"}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]},
        });
        let mut job = json!({
            "metadata": {"name": "j", "uid": "u", "labels": {"a": "b"}},
            "spec": {"suspend": true, "template": template}, "status": status,
        });
        Job.default(&mut job);
        Job.prepare_create(&mut job);
        job
    }

    /// Validates a change of the pod template of a suspended job.
    fn messages(status: &Tree, change: impl FnOnce(&mut Tree)) -> Vec<String> {
        let old = job(status.clone());
        let mut new = old.clone();
        change(&mut new);
        Job.default(&mut new);
        let mut errors = FieldErrors::default();
        job_spec::check_update(&new, &old, &mut errors);
        errors.list.iter().map(|error| error.field.clone()).collect()
    }

    #[test]
    fn resources_and_placement_of_a_suspended_job_may_change_while_nothing_runs() {
        let more = |new: &mut Tree| {
            new.set("spec.template.spec.containers", json!([{"name": "c", "image": "i", "resources": {"limits": {}}}]));
            new.set("spec.template.spec.affinity.nodeAffinity", json!({}));
            new.set("spec.template.spec.nodeSelector", json!({"disk": "ssd"}));
        };
        let image = |new: &mut Tree| {
            new.set("spec.template.spec.containers", json!([{"name": "c", "image": "j"}]));
        };
        let suspended = json!({"startTime": "t", "conditions": [{"type": "Suspended", "status": "True"}]});
        assert_eq!(messages(&json!({}), more), [""; 0]);
        assert_eq!(messages(&suspended, more), [""; 0]);
        assert_eq!(messages(&json!({"startTime": "t"}), more), ["spec.template"]);
        assert_eq!(messages(&json!({"active": 1}), more), ["spec.template"]);
        assert_eq!(messages(&json!({}), image), ["spec.template.spec"]);
    }
}
