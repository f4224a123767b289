//! What selectors select, and whether it looks like a slip if that is nothing.
//!
//! Many select nothing on purpose, such as one for nodes with a GPU. So it is a problem only if something nearly matches.

use crate::pods;
use crate::reader::Reader;
use skiff_object::kind::{CRON_JOB, DAEMON_SET, DEPLOYMENT, JOB, STATEFUL_SET};
use skiff_object::tree::from_tree;
use skiff_object::view::LabelSelector;
use skiff_object::{ObjectRef, StringMap, Tree, TreePath};

/// What it counts for to compare two labels.
const COMPARISON_WORK: usize = 8;

/// `None` if there is none at `path`.
pub fn selector_at(tree: &Tree, path: &str) -> Option<LabelSelector> {
    from_tree(tree.at(path)?).ok()
}

pub fn labels_at(tree: &Tree, path: &str) -> StringMap {
    let pairs = tree.map(path).into_iter().flatten();
    pairs.map(|(key, value)| (key.to_string(), value.as_str().unwrap_or_default())).collect()
}

/// An empty selector is that of a Service without one, and so selects nothing.
pub fn ready_pod<'a>(reader: &Reader<'a>, namespace: &str, selector: &LabelSelector) -> Option<&'a ObjectRef> {
    let pods = reader.selected(namespace, selector).filter(|_| !selector.is_empty())?;
    pods.into_iter().find(|pod| reader.may_scan(pod) && pods::is_ready(pod))
}

/// Whether it is known that no pod of the namespace matches, and that no workload would create one.
pub fn selects_nothing(reader: &Reader<'_>, namespace: &str, selector: &LabelSelector) -> bool {
    if !reader.selected(namespace, selector).is_some_and(|pods| pods.is_empty()) {
        return false;
    }
    [&DEPLOYMENT, &STATEFUL_SET, &DAEMON_SET, &JOB, &CRON_JOB].into_iter().all(|kind| {
        let path = if kind == &CRON_JOB { "spec.jobTemplate.spec.template" } else { "spec.template" };
        let path = format!("{path}.metadata.labels");
        let all = reader.list(kind, namespace);
        all.is_some_and(|all| all.iter().all(|it| !selector.matches(&labels_at(&reader.tree(it), &path))))
    })
}

/// The first object that has each wanted label, with a slip in its key or its value, and that meets the expressions.
pub fn nearly_selected<'a>(
    reader: &Reader<'_>,
    selector: &LabelSelector,
    all: &'a [ObjectRef],
) -> Option<&'a ObjectRef> {
    all.iter().find(|object| {
        let labels = &object.meta().labels;
        reader.may_match(selector, labels.len() * COMPARISON_WORK)
            && is_misspelled(&selector.match_labels, labels)
            && selector.match_expressions.iter().all(|requirement| requirement.matches(labels))
    })
}

fn is_misspelled(wanted: &StringMap, labels: &StringMap) -> bool {
    let is_there = |(key, value): (&str, &str)| {
        labels.iter().any(|(other_key, other_value)| {
            let is_telling = !matches!(value, "" | "true" | "false" | "yes" | "enabled");
            // kubeadm leaves the label of a role empty, while skiff and k3s set it to "true".
            let is_other_spelling = matches!((value, other_value), ("", "true") | ("true", ""));
            if key == other_key {
                is_other_spelling || resembles(value, other_value)
            } else {
                is_telling && value == other_value
            }
        })
    };
    !wanted.is_empty() && wanted.iter().all(is_there)
}

/// Whether they differ only in case, in punctuation, or in one or two neighbouring letters of a longer word.
fn resembles(one: &str, other: &str) -> bool {
    const LETTERS_MIN: usize = 4;
    let letters = |text: &str| -> Vec<u8> {
        text.bytes().filter(u8::is_ascii_alphanumeric).map(|it| it.to_ascii_lowercase()).collect()
    };
    let (one, other) = (letters(one), letters(other));
    let head = one.iter().zip(&other).take_while(|(a, b)| a == b).count();
    let tail = one[head..].iter().rev().zip(other[head..].iter().rev()).take_while(|(a, b)| a == b).count();

    // `worker1` is not a slip for `worker2`, nor `team-a` for `team-b`.
    let rests = [&one[head..one.len() - tail], &other[head..other.len() - tail]];
    let is_small = |rest: &&[u8]| rest.len() <= 2 && !rest.iter().any(u8::is_ascii_digit);
    let is_suffix = tail == 0 && rests.iter().all(|rest| rest.len() == 1);
    one == other || (head + tail >= LETTERS_MIN && rests.iter().all(is_small) && !is_suffix)
}
