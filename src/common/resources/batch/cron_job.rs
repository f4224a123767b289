//! CronJob: creates Jobs on a schedule.

use super::job_spec;
use crate::cells::{age, container_list, selector};
use crate::check::{Field, at};
use crate::defaults::set_if_empty;
use crate::podspec::disabled;
use crate::{Column, ResourceDef, Rules, Subresource, Version};
use skiff_object::cron::Schedule;
use skiff_object::field::FieldErrors;
use skiff_object::time::Timestamp;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::zone::Zone;

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["cj"],
    categories: &["all"],
    subresources: &[Subresource::Status],
    columns: &[
        Column::NAME,
        Column::path("Schedule", "spec.schedule"),
        Column::path_or("Timezone", "spec.timeZone", "<none>"),
        Column::with("Suspend", suspended).of("boolean"),
        Column::count("Active", "status.active").of("integer"),
        Column::with_now("Last Schedule", last_schedule),
        Column::AGE,
        Column::with("Containers", |o| container_list(o, CONTAINERS, "name")).wide(),
        Column::with("Images", |o| container_list(o, CONTAINERS, "image")).wide(),
        Column::with("Selector", |o| selector(o.at("spec.jobTemplate.spec.selector")).into()).wide(),
    ],
    rules: &CronJob,
    ..ResourceDef::namespaced(
        "batch",
        "CronJob",
        "cronjobs",
        "cronjob",
        &[Version::on("v1", "io.k8s.api.batch.v1.CronJob")],
    )
};

const CONTAINERS: &str = "spec.jobTemplate.spec.template.spec.containers";

fn suspended(object: &Tree) -> Tree {
    if object.flag("spec.suspend").unwrap_or(false) { "True" } else { "False" }.into()
}

fn last_schedule(object: &Tree, now: Timestamp) -> Tree {
    let path = "status.lastScheduleTime";
    if object.has(path) { age(object, path, now).into() } else { "<none>".into() }
}

pub struct CronJob;

impl Rules for CronJob {
    fn default(&self, new: &mut Tree) {
        set_if_empty(new, "spec.concurrencyPolicy", "Allow");
        new.set_default("spec.suspend", false);
        new.set_default("spec.successfulJobsHistoryLimit", 3);
        new.set_default("spec.failedJobsHistoryLimit", 1);
        job_spec::default(new, "spec.jobTemplate.spec");
    }

    fn prepare_create(&self, new: &mut Tree) {
        disabled::drop_of_template(new, &Tree::Null, "spec.jobTemplate.spec.template");
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        disabled::drop_of_template(new, old, "spec.jobTemplate.spec.template");
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        check_spec(&Field::root(new).child("spec"), old, errors);
        let name = Field::root(new).child("metadata.name");
        if old.is_none() && name.len() > 52 {
            name.invalid(errors, "must be no more than 52 characters");
        }
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        let mut warnings = job_spec::warnings(new, old, "spec.jobTemplate.spec");
        if old.is_some() && new.text("spec.schedule").contains("TZ") {
            warnings.push(
                "cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see \
                 https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
                    .into(),
            );
        }
        warnings
    }

    fn has_generation(&self) -> bool {
        true
    }
}

fn check_spec(spec: &Field, old: Option<&Tree>, errors: &mut FieldErrors) {
    let (schedule, zone) = (spec.child("schedule"), spec.child("timeZone"));
    if schedule.is_empty() {
        schedule.required(errors, "");
    } else {
        if let Err(message) = Schedule::parse(schedule.str()) {
            schedule.invalid(errors, message);
        }
        let zoned = schedule.str().contains("TZ");
        let may_be_zoned = old.is_some_and(|old| old.text("spec.schedule").contains("TZ"));
        if zoned && may_be_zoned && zone.exists() {
            schedule.invalid(errors, "cannot use both timeZone field and TZ or CRON_TZ in schedule");
        } else if zoned && !may_be_zoned {
            schedule.invalid(errors, "cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
        }
    }
    spec.child("startingDeadlineSeconds").nonnegative(errors);
    if old.is_none_or(|old| at(old, "spec.timeZone") != zone.value) {
        check_zone(&zone, errors);
    }
    spec.child("concurrencyPolicy").one_of(errors, &["Allow", "Forbid", "Replace"]);
    let job = spec.child("jobTemplate.spec");
    job_spec::check(&job, errors);
    let (selector, manual) = (job.child("selector"), job.child("manualSelector"));
    if selector.exists() {
        selector.invalid_as("selector", errors, "`selector` will be auto-generated");
    }
    if manual.flag() {
        manual.not_supported(errors, &["nil", "false"]);
    }
    spec.child("successfulJobsHistoryLimit").nonnegative(errors);
    spec.child("failedJobsHistoryLimit").nonnegative(errors);
}

/// Validates the name of a time zone.
fn check_zone(zone: &Field, errors: &mut FieldErrors) {
    let Some(name) = zone.value.as_str() else { return };
    if name.is_empty() {
        return zone.invalid(errors, "timeZone must be nil or non-empty string");
    }
    let well_formed = |part: &str| {
        (1..=14).contains(&part.len())
            && !part.starts_with('-')
            && !matches!(part, "." | "..")
            && part.bytes().all(|c| c.is_ascii_alphanumeric() || b".-_+".contains(&c))
    };
    if !name.split('/').all(well_formed) {
        return zone.invalid(errors, format!("unknown time zone {name}"));
    }
    if name.eq_ignore_ascii_case("Local") {
        let detail = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        zone.invalid(errors, detail);
    }
    if name != "Local" && Zone::named(name).is_none() {
        zone.invalid(errors, format!("unknown time zone {name}"));
    }
}
