//! Which plugins a profile runs, in which order and with which weights.
//!
//! `multiPoint` changes the default list. Each extension point then takes the plugins of that list that serve it, with
//! changes of its own. Here a filter or score includes its preparation, so that cannot be switched off separately.

use super::field::{Field, Result};
use super::{INT32_MAX, Profile};
use crate::framework::{FILTERS, SCORES};

/// Upstream's default plugins in its order, with the extension points that they serve.
const PLUGINS: &[(&str, &[&str])] = &[
    ("SchedulingGates", &["preEnqueue"]),
    ("PrioritySort", &["queueSort"]),
    ("NodeUnschedulable", &["filter"]),
    ("NodeName", &["filter"]),
    ("TaintToleration", &["filter", "preScore", "score"]),
    ("NodeAffinity", &["preFilter", "filter", "preScore", "score"]),
    ("NodePorts", &["preFilter", "filter"]),
    ("NodeResourcesFit", &["preFilter", "filter", "preScore", "score"]),
    ("VolumeRestrictions", &["preFilter", "filter"]),
    ("NodeVolumeLimits", &["preFilter", "filter"]),
    ("VolumeBinding", &["preFilter", "filter", "preScore", "score", "reserve", "preBind"]),
    ("VolumeZone", &["preFilter", "filter"]),
    ("PodTopologySpread", &["preFilter", "filter", "preScore", "score"]),
    ("InterPodAffinity", &["preFilter", "filter", "preScore", "score"]),
    ("DynamicResources", &["preEnqueue", "preFilter", "filter", "postFilter", "score", "reserve", "preBind"]),
    ("DefaultPreemption", &["preEnqueue", "postFilter"]),
    ("NodeResourcesBalancedAllocation", &["preScore", "score"]),
    ("ImageLocality", &["score"]),
    ("DefaultBinder", &["bind"]),
    (DECLARED_FEATURES, &["preFilter", "filter"]),
];

const DECLARED_FEATURES: &str = "NodeDeclaredFeatures";
const MULTI_POINT: &str = "multiPoint";
const POINTS: &[&str] = &[
    MULTI_POINT,
    "preEnqueue",
    "queueSort",
    "preFilter",
    "filter",
    "postFilter",
    "preScore",
    "score",
    "reserve",
    "permit",
    "preBind",
    "bind",
    "postBind",
    "placementGenerate",
    "placementScore",
];

/// Names with weights.
type Enabled<'d> = Vec<(&'d str, i64)>;

pub fn is_known(name: &str) -> bool {
    serves(name, MULTI_POINT)
}

pub fn read(field: &Field, profile: &mut Profile) -> Result<()> {
    field.only(POINTS)?;
    let weight = |name: &str| SCORES.iter().find(|score| score.name == name).map_or(1, |score| score.weight);
    let defaults: Enabled = PLUGINS.iter().map(|(name, _)| (*name, weight(name))).collect();
    let common = resolve(field, MULTI_POINT, &defaults)?;

    let filters = resolve(field, "filter", &common)?;
    let scores = resolve(field, "score", &common)?;
    profile.filters = filters.iter().filter_map(|(name, _)| FILTERS.iter().find(|it| it.name == *name)).collect();
    let weighted = |(name, weight): &(&str, i64)| Some((SCORES.iter().find(|it| it.name == *name)?, *weight));
    profile.scores = scores.iter().filter_map(weighted).collect();

    for point in POINTS.iter().copied().filter(|point| ![MULTI_POINT, "filter", "score"].contains(point)) {
        let enabled = resolve(field, point, &common)?;
        let has = |name: &str| enabled.iter().any(|(other, _)| *other == name);
        match point {
            "queueSort" | "bind" if enabled.is_empty() => return Err(field.get(point).problem("needs a plugin")),
            "postFilter" => profile.preempts = has("DefaultPreemption"),
            "preEnqueue" if !has("SchedulingGates") => {
                field.get(point).warn("SchedulingGates stays enabled: the API binds no pod that has gates");
            }
            _ => (),
        }
        let running = if point == "preScore" { &scores } else { &filters };
        let kept = running.iter().map(|(name, _)| *name).filter(|name| serves(name, point) && !has(name));
        let kept: Vec<&str> = kept.collect();
        if !kept.is_empty() {
            field.get(point).warn(format!("still runs for the enabled filter or score of {}", kept.join(", ")));
        }
    }
    Ok(())
}

fn serves(name: &str, point: &str) -> bool {
    PLUGINS.iter().any(|(known, points)| *known == name && (point == MULTI_POINT || points.contains(&point)))
}

/// Applies the changes of one extension point to the plugins that it inherits.
fn resolve<'d>(plugins: &Field<'d>, point: &'static str, inherited: &Enabled<'d>) -> Result<Enabled<'d>> {
    let set = plugins.get(point);
    set.only(&["enabled", "disabled"])?;

    let mut kept: Enabled = inherited.iter().copied().filter(|(name, _)| serves(name, point)).collect();
    for plugin in set.get("disabled").items()? {
        plugin.only(&["name", "weight"])?;
        let name = plugin.get("name").required_text()?;
        if name != "*" && !is_known(name) {
            plugin.warn(format!("has no effect: there is no plugin {name:?}"));
        }
        kept.retain(|(other, _)| name != "*" && name != *other);
    }

    let mut named = Enabled::new();
    for plugin in set.get("enabled").items()? {
        plugin.only(&["name", "weight"])?;
        let name = plugin.get("name").required_text()?;
        if !is_known(name) {
            return Err(plugin.problem(format!("there is no plugin {name:?}; others need a scheduler of their own")));
        }
        if !serves(name, point) {
            return Err(plugin.problem(format!("{name} is no {point} plugin")));
        }
        if named.iter().any(|(other, _)| *other == name) {
            return Err(plugin.problem(format!("{name} is enabled twice")));
        }
        if name == DECLARED_FEATURES || (name, point) == ("VolumeBinding", "score") {
            plugin.warn("has no effect: it is not implemented");
        }
        named.push((name, plugin.get("weight").number(0..=INT32_MAX, 0)?.max(1)));
    }

    // An inherited plugin that is named again keeps its place in `multiPoint`, and comes first elsewhere.
    let (again, new): (Enabled, Enabled) =
        named.into_iter().partition(|(name, _)| kept.iter().any(|(other, _)| other == name));
    let named_again = |name: &str| again.iter().find(|(other, _)| *other == name).copied();
    if point == MULTI_POINT {
        return Ok(kept.into_iter().map(|plugin| named_again(plugin.0).unwrap_or(plugin)).chain(new).collect());
    }
    kept.retain(|(name, _)| named_again(name).is_none());
    Ok([again, kept, new].concat())
}
