//! Finds the pod and container that a command means, and the pod spec of a workload.

use std::time::{Duration, Instant};

use super::fields::sort;
use super::prelude::*;

pub const CONTAINER: &str = "-c, --container=NAME  Container [default: the annotated default container, or the first]";
pub const RUNNING_TIMEOUT: &str = "--pod-running-timeout=DURATION  Time to wait for a pod [default: 1m]";

const CONTAINER_LISTS: [(&str, &str); 3] =
    [("spec.containers", ""), ("spec.ephemeralContainers", " (ephem)"), ("spec.initContainers", " (init)")];

pub fn running_deadline(cx: &Context) -> watch::Deadline {
    Some(Instant::now() + cx.duration("pod-running-timeout").unwrap_or(Duration::from_secs(60)))
}

/// The pod itself, or those that a workload or service selects, the healthiest first. There is at least one.
pub fn of(cx: &Context, item: &Item) -> Result<Vec<Item>> {
    if item.kind() == "Pod" {
        return Ok(vec![item.clone()]);
    }
    let selector = item.selector("spec.selector");
    ensure!(!selector.is_empty(), "{} {:?} has no pod selector", item.kind(), item.name());
    let all = Item::reference(&cx.resource("pods")?, item.namespace(), "");
    let request = Request::get(&all.collection()).query("labelSelector", &selector);
    let mut pods = select::list(cx, request.clone())?;
    if pods.is_empty() {
        pods.push(watch::until(cx, request, running_deadline(cx), &mut |pod| Ok(!pod.is_null()))?);
    }
    let rank = |pod: &Tree| {
        let ready = pod.find("status.conditions", "type", "Ready");
        (
            pod.has("metadata.deletionTimestamp"),
            pod.text("status.phase") != "Running",
            ready["status"] != "True",
            ready.show("lastTransitionTime"),
        )
    };
    sort(&mut pods, &|a, b| rank(a).cmp(&rank(b)));
    Ok(pods.into_iter().map(|pod| all.with(pod)).collect())
}

/// The pod for `POD` or `TYPE/NAME`.
pub fn named(cx: &Context, word: &str) -> Result<Item> {
    Ok(of(cx, &select::one(cx, "pods", word)?)?.swap_remove(0))
}

/// All containers, in the order in which they start.
pub fn containers(pod: &Tree) -> Vec<&Tree> {
    ["spec.initContainers", "spec.containers", "spec.ephemeralContainers"]
        .iter()
        .flat_map(|list| pod.items(list))
        .collect()
}

/// The container `name`, or the default container if that is empty.
pub fn container<'a>(cx: &Context, pod: &'a Tree, name: &str) -> Result<&'a Tree> {
    let wanted = or(name, pod.annotation("kubectl.kubernetes.io/default-container"));
    if let Some(found) = containers(pod).into_iter().find(|container| container["name"] == wanted) {
        return Ok(found);
    }
    let mut names = Vec::new();
    for (list, suffix) in CONTAINER_LISTS {
        names.extend(pod.items(list).iter().map(|container| container.show("name") + suffix));
    }
    ensure!(name.is_empty(), "container {name} is not valid for pod {} out of: {}", pod.name(), names.join(", "));
    let first = &pod["spec"]["containers"][0];
    if names.len() > 1 && !cx.on("quiet") {
        eprintln!("Defaulted container {:?} out of: {}", first.text("name"), names.join(", "));
    }
    Ok(first)
}

/// The status of a container, or `null`.
pub fn status<'a>(pod: &'a Tree, name: &str) -> &'a Tree {
    let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
    lists
        .iter()
        .map(|list| pod["status"].find(list, "name", name))
        .find(|status| !status.is_null())
        .unwrap_or(&Tree::Null)
}

pub fn is_finished(pod: &Tree) -> bool {
    matches!(pod.text("status.phase"), "Succeeded" | "Failed")
}

/// Where an object of this kind has its pod spec.
pub fn spec_path(kind: &str) -> Option<&'static str> {
    match kind {
        "Pod" => Some("spec"),
        "PodTemplate" => Some("template.spec"),
        "CronJob" => Some("spec.jobTemplate.spec.template.spec"),
        "Deployment" | "DaemonSet" | "StatefulSet" | "ReplicaSet" | "ReplicationController" | "Job" => {
            Some("spec.template.spec")
        }
        _ => None,
    }
}

pub fn spec_mut(object: &mut Tree) -> Result<&mut Tree> {
    spec_path(object.kind())
        .and_then(|path| object.at_mut(path))
        .context("the object is not a pod or does not have a pod template")
}
