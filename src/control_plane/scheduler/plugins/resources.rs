//! Whether a node has room for a pod, and how full it would be.

use std::borrow::Cow;

use crate::amounts::{Amounts, Resource};
use crate::config::Strategy;
use crate::framework::{CycleState, Refusal, SCORE_MAX};
use crate::info::NodeInfo;

/// Reports every insufficient resource. Preemption cannot help if a request exceeds the node's allocatable amount.
pub fn fits(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    let mut short: Vec<Cow<'static, str>> = Vec::new();
    let mut hopeless = false;
    if info.pods.len() + 1 > info.pods_max {
        short.push("Too many pods".into());
    }
    let (want, have, used) = (&attempt.pod.requests, &info.allocatable, &info.requested);
    let mut is_short = |want: i128, have: i128, used: i128| {
        hopeless |= want > 0 && want > have;
        want > 0 && want > have - used
    };
    if is_short(want.cpu_millis, have.cpu_millis, used.cpu_millis) {
        short.push("Insufficient cpu".into());
    }
    if is_short(want.memory, have.memory, used.memory) {
        short.push("Insufficient memory".into());
    }
    if is_short(want.storage, have.storage, used.storage) {
        short.push("Insufficient ephemeral-storage".into());
    }
    for (name, want) in &want.others {
        let is_claimed = attempt.devices.as_ref().is_some_and(|devices| devices.provides(name, info));
        if !is_claimed && !attempt.profile.args.ignores(name) && is_short(*want, have.other(name), used.other(name)) {
            short.push(format!("Insufficient {name}").into());
        }
    }
    if short.is_empty() { Ok(()) } else { Err(Refusal { reasons: short, resolvable: !hopeless }) }
}

/// The resources to score, with their weights and the pod's requests. Extended resources count only if it needs them.
fn scored<'r>(resources: &'r [(Resource, i64)], want: &Amounts) -> Vec<(&'r Resource, i64, i64)> {
    let all = resources.iter().map(|(resource, weight)| (resource, *weight, want.get(resource)));
    all.filter(|(resource, _, want)| *want > 0 || !matches!(resource, Resource::Other(_))).collect()
}

/// Scores nodes by how full they would be, with the profile's strategy.
pub fn best_allocated(attempt: &CycleState, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
    let strategy = &attempt.profile.args.strategy;
    let is_shaped = matches!(strategy, Strategy::RequestedToCapacityRatio(_));
    let resources = scored(&attempt.profile.args.scored_resources, &attempt.pod.assumed);
    let rate = |info: &&NodeInfo| {
        let mut sum = 0;
        let mut weights = 0;
        for (resource, weight, want) in &resources {
            let have = info.allocatable.get(resource);
            if have <= 0 {
                continue;
            }
            let used = info.assumed.get(resource).saturating_add(*want).min(have);
            let score = match strategy {
                Strategy::LeastAllocated => percent(have - used, have),
                Strategy::MostAllocated => percent(used, have),
                Strategy::RequestedToCapacityRatio(shape) => interpolate(shape, percent(used, have)),
            };
            // As in upstream, a shape's zero leaves the resource out of the mean.
            if score > 0 || !is_shaped {
                sum += score * weight;
                weights += weight;
            }
        }
        match weights {
            0 => 0,
            _ if is_shaped => (2 * sum + weights) / (2 * weights),
            _ => sum / weights,
        }
    };
    Some(nodes.iter().map(rate).collect())
}

fn percent(part: i64, whole: i64) -> i64 {
    match part.checked_mul(SCORE_MAX) {
        Some(scaled) => scaled / whole,
        None => (i128::from(part) * i128::from(SCORE_MAX) / i128::from(whole)) as i64,
    }
}

/// The value at `x` of the line through the points. It is level before the first and after the last.
fn interpolate(points: &[(i64, i64)], x: i64) -> i64 {
    match points.iter().position(|(at, _)| x <= *at) {
        None => points.last().map_or(0, |(_, y)| *y),
        Some(0) => points[0].1,
        Some(next) => {
            let ((x0, y0), (x1, y1)) = (points[next - 1], points[next]);
            y0 + (y1 - y0) * (x - x0) / (x1 - x0)
        }
    }
}

/// Scores nodes by how much the pod improves the balance between the usage of their resources.
pub fn best_balanced(attempt: &CycleState, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
    let resources = scored(&attempt.profile.args.balanced_resources, &attempt.pod.requests);
    if resources.iter().all(|(_, _, want)| *want == 0) {
        return None; // the pod does not affect the balance
    }
    let mut before = Vec::new();
    let mut after = Vec::new();
    let rate = |info: &&NodeInfo| {
        before.clear();
        after.clear();
        for (resource, _, want) in &resources {
            let have = info.allocatable.get(resource);
            let used = info.requested.get(resource);
            if have > 0 {
                before.push(used.min(have) as f64 / have as f64);
                after.push(used.saturating_add(*want).min(have) as f64 / have as f64);
            }
        }
        SCORE_MAX / 2 + (SCORE_MAX / 2 + balance(&after) - balance(&before)) / 2
    };
    Some(nodes.iter().map(rate).collect())
}

/// Falls with the standard deviation of the used fractions.
fn balance(fractions: &[f64]) -> i64 {
    let deviation = match fractions {
        [] | [_] => 0.0,
        [first, second] => ((first - second) / 2.0).abs(),
        _ => {
            let count = fractions.len() as f64;
            let mean = fractions.iter().sum::<f64>() / count;
            (fractions.iter().map(|fraction| (fraction - mean) * (fraction - mean)).sum::<f64>() / count).sqrt()
        }
    };
    ((1.0 - deviation) * SCORE_MAX as f64) as i64
}
