//! What a Job does with a failed release. Only a `reinstall` that somebody wrote uninstalls one that was ever deployed.

use super::{CHART, CHART_CONFIG, Chart};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::kind::CUSTOM_RESOURCE_DEFINITION;
use skiff_object::view::Job;
use skiff_object::{Kind, Tree, TreePath};

/// The annotation of a Job that names its policy.
pub(super) const ANNOTATION: &str = "skiff.io/failure-policy";

const FIELD: &str = "spec.failurePolicy";
/// Annotations with the object as its author wrote it.
const DECLARATIONS: [&str; 2] = ["kubectl.kubernetes.io/last-applied-configuration", "skiff.io/last-applied"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy<'a> {
    /// `default_policy.sh` decides at each attempt.
    Default,
    /// The image interprets the name. Definitions other than skiff's may allow any.
    Named(&'a str),
}

impl<'a> Policy<'a> {
    /// The policy that the chart's authors chose. That of the HelmChartConfig wins.
    pub fn chosen(snap: &Snapshot, chart: &'a Chart<'_>) -> Self {
        if chart.is_deleting() {
            return Self::of_k3s(chart);
        }
        let chosen = written_in(snap, &CHART_CONFIG, &chart.config).or_else(|| written_in(snap, &CHART, &chart.tree));
        chosen.map_or(Self::Default, Self::Named)
    }

    /// The policy that k3s gives the chart, as skiff did before 0.4.
    pub fn of_k3s(chart: &'a Chart<'_>) -> Self {
        let stored = chart.config.at(FIELD).or(chart.tree.at(FIELD));
        Self::Named(stored.and_then(Tree::as_str).unwrap_or("reinstall"))
    }

    pub fn name(self) -> &'a str {
        match self {
            Self::Default => "default",
            Self::Named(name) => name,
        }
    }

    /// The value of the image's `FAILURE_POLICY`.
    pub fn variable(self) -> &'a str {
        match self {
            Self::Default => "retry",
            Self::Named(name) => name,
        }
    }
}

/// Whether `job` runs with another policy than the chosen one. Only Jobs from before 0.4 lack the annotation.
pub(super) fn has_changed(snap: &Snapshot, chart: &Chart<'_>, job: &ObjectView<Job>) -> bool {
    let of_job = job.meta().annotation(ANNOTATION).unwrap_or(Policy::of_k3s(chart).name());
    of_job != Policy::chosen(snap, chart).name()
}

/// k3s's definitions, which a migrated cluster keeps, fill in `reinstall`. That is nobody's order to uninstall.
fn written_in<'t>(snap: &Snapshot, kind: &Kind, object: &'t Tree) -> Option<&'t str> {
    let name = Some(object.text(FIELD)).filter(|name| !name.is_empty())?;
    let may_be_filled_in = name == "reinstall" && defaults_to_reinstall(snap, kind);
    (!may_be_filled_in || is_declared(object)).then_some(name)
}

fn defaults_to_reinstall(snap: &Snapshot, kind: &Kind) -> bool {
    const DEFAULT: &str = "schema.openAPIV3Schema.properties.spec.properties.failurePolicy.default";

    let definition = snap.object(&CUSTOM_RESOURCE_DEFINITION.key("", kind.resource().as_str()));
    definition.is_some_and(|it| it.tree().items("spec.versions").iter().any(|it| it.text(DEFAULT) == "reinstall"))
}

/// Whether an applied manifest has the field. A client that creates or updates an object also owns its defaults.
fn is_declared(object: &Tree) -> bool {
    let mut managers = object.items("metadata.managedFields").iter();
    let is_applied = managers.any(|it| it.text("operation") == "Apply" && it.has("fieldsV1.f:spec.f:failurePolicy"));

    let declarations = DECLARATIONS.iter().filter_map(|name| object.at("metadata.annotations")?.get(*name)?.as_str());
    let mut declarations = declarations.filter_map(|text| serde_json::from_str::<Tree>(text).ok());
    is_applied || declarations.any(|declared| declared.text(FIELD) == "reinstall")
}
