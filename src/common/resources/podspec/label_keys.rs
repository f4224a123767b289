//! `matchLabelKeys` and `mismatchLabelKeys`: the values of a new pod's labels are merged into the label selector.

use crate::check::at;
use crate::defaults::each;
use skiff_object::tree::{Tree, TreePath, json};

const LABEL_VALUE_BYTES_MAX: usize = 1024;

pub fn select(pod: &mut Tree) {
    let labels = at(pod, "metadata.labels").clone();
    for kind in ["podAffinity", "podAntiAffinity"] {
        let path = |when: &str| format!("spec.affinity.{kind}.{when}DuringSchedulingIgnoredDuringExecution");
        each(pod, &path("required"), |term| add(term, &labels));
        each(pod, &path("preferred"), |weighted| {
            if let Some(term) = weighted.get_mut("podAffinityTerm") {
                add(term, &labels);
            }
        });
    }
    each(pod, "spec.topologySpreadConstraints", |constraint| add(constraint, &labels));
}

fn add(term: &mut Tree, labels: &Tree) {
    let requirement = |operator: &'static str| {
        move |key: &Tree| {
            // Validation rejects a longer value. Until then, it must not be copied for each key.
            let value = labels.get(key.as_str()?)?.as_str().filter(|value| value.len() <= LABEL_VALUE_BYTES_MAX)?;
            Some(json!({"key": key, "operator": operator, "values": [value]}))
        }
    };
    let matching = term.items("matchLabelKeys").iter().filter_map(requirement("In"));
    let other = term.items("mismatchLabelKeys").iter().filter_map(requirement("NotIn"));
    let added: Vec<Tree> = matching.chain(other).collect();
    if term.has("labelSelector") && !added.is_empty() {
        let all: Vec<Tree> = term.items("labelSelector.matchExpressions").iter().cloned().chain(added).collect();
        term.set("labelSelector.matchExpressions", all);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn match_label_keys_are_merged_into_the_selector() {
        let mut pod = json!({"metadata": {"labels": {"a": "1"}}, "spec": {"topologySpreadConstraints": [
            {"matchLabelKeys": ["a", "b"], "labelSelector": {"matchLabels": {"c": "d"}}},
            {"matchLabelKeys": ["a"]},
        ]}});
        select(&mut pod);
        let wanted =
            json!({"matchLabels": {"c": "d"}, "matchExpressions": [{"key": "a", "operator": "In", "values": ["1"]}]});
        let constraints = pod.items("spec.topologySpreadConstraints");
        assert_eq!(constraints[0]["labelSelector"], wanted);
        assert!(constraints[1].get("labelSelector").is_none());
    }
}
