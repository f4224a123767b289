//! StatefulSet: pods with stable names and storage.

use super::ready;
use crate::cells::{CONTAINERS, IMAGES};
use crate::check::{Field, at};
use crate::claims;
use crate::defaults::{each, set_if_empty};
use crate::numbers::{self, amount_or_percent, check_at_most_100_percent, check_int_or_percent};
use crate::podspec::{disabled, template, update, warnings};
use crate::{Column, ResourceDef, Rules, ScalePaths, Subresource, Version};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath, json};
use std::collections::BTreeSet;

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["sts"],
    categories: &["all"],
    subresources: &[Subresource::Scale(ScalePaths::WORKLOAD), Subresource::Status],
    columns: &[Column::NAME, Column::with("Ready", ready), Column::AGE, CONTAINERS, IMAGES],
    rules: &StatefulSet,
    ..ResourceDef::namespaced(
        "apps",
        "StatefulSet",
        "statefulsets",
        "statefulset",
        &[Version::on("v1", "io.k8s.api.apps.v1.StatefulSet")],
    )
};

const MAX_UNAVAILABLE: &str = "spec.updateStrategy.rollingUpdate.maxUnavailable";

pub struct StatefulSet;

impl Rules for StatefulSet {
    fn row_fields(&self) -> Option<&'static [&'static str]> {
        Some(crate::cells::WORKLOAD_FIELDS)
    }

    fn default(&self, new: &mut Tree) {
        template::default(new, "spec.template");
        set_if_empty(new, "spec.podManagementPolicy", "OrderedReady");
        if new.text("spec.updateStrategy.type").is_empty() {
            new.set("spec.updateStrategy.type", "RollingUpdate");
            new.set_default("spec.updateStrategy.rollingUpdate", json!({}));
        }
        let rolling = new.has("spec.updateStrategy.rollingUpdate");
        if rolling && new.text("spec.updateStrategy.type") == "RollingUpdate" {
            new.set_default("spec.updateStrategy.rollingUpdate.partition", 0);
        }
        set_if_empty(new, "spec.persistentVolumeClaimRetentionPolicy.whenDeleted", "Retain");
        set_if_empty(new, "spec.persistentVolumeClaimRetentionPolicy.whenScaled", "Retain");
        new.set_default("spec.replicas", 1);
        new.set_default("spec.revisionHistoryLimit", 10);
        each(new, "spec.volumeClaimTemplates", |claim| {
            claim.set_default("spec.volumeMode", "Filesystem");
            set_if_empty(claim, "status.phase", "Pending");
            claim.set("apiVersion", "v1");
            claim.set("kind", "PersistentVolumeClaim");
        });
    }

    fn prepare_create(&self, new: &mut Tree) {
        new.unset(MAX_UNAVAILABLE); // feature gate is off by default
        disabled::drop_of_template(new, &Tree::Null, "spec.template");
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        if !old.has(MAX_UNAVAILABLE) {
            new.unset(MAX_UNAVAILABLE);
        }
        disabled::drop_of_template(new, old, "spec.template");
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let spec = Field::root(new).child("spec");
        let Some(old) = old else { return check_spec(&spec, SpecValidation::Create, errors) };
        check_spec(&spec, SpecValidation::Update(at(old, "spec")), errors);
        let mut rest = at(new, "spec").clone();
        for field in [
            "replicas",
            "template",
            "updateStrategy",
            "minReadySeconds",
            "ordinals",
            "revisionHistoryLimit",
            "persistentVolumeClaimRetentionPolicy",
        ] {
            update::put_back(&mut rest, at(old, "spec"), field);
        }
        if &rest != at(old, "spec") {
            errors.forbidden(
                "spec",
                "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', \
                 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
                 'minReadySeconds' are forbidden",
            );
        }
    }

    fn validate_status(&self, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
        let status = Field::root(new).child("status");
        const PARTS: &[&str] = &["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"];
        numbers::check_counts(&status, &["replicas"], errors);
        numbers::check_counts(&status, PARTS, errors);
        numbers::check_counts(&status, &["observedGeneration", "collisionCount"], errors);
        for part in PARTS {
            numbers::check_part(&status, part, "replicas", "status.replicas", errors);
        }
        numbers::check_part(&status, "availableReplicas", "readyReplicas", "status.readyReplicas", errors);
        numbers::check_collisions(&status, old, errors);
    }

    fn validate_name(&self, name: &str, is_prefix: bool) -> Vec<String> {
        names::dns1123_label(name, is_prefix)
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        let mut warnings = warnings::of_template(new, old, "spec.template");
        for claim in Field::root(new).child("spec.volumeClaimTemplates").items() {
            let path = if old.is_some() { claim.path_to("Spec") } else { claim.path.to_string() };
            claims::warn_of_spec(&Field::new(claim.child("spec").value, path), &mut warnings);
        }
        if new.int("spec.revisionHistoryLimit").is_some_and(|limit| limit < 0) {
            warnings.push(
                "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is recommended"
                    .into(),
            );
        }
        warnings
    }

    fn has_generation(&self) -> bool {
        true
    }
}

/// Validates the spec. Claim templates and the service name are only validated on create.
#[derive(Clone, Copy, PartialEq)]
enum SpecValidation<'t> {
    Create,
    /// Options of the validation of the template: errors that the old spec had too are allowed.
    Update(&'t Tree),
    /// The old spec.
    Old,
}

fn check_spec(spec: &Field, checks: SpecValidation, errors: &mut FieldErrors) {
    let is_new = checks == SpecValidation::Create;
    let policy = spec.child("podManagementPolicy");
    match policy.str() {
        "" => policy.required(errors, ""),
        "OrderedReady" | "Parallel" => (),
        _ => policy.invalid(errors, "must be 'OrderedReady' or 'Parallel'"),
    }
    check_strategy(&spec.child("updateStrategy"), errors);
    for field in ["whenDeleted", "whenScaled"] {
        spec.child("persistentVolumeClaimRetentionPolicy").child(field).among(errors, &["Retain", "Delete"]);
    }
    if is_new {
        spec.child("volumeClaimTemplates").items().for_each(|claim| claims::check_spec(&claim.child("spec"), errors));
    }
    spec.child("replicas").nonnegative(errors);
    spec.child("minReadySeconds").nonnegative(errors);
    spec.child("ordinals.start").nonnegative(errors);
    let service = spec.child("serviceName");
    if is_new && !service.is_empty() {
        service.format(errors, names::is_dns1123_label(service.str()));
    }
    let selector = spec.child("selector");
    let readable = template::check_selector(&selector, "statefulset", errors);
    let pods = with_claims(spec);
    let pods = Field::new(&pods, spec.path_to("template"));
    if !readable {
        selector.invalid_as("selector", errors, "");
    } else {
        if !selector.exists() || !crate::labels::is_empty_selector(selector.value) {
            template::check_selected(&pods, &selector, errors);
        }
        let mut found = FieldErrors::default();
        template::check(&pods, &mut found);
        let was_wrong = || matches!(checks, SpecValidation::Update(old) if is_wrong(&Field::new(old, "")));
        if !found.is_empty() && !was_wrong() {
            errors.append(found);
        }
        template::check_metadata(&pods, errors); // upstream validates it twice
    }
    template::check_long_running(&pods, "StatefulSet", errors);
}

fn is_wrong(spec: &Field) -> bool {
    let mut errors = FieldErrors::default();
    check_spec(spec, SpecValidation::Old, &mut errors);
    !errors.is_empty()
}

/// The template with a volume for each claim template, as its pods will have.
fn with_claims(spec: &Field) -> Tree {
    let mut pods = spec.child("template").value.clone();
    pods.unset("spec.subdomain");
    pods.unset("spec.hostname");
    let templates = spec.child("volumeClaimTemplates").items();
    let claims: BTreeSet<&str> = templates.map(|claim| claim.value.text("metadata.name")).collect();
    if !claims.is_empty() {
        let volume = |name: &&str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let own = pods.items("spec.volumes").iter().filter(|volume| !claims.contains(&volume.text("name")));
        let volumes: Vec<Tree> = claims.iter().map(volume).chain(own.cloned()).collect();
        pods.set("spec.volumes", volumes);
    }
    pods
}

fn check_strategy(strategy: &Field, errors: &mut FieldErrors) {
    let rolling = strategy.child("rollingUpdate");
    match strategy.text("type") {
        "" => strategy.required(errors, ""),
        "OnDelete" if rolling.exists() => rolling.invalid_as(
            "RollingUpdateStatefulSetStrategy",
            errors,
            "only allowed for updateStrategy 'RollingUpdate'",
        ),
        "OnDelete" => (),
        "RollingUpdate" => {
            rolling.child("partition").nonnegative(errors);
            let unavailable = rolling.child("maxUnavailable");
            if unavailable.exists() {
                check_int_or_percent(&unavailable, errors);
                if amount_or_percent(unavailable.value) == 0 {
                    unavailable.invalid(errors, "cannot be 0");
                }
                check_at_most_100_percent(&unavailable, errors);
            }
        }
        _ => strategy.invalid_as("StatefulSetUpdateStrategy", errors, "must be 'RollingUpdate' or 'OnDelete'"),
    }
}
