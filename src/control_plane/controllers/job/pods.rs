//! Which pods a running job creates and deletes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::backoff::{self, DeletedPods, Failures};
use super::counts::{PodCounts, index_of, is_indexed, only_replaces_failed, valid_index};
use super::{BURST_MAX, FINALIZER, INDEX, is_suspended};
use crate::runtime::Plan;
use crate::shared::burst;
use crate::shared::pods::{from_template, sort_by_progress};
use skiff_client::ObjectView;
use skiff_object::tree::json;
use skiff_object::view::{Job, Pod};
use skiff_object::{Timestamp, Tree, TreePath};

/// The API server cuts a longer `generateName`.
const NAME_PREFIX_LEN_MAX: usize = 58;

#[derive(Default)]
pub struct Change {
    pub create: Vec<Tree>,
    pub delete: Vec<ObjectView<Pod>>,
    /// The remaining backoff before creating pods.
    pub wait: Option<Duration>,
}

pub fn change(
    job: &ObjectView<Job>,
    pods: &[ObjectView<Pod>],
    counts: &PodCounts,
    deleted: &DeletedPods,
    now: Timestamp,
    plan: &mut Plan,
) -> Change {
    let active = &counts.active;
    if is_suspended(job) {
        return Change { delete: active.clone(), ..Change::default() };
    }
    let parallelism = job.spec.parallelism.unwrap_or(1).max(0) as usize;
    let wanted = match job.spec.completions {
        // Any success means that the rest may finish, and no more are needed.
        None if counts.succeeded_in_all > 0 => active.len(),
        None => parallelism,
        Some(completions) => {
            let open = completions - counts.succeeded_in_all - counts.lost.count();
            parallelism.min(usize::try_from(open).unwrap_or(0))
        }
    };

    let delete = excess(job, counts, wanted);
    if !delete.is_empty() {
        return Change { delete, ..Change::default() };
    }

    let leaving = if only_replaces_failed(job) { counts.terminating_count } else { 0 };
    let missing = burst::allowed(job, active, wanted.saturating_sub(active.len() + leaving), plan);
    if missing == 0 {
        return Change::default();
    }
    if job.spec.backoff_limit_per_index.is_none() {
        let left = deleted.backoff(job, pods, now);
        if !left.is_zero() {
            return Change { wait: Some(left), ..Change::default() };
        }
    }

    if is_indexed(job) {
        return fill_indexes(job, counts, &open_indexes(job, pods, counts, missing), now);
    }
    Change { create: vec![plain(job); missing], ..Change::default() }
}

/// The active pods that have no index to work on, and then those beyond `wanted` that have come least far.
fn excess(job: &ObjectView<Job>, counts: &PodCounts, wanted: usize) -> Vec<ObjectView<Pod>> {
    let mut active = counts.active.clone();
    sort_by_progress(&mut active);

    let mut taken = BTreeSet::new();
    let is_open = |index: i64| !counts.done.contains(index) && !counts.lost.contains(index);
    let (useful, mut excess): (Vec<_>, Vec<_>) = active.into_iter().rev().partition(|pod| {
        !is_indexed(job) || valid_index(job, pod).is_some_and(|index| is_open(index) && taken.insert(index))
    });
    excess.extend(useful.into_iter().skip(wanted).rev());
    excess.truncate(BURST_MAX);
    excess
}

fn plain(job: &ObjectView<Job>) -> Tree {
    let mut pod = from_template(job, &job.spec.template.tree());
    pod.set("metadata.generateName", format!("{}-", job.name()));
    if !pod.items("metadata.finalizers").iter().any(|name| name.as_str() == Some(FINALIZER)) {
        pod.push_at("metadata.finalizers", FINALIZER.into());
    }
    pod
}

/// The lowest `count` indexes that are unfinished and have no pod.
fn open_indexes(job: &ObjectView<Job>, pods: &[ObjectView<Pod>], counts: &PodCounts, count: usize) -> Vec<i64> {
    let limit = job.spec.completions.unwrap_or(0);
    let mut taken: BTreeSet<i64> = counts.active.iter().filter_map(index_of).collect();
    if only_replaces_failed(job) {
        taken.extend(pods.iter().filter(|pod| pod.is_deleting() && !pod.is_terminal()).filter_map(index_of));
    }

    let mut open = Vec::new();
    let mut index = 0;
    while index < limit && open.len() < count {
        let unfinished = counts.lost.next_absent(counts.done.next_absent(index));
        if unfinished > index {
            index = unfinished;
            continue;
        }
        if !taken.contains(&index) {
            open.push(index);
        }
        index += 1;
    }
    open
}

/// Creates a pod for each of the indexes that is not in its own back-off.
fn fill_indexes(job: &ObjectView<Job>, counts: &PodCounts, indexes: &[i64], now: Timestamp) -> Change {
    let mut change = Change::default();
    for index in indexes {
        let failed = counts.to_replace.get(index);
        if let Some(left) = failed.map(|pod| backoff::of_index(pod, now)).filter(|left| !left.is_zero()) {
            change.wait = Some(change.wait.map_or(left, |other| other.min(left)));
            continue;
        }

        let mut pod = indexed(job, *index);
        if job.spec.backoff_limit_per_index.is_some() {
            failed.map(|failed| Failures::including(job, failed)).unwrap_or_default().annotate(&mut pod);
        }
        change.create.push(pod);
    }
    change
}

fn indexed(job: &ObjectView<Job>, index: i64) -> Tree {
    let mut pod = plain(job);
    let suffix = format!("-{index}-");
    let name: String = job.name().chars().take(NAME_PREFIX_LEN_MAX - suffix.len()).collect();
    pod.set("metadata.generateName", name + &suffix);
    for map in ["annotations", "labels"] {
        pod["metadata"][map][INDEX] = index.to_string().into();
    }
    pod.set("spec.hostname", format!("{}-{index}", job.name()));
    for list in ["spec.initContainers", "spec.containers"] {
        if let Some(Tree::Array(containers)) = pod.at_mut(list) {
            containers.iter_mut().for_each(tell_index);
        }
    }
    pod
}

fn tell_index(container: &mut Tree) {
    const NAME: &str = "JOB_COMPLETION_INDEX";
    if container.items("env").iter().any(|variable| variable.text("name") == NAME) {
        return;
    }

    let path = format!("metadata.labels['{INDEX}']");
    container.push_at("env", json!({"name": NAME, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
}
