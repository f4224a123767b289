//! The files of the manifests directory and Helm charts, whose controllers record why they are not applied.

use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Lookup, Reader, kubectl, mentions, true_condition};
use skiff_object::kind::INGRESS_CLASS;
use skiff_object::{Kind, ObjectRef, TreePath};

pub static ADDON: Kind = Kind::fixed("addons.skiff.io", "v1", "Addon", "addons", true);
pub static HELM_CHART: Kind = Kind::fixed("helm.cattle.io", "v1", "HelmChart", "helmcharts", true);
pub static HELM_CHART_CONFIG: Kind = Kind::fixed("helm.cattle.io", "v1", "HelmChartConfig", "helmchartconfigs", true);

pub fn of_addon(reader: &Reader<'_>, addon: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(addon) < FAILURE_GRACE_SECS || !reader.may_scan(addon) || mentions(addon, r#""Applied""#) {
        return None;
    }
    let tree = reader.tree(addon);
    let correct = "Correct the file. The server applies it again by itself.";
    let (what, remedy) = match tree.text("status.result") {
        "Failed" => ("cannot be applied", correct),
        "Conflict" => ("contradicts another one", correct),
        "Unconfirmed" => {
            ("may be cut off", "Copy the file again. If it is whole, add the last line `...`, or delete the objects.")
        }
        _ => return None,
    };
    let message = format!("the manifest {} {what}: {}", tree.text("spec.source"), tree.text("status.message"));
    Some(Problem::new("ManifestFailed", addon, &message, remedy))
}

pub fn of_chart(reader: &Reader<'_>, chart: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(chart) < FAILURE_GRACE_SECS {
        return None;
    }
    let tree = reader.tree(chart);
    let failure = true_condition(&tree, "Failed")?;
    let message = format!("{}: {}", failure.text("reason"), failure.text("message"));
    let describe = kubectl(chart, &format!("describe helmchart {}", chart.key().name()));
    Some(Problem::new("ChartFailed", chart, &message, &format!("Correct what the message names, or see {describe}.")))
}

pub fn of_chart_config(reader: &Reader<'_>, config: &ObjectRef) -> Option<Problem> {
    let key = config.key();
    let chart = reader.find(&HELM_CHART, key.namespace(), key.name());
    if reader.age_secs(config) < FAILURE_GRACE_SECS || !matches!(chart, Lookup::Missing) {
        return None;
    }
    // The built-in ingress reads these values, and says at the routes what it cannot follow.
    if (key.namespace(), key.name()) == ("kube-system", "traefik")
        && !matches!(reader.find(&INGRESS_CLASS, "", "skiff"), Lookup::Missing)
    {
        return None;
    }
    let advice = reader.events(config).into_iter().find(|event| event.is_warning).map(|event| event.message);
    let remedy = advice.as_deref().unwrap_or("Give it the name and the namespace of its HelmChart, or delete it.");
    Some(Problem::new("ChartMissing", config, "it has no effect: there is no HelmChart of its name", remedy))
}
