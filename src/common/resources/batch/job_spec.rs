//! Defaults and validation of Job specs, in Jobs and CronJobs.

use crate::cells::has_condition;
use crate::check::{Field, at, check_prefixed_path};
use crate::defaults::{each, set_if_empty};
use crate::labels::{self, selects};
use crate::podspec::update::put_back;
use crate::podspec::{template, warnings};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Map, Name, Tree, TreePath, json};

use super::job_policies;

const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
const NAME_LABEL: &str = "batch.kubernetes.io/job-name";
const OLD_UID_LABEL: &str = "controller-uid";
const OLD_NAME_LABEL: &str = "job-name";

/// Defaults of the job template of a CronJob.
pub fn default(tree: &mut Tree, spec: &str) {
    template::default(tree, &format!("{spec}.template"));
    each(tree, &format!("{spec}.podFailurePolicy.rules"), |rule| {
        each(rule, "onPodConditions", |pattern| set_if_empty(pattern, "status", "True"));
    });
}

/// Defaults of a Job.
pub fn default_of_job(job: &mut Tree) {
    if !job.has("spec.completions") && !job.has("spec.parallelism") {
        job.set("spec.completions", 1);
    }
    job.set_default("spec.parallelism", 1);
    let limit = if job.has("spec.backoffLimitPerIndex") { i32::MAX } else { 6 };
    job.set_default("spec.backoffLimit", limit);
    job.set_default("spec.completionMode", "NonIndexed");
    job.set_default("spec.suspend", false);
    let replacement = if job.has("spec.podFailurePolicy") { "Failed" } else { "TerminatingOrFailed" };
    job.set_default("spec.podReplacementPolicy", replacement);
    job.set_default("spec.manualSelector", false);
}

/// Generates the selector and the pod labels from the job's UID.
pub fn select_own_pods(job: &mut Tree) {
    let (name, uid) = (job.text("metadata.name").to_owned(), job.text("metadata.uid").to_owned());
    const LABELS: &str = "spec.template.metadata.labels";
    let mut entry = |path: &str, key: &'static str, value: &str| {
        job.set_default(path, json!({}));
        if let Some(map) = job.at_mut(path).and_then(Tree::as_object_mut) {
            map.entry(key).or_insert_with(|| value.into());
        }
    };
    for (key, value) in [(OLD_NAME_LABEL, &name), (NAME_LABEL, &name), (OLD_UID_LABEL, &uid), (UID_LABEL, &uid)] {
        entry(LABELS, key, value);
    }
    entry("spec.selector.matchLabels", UID_LABEL, &uid);
}

/// Sets the labels of a job without any to those of its pod template.
pub fn share_labels(job: &mut Tree) {
    let labels = at(job, "spec.template.metadata.labels").clone();
    if labels.is_object() && !has_labels(job) {
        job.set("metadata.labels", labels);
    }
}

fn has_labels(job: &Tree) -> bool {
    job.map("metadata.labels").is_some_and(|labels| !labels.is_empty())
}

/// Validation that creates and updates share.
pub fn check_job(job: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
    check_generated_selector(job, old, errors);
    check_with_selector(&Field::root(job).child("spec"), errors);
    check_host_names(job, errors);
}

/// Validates a generated selector. Jobs that were created before the prefixed labels existed
/// may lack those.
fn check_generated_selector(job: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
    if job.flag("spec.manualSelector") == Some(true) || !job.has("spec.selector") {
        return;
    }
    let (name, uid) = (job.text("metadata.name"), job.text("metadata.uid"));
    if uid.is_empty() {
        errors.required("metadata.uid", "");
    }
    let labels = Field::root(job).child("spec.template.metadata.labels");
    let had = |key| old.is_none_or(|old| at(old, "spec.template.metadata.labels").get(key).is_some());
    let mut wanted = vec![(OLD_UID_LABEL, uid), (OLD_NAME_LABEL, name)];
    if had(UID_LABEL) && had(NAME_LABEL) {
        wanted.extend([(UID_LABEL, uid), (NAME_LABEL, name)]);
    }
    for (key, wanted) in &wanted {
        let label = labels.key(key);
        let detail = format!("must be '{wanted}'");
        if !label.exists() {
            label.required(errors, &detail);
        } else if label.str() != *wanted {
            errors.invalid(&*label.path, labels.value.clone(), detail);
        }
    }
    let wanted: Map = wanted.into_iter().map(|(key, value)| (Name::from(key), Tree::from(value))).collect();
    let wanted = Tree::Object(wanted);
    let selector = Field::root(job).child("spec.selector");
    if !selects(selector.value, &wanted) {
        selector.invalid_as("selector", errors, "`selector` not auto-generated");
    }
}

fn check_with_selector(spec: &Field, errors: &mut FieldErrors) {
    check(spec, errors);
    let selector = spec.child("selector");
    if !selector.exists() {
        selector.required(errors, "");
    }
    let before = errors.count();
    labels::check_selector(&selector, errors);
    if errors.count() == before {
        template::check_selected(&spec.child("template"), &selector, errors);
    }
}

pub fn check(spec: &Field, errors: &mut FieldErrors) {
    for field in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
    ] {
        spec.child(field).nonnegative(errors);
    }
    let failed = spec.child("maxFailedIndexes");
    failed.nonnegative(errors);
    if failed.exists() && !spec.has("backoffLimitPerIndex") {
        spec.child("backoffLimitPerIndex").required(errors, "when maxFailedIndexes is specified");
    }
    check_managed_by(&spec.child("managedBy"), errors);
    check_mode(spec, errors);
    job_policies::check(spec, errors);
    let pods = spec.child("template");
    template::check(&pods, errors);
    let restart = pods.child("spec.restartPolicy");
    match restart.str() {
        "Always" | "" => restart.required(errors, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.has("podFailurePolicy") => {
            restart.invalid(errors, "only \"Never\" is supported when podFailurePolicy is specified");
        }
        "OnFailure" | "Never" => (),
        _ => restart.not_supported(errors, &["OnFailure", "Never"]),
    }
}

/// Validates `managedBy`, a domain-prefixed path.
fn check_managed_by(place: &Field, errors: &mut FieldErrors) {
    if !place.exists() {
        return;
    }
    check_prefixed_path(place, errors);
    place.max_bytes(errors, 63);
}

fn check_mode(spec: &Field, errors: &mut FieldErrors) {
    const HIGH: i64 = 100_000;
    let number = |field: &str| spec.child(field).int();
    let (mode, completions) = (spec.child("completionMode"), number("completions"));
    let (parallelism, failed) = (spec.child("parallelism"), spec.child("maxFailedIndexes"));
    let per_index = spec.child("backoffLimitPerIndex");
    let at_most = |place: &Field, max: i64, tail: &str, errors: &mut FieldErrors| {
        if place.int().is_some_and(|number| number > max) {
            place.invalid(errors, format!("must be less than or equal to {max}{tail}"));
        }
    };
    mode.optional_one_of(errors, &["NonIndexed", "Indexed"]);
    if mode.str() == "Indexed" {
        if completions.is_none() {
            spec.child("completions").required(errors, "when completion mode is Indexed");
        }
        at_most(&parallelism, HIGH, " when completion mode is Indexed", errors);
        if completions.is_some_and(|completions| failed.int().is_some_and(|failed| failed > completions)) {
            failed.invalid(errors, "must be less than or equal to completions");
        }
        at_most(&failed, HIGH, "", errors);
        if completions.is_some_and(|completions| completions > HIGH) && per_index.exists() {
            let tail = format!(" when completions are above {HIGH} and used with backoff limit per index");
            if !failed.exists() {
                failed.required(errors, &format!("must be specified when completions is above {HIGH}"));
            }
            at_most(&parallelism, 10_000, &tail, errors);
            at_most(&failed, 10_000, &tail, errors);
        }
    } else if !mode.exists() || mode.str() == "NonIndexed" {
        for field in [&per_index, &failed] {
            if field.exists() {
                field.invalid(errors, "requires indexed completion mode");
            }
        }
    }
}

/// Validates that the pod names of an indexed job, which end with the index, are valid labels.
fn check_host_names(job: &Tree, errors: &mut FieldErrors) {
    let completions = job.int("spec.completions").unwrap_or(0);
    if job.text("spec.completionMode") != "Indexed" || completions <= 0 {
        return;
    }
    let name = job.text("metadata.name");
    let longest = format!("{name}-{}", completions - 1);
    if !names::is_dns1123_label(&longest).is_empty() {
        let detail = format!("will not able to create pod with invalid DNS label: {longest}");
        errors.invalid("metadata.name", name, detail);
    }
}

pub fn check_update(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    let spec = Field::root(new).child("spec");
    check_with_selector(&spec, errors); // upstream validates it twice
    let completions = spec.child("completions");
    if new.text("spec.completionMode") != "Indexed" {
        completions.immutable(errors, at(old, "spec.completions"));
    } else if completions.exists()
        && completions.value != at(old, "spec.completions")
        && completions.int() != new.int("spec.parallelism")
    {
        completions.invalid(errors, "can only be modified in tandem with spec.parallelism");
    }
    let immutable = |field: &str, kind: &str, errors: &mut FieldErrors| {
        spec.child(field).immutable_as(kind, errors, at(old, "spec").at(field).unwrap_or(&Tree::Null));
    };
    immutable("selector", "?selector", errors);
    check_template_update(new, old, errors);
    immutable("completionMode", "?s", errors);
    immutable("podFailurePolicy", "?PodFailurePolicy", errors);
    immutable("backoffLimitPerIndex", "?i", errors);
    immutable("managedBy", "?s", errors);
    immutable("successPolicy", "?SuccessPolicy", errors);
}

/// Validates an updated pod template: scheduling directives and resources are mutable while the job is suspended.
fn check_template_update(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    let (template, before) = (Field::root(new).child("spec.template"), at(old, "spec.template"));
    let is_idle =
        (!old.has("status.startTime") || has_condition(old, "Suspended")) && old.int("status.active").unwrap_or(0) == 0;
    if old.flag("spec.suspend") != Some(true) || !is_idle {
        return template.immutable_as("PodTemplateSpec", errors, before);
    }
    let (spec, mut before) = (template.child("spec"), at(before, "spec").clone());
    for field in ["nodeSelector", "tolerations", "schedulingGates"] {
        put_back(&mut before, spec.value, field);
    }
    match spec.value.at("affinity.nodeAffinity") {
        Some(nodes) => drop(before.set("affinity.nodeAffinity", nodes.clone())),
        None => {
            before.unset("affinity.nodeAffinity");
            if !spec.has("affinity") && before.map("affinity").is_none_or(|affinity| affinity.is_empty()) {
                before.unset("affinity");
            }
        }
    }
    for list in ["containers", "initContainers"] {
        let containers = spec.value.items(list);
        if containers.len() != before.items(list).len() {
            continue;
        }
        let mut now = containers.iter();
        each(&mut before, list, |old| {
            if let Some(new) = now.next().filter(|new| new.text("name") == old.text("name")) {
                put_back(old, new, "resources");
            }
        });
    }
    spec.immutable_as("PodSpec", errors, &before);
}

/// Warnings about a new job or a new generation; `spec` may be the job template of a CronJob.
pub fn warnings(new: &Tree, old: Option<&Tree>, spec: &str) -> Vec<String> {
    let mut warnings = warnings::of_workload(new, old, &format!("{spec}.template"));
    let number = |field: &str| at(new, spec).int(field).unwrap_or(0);
    let is_large = number("completions") > 100_000 && number("parallelism") > 10_000;
    if is_large && at(new, spec).text("completionMode") == "Indexed" {
        warnings.push(format!(
            "{spec}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
             Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
        ));
    }
    warnings
}
