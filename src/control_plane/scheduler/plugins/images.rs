//! ImageLocality: prefers nodes that already have the pod's images.
//!
//! An image counts by its size and by how common it is, so that one node with a rare image does not
//! attract every pod that uses it.

use crate::framework::{CycleState, SCORE_MAX};
use crate::info::NodeInfo;

const MIN: i64 = 23 * 1024 * 1024;
const MAX_PER_CONTAINER: i64 = 1000 * 1024 * 1024;

pub fn most_present(attempt: &CycleState, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
    let spec = &attempt.pod.pod.spec;
    let containers = spec.init_containers.iter().chain(&spec.containers);
    let names: Vec<String> = containers.map(|container| with_tag(&container.image)).collect();
    let total = attempt.cluster.len().max(1) as f64;
    let max = MAX_PER_CONTAINER * names.len().max(1) as i64;
    let known: Vec<_> = names.iter().filter_map(|name| attempt.cluster.images.get(name)).collect();
    if known.is_empty() {
        return None;
    }
    let rate = |info: &&NodeInfo| {
        let present =
            known.iter().filter_map(|sizes| Some(*sizes.get(&info.id)? as f64 * (sizes.len() as f64 / total)));
        let sum = present.fold(0i64, |sum, size| sum.saturating_add(size as i64));
        SCORE_MAX * (sum.clamp(MIN, max) - MIN) / (max - MIN)
    };
    Some(nodes.iter().map(rate).collect())
}

fn with_tag(image: &str) -> String {
    let has_tag = image.rfind(':') > image.rfind('/');
    if has_tag { image.to_owned() } else { format!("{image}:latest") }
}
