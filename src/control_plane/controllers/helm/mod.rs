//! HelmChart: installs, upgrades and uninstalls a release with a Job, as k3s does.
//!
//! A chart has at most one Job. It is replaced when its inputs change, after its pods have ended. The Job's service
//! account is a cluster administrator only while the Job is unfinished, and never in a namespace that has tenants.

mod job;
mod policy;
mod registry;
mod status;
pub mod tenants;
#[cfg(test)]
mod tests;
mod uninstall;
mod values;

use std::time::Duration;

use super::runtime::plan::Step;
use super::runtime::{Controller, Plan, Wake};
use crate::shared::unlisted::is_cached;
use skiff_client::{Change, DeleteOptions, ObjectEvent, ObjectView, Propagation, Snapshot};
use skiff_object::kind::{CLUSTER_ROLE_BINDING, JOB, NAMESPACE, POD, ROLE, ROLE_BINDING, SECRET};
use skiff_object::tree::json;
use skiff_object::view::{Job, Reference};
use skiff_object::{Key, Kind, ObjectRef, PatchKind, Tree, TreePath};

pub static CHART: Kind = Kind::fixed("helm.cattle.io", "v1", "HelmChart", "helmcharts", true);
pub static CHART_CONFIG: Kind = Kind::fixed("helm.cattle.io", "v1", "HelmChartConfig", "helmchartconfigs", true);

pub const DEFAULT_IMAGE: &str = "rancher/klipper-helm:v0.13.3-build20260727";
const MANAGER: &str = "skiff-helm";
const BINDING_PREFIX: &str = "system:skiff:helm:";
// These are the names that k3s uses.
const FINALIZER: &str = "wrangler.cattle.io/on-helm-chart-remove";
const MANAGED_BY: &str = "helmcharts.cattle.io/managed-by";
const UNMANAGED: &str = "helmcharts.helm.cattle.io/unmanaged";
const CHART_LABEL: &str = "helmcharts.helm.cattle.io/chart";
const CONFIG_HASH: &str = "helmcharts.helm.cattle.io/configHash";

const DOCKER_CONFIG: &str = ".dockerconfigjson";
/// Fields that name a Secret, with the key that it must have.
const CREDENTIALS: [(&str, Option<&str>); 2] =
    [("spec.authSecret.name", None), ("spec.dockerRegistrySecret.name", Some(DOCKER_CONFIG))];

pub static CONTROLLER: Controller = Controller {
    name: "system:skiff:helm-controller",
    component: "helm-controller",
    kind: Some(&CHART),
    woken_by: &[
        Wake::By(&CHART_CONFIG, chart_of_config),
        Wake::By(&JOB, chart_in_label),
        Wake::By(&POD, chart_in_label),
        Wake::By(&SECRET, charts_of_secret),
        Wake::By(&CLUSTER_ROLE_BINDING, chart_of_binding),
        Wake::By(&ROLE_BINDING, charts_of_namespace),
        Wake::By(&ROLE, charts_of_namespace),
    ],
    reconcile,
};

/// What Jobs take from the server's configuration.
#[derive(Clone, Debug, Default)]
pub struct JobSettings {
    pub image: String,
    /// For Jobs that run before there is a pod network.
    pub api_port: u16,
    pub proxy_variables: Vec<(&'static str, String)>,
}

struct Chart<'a> {
    object: &'a ObjectRef,
    tree: Tree,
    /// Its HelmChartConfig, or null.
    config: Tree,
}

impl<'a> Chart<'a> {
    fn read(snap: &Snapshot, object: &'a ObjectRef) -> Self {
        let config = snap.object(&CHART_CONFIG.key(object.key().namespace(), object.key().name()));
        Self { object, tree: object.tree(), config: config.map(|config| config.tree()).unwrap_or_default() }
    }

    fn name(&self) -> &str {
        self.object.key().name()
    }

    fn namespace(&self) -> &str {
        self.object.key().namespace()
    }

    fn secret(&self, snap: &Snapshot, name: &str) -> Option<Tree> {
        snap.object(&SECRET.key(self.namespace(), name)).map(|secret| secret.tree())
    }

    fn is_deleting(&self) -> bool {
        self.object.meta().is_deleting()
    }

    fn reference(&self) -> Reference {
        Reference::to(&CHART, self.object)
    }
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    // Without its HelmChartConfig, a chart would be upgraded with the wrong values.
    if !is_cached(snap, &CHART) || !is_cached(snap, &CHART_CONFIG) {
        return plan.again_after(Duration::from_secs(1));
    }
    let own = snap.object(key).filter(|chart| chart.meta().annotation(MANAGED_BY).is_none_or(|name| name == MANAGER));
    let Some(object) = own else { return revoke(snap, key, plan) };
    let (chart, meta) = (Chart::read(snap, object), object.meta());
    // No Job can be created in a terminating namespace.
    let is_terminating = snap.object(&NAMESPACE.key("", key.namespace())).is_some_and(|it| it.meta().is_deleting());
    if meta.annotation(UNMANAGED).is_some() || is_terminating {
        revoke(snap, key, plan);
        if meta.has_finalizer(FINALIZER) {
            set_finalizer(&chart, false, plan);
        }
    } else if !meta.has_finalizer(FINALIZER) {
        if !chart.is_deleting() {
            set_finalizer(&chart, true, plan);
        }
    } else if !(chart.is_deleting() && meta.has_finalizer("foregroundDeletion")) {
        match heir(snap, &chart) {
            Some(heir) => leave_release(snap, &chart, heir, plan),
            None => run(snap, &chart, plan),
        }
    }
}

/// For a deleted chart, a HelmChart in another namespace that still declares the same release.
fn heir<'s>(snap: &'s Snapshot, chart: &Chart<'_>) -> Option<&'s ObjectRef> {
    if !chart.is_deleting() {
        return None;
    }
    let prefix = CHART.resource().prefix();
    let namesakes = snap.range(&prefix).filter(|it| it.key().name() == chart.name() && !it.meta().is_deleting());
    let mut namesakes = namesakes.map(|object| Chart::read(snap, object));
    let heir = namesakes.find(|other| job::target_namespace(other) == job::target_namespace(chart))?;
    snap.object(heir.object.key())
}

fn leave_release(snap: &Snapshot, chart: &Chart<'_>, heir: &ObjectRef, plan: &mut Plan) {
    revoke(snap, chart.object.key(), plan);
    set_finalizer(chart, false, plan);

    let message = format!("The HelmChart of this name in {} was deleted; the release stays", chart.namespace());
    plan.note(ObjectEvent::normal(Reference::to(&CHART, heir), "ReleaseKept", message));
}

fn run(snap: &Snapshot, chart: &Chart<'_>, plan: &mut Plan) {
    let wanted = match job::objects(snap, chart, &plan.settings().helm) {
        Ok(wanted) => wanted,
        Err(why) => return status::write(chart, None, Some(("InvalidSpec", why)), plan),
    };
    let jobs = snap.owned_by::<Job>(chart.object.meta().uid());
    let is_settled = |job: &ObjectView<Job>| job.finished().is_some() && !is_outdated(snap, chart, job, &wanted.hash);
    if !jobs.first().is_some_and(is_settled)
        && let Some(why) = tenants::objection(snap, chart)
    {
        revoke(snap, chart.object.key(), plan);
        if chart.is_deleting() {
            plan.note(ObjectEvent::warning(chart.reference(), "ReleaseKept", format!("no uninstall runs: {why}")));
            return set_finalizer(chart, false, plan);
        }
        return status::write(chart, None, Some(("NamespaceHasTenants", why)), plan);
    }

    match jobs.first() {
        None => {
            let message = format!("Running Job {}", wanted.job.text("metadata.name"));
            if let Some(secret) = values::outdated_secret(snap, chart) {
                let options = DeleteOptions::of_uid(secret.meta().uid());
                let key = secret.key().clone();
                plan.steps.push(Step::Delete { kind: SECRET.clone(), key, options, step_events: None });
            }
            wanted.inputs.into_iter().for_each(|(kind, object)| plan.apply(kind, object, MANAGER));
            grant(chart, plan);
            plan.create(&JOB, wanted.job);
            plan.note(ObjectEvent::normal(chart.reference(), "ApplyJob", message));
            let failure = plan.failure().filter(|failure| matches!(failure.verb, "apply" | "create"));
            status::write(chart, None, failure.map(|failure| ("JobNotCreated", failure.message.clone())), plan);
        }
        Some(job) if job.is_deleting() => (),
        Some(job) if is_outdated(snap, chart, job, &wanted.hash) => {
            let options =
                DeleteOptions { propagation: Some(Propagation::Foreground), ..DeleteOptions::of_uid(job.uid()) };
            plan.delete_with(job, options, None);
        }
        Some(job) => {
            if job.finished().is_some() {
                revoke(snap, chart.object.key(), plan);
            } else if snap.object(&binding_key(chart.object.key())).is_none() {
                grant(chart, plan);
            }
            if chart.is_deleting() && job.finished().is_some_and(|end| end.kind == "Complete") {
                return set_finalizer(chart, false, plan);
            }
            if chart.is_deleting() && uninstall::is_waiting(snap, job) {
                return uninstall::go_on_without(snap, chart, job, plan);
            }
            status::write(chart, Some(job.name()), status::failure(snap, chart, job), plan);
        }
    }
}

/// A Job that has completed is not run again only for its policy: that would upgrade a working release.
fn is_outdated(snap: &Snapshot, chart: &Chart<'_>, job: &ObjectView<Job>, hash: &str) -> bool {
    let is_complete = job.finished().is_some_and(|end| end.kind == "Complete");
    job.meta().annotation(CONFIG_HASH) != Some(hash) || (!is_complete && policy::has_changed(snap, chart, job))
}

fn set_finalizer(chart: &Chart<'_>, is_wanted: bool, plan: &mut Plan) {
    let others = chart.object.meta().finalizers.iter().map(String::as_str).filter(|name| *name != FINALIZER);
    let metadata = json!({
        "resourceVersion": chart.object.revision().to_string(),
        "finalizers": others.chain(is_wanted.then_some(FINALIZER)).collect::<Vec<_>>(),
        "annotations": {MANAGED_BY: MANAGER},
    });
    plan.patch(&CHART, chart.object.key(), PatchKind::Merge, json!({"metadata": metadata}));
}

fn binding_key(chart: &Key) -> Key {
    CLUSTER_ROLE_BINDING.key("", &format!("{BINDING_PREFIX}{}:{}", chart.namespace(), chart.name()))
}

fn grant(chart: &Chart<'_>, plan: &mut Plan) {
    let binding = json!({
        "metadata": {"name": binding_key(chart.object.key()).name()},
        "roleRef": {"apiGroup": CLUSTER_ROLE_BINDING.group, "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": chart.namespace(), "name": job::account(chart)}],
    });
    plan.apply(&CLUSTER_ROLE_BINDING, binding, MANAGER);
}

fn revoke(snap: &Snapshot, chart: &Key, plan: &mut Plan) {
    let key = binding_key(chart);
    if let Some(binding) = snap.object(&key) {
        let options = DeleteOptions::of_uid(binding.meta().uid());
        plan.steps.push(Step::Delete { kind: CLUSTER_ROLE_BINDING.clone(), key, options, step_events: None });
    }
}

fn chart_of_config(_: &Snapshot, change: &Change) -> Vec<Key> {
    Vec::from_iter(change.latest().map(|config| CHART.key(config.key().namespace(), config.key().name())))
}

fn chart_in_label(_: &Snapshot, change: &Change) -> Vec<Key> {
    Vec::from_iter(change.latest().and_then(|it| Some(CHART.key(it.key().namespace(), it.meta().label(CHART_LABEL)?))))
}

fn charts_of_namespace(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let prefix = change.latest().map(|object| CHART.resource().namespace_prefix(object.key().namespace()));
    prefix.map(|prefix| snap.range(&prefix).map(|chart| chart.key().clone()).collect()).unwrap_or_default()
}

fn chart_of_binding(_: &Snapshot, change: &Change) -> Vec<Key> {
    let chart = change.latest().and_then(|binding| binding.key().name().strip_prefix(BINDING_PREFIX)?.split_once(':'));
    Vec::from_iter(chart.map(|(namespace, name)| CHART.key(namespace, name)))
}

fn charts_of_secret(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(secret) = change.latest().map(|secret| secret.key()) else { return Vec::new() };
    let uses = |tree: &Tree| {
        tree.items("spec.valuesSecrets").iter().any(|it| it.text("name") == secret.name())
            || CREDENTIALS.iter().any(|(field, _)| tree.text(field) == secret.name())
    };
    let prefix = CHART.resource().namespace_prefix(secret.namespace());
    let charts = snap.range(&prefix).map(|object| Chart::read(snap, object));
    charts.filter(|chart| uses(&chart.tree) || uses(&chart.config)).map(|chart| chart.object.key().clone()).collect()
}
