//! `kubectl cordon`, `uncordon` and `drain`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::delete;
use crate::error::has_cause;
use crate::fields::now;
use crate::prelude::*;
use skiff_object::Timestamp;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "cordon",
        usage: "NODE...",
        about: "Mark nodes as unschedulable",
        flags: &[SELECTOR, DRY_RUN],
        run: |cx| cordon(cx, true).map(drop),
    },
    Command {
        name: "uncordon",
        usage: "NODE...",
        about: "Mark nodes as schedulable",
        flags: &[SELECTOR, DRY_RUN],
        run: |cx| cordon(cx, false).map(drop),
    },
    Command {
        name: "drain",
        usage: "NODE...",
        about: "Cordon nodes and evict their pods",
        flags: &[FLAGS, SELECTOR, DRY_RUN, select::CHUNK_SIZE],
        run: drain,
    },
];

const FLAGS: &str = "
    --ignore-daemonsets  Leave the pods of DaemonSets running
    --delete-emptydir-data  Also evict pods with emptyDir volumes, whose data is lost
    --force  Also evict pods that no controller will replace
    --disable-eviction  Delete pods, regardless of PodDisruptionBudgets
    --pod-selector=QUERY  Only pods with these labels
    --grace-period=N  Seconds for a pod to terminate [default: its own setting]
    --skip-wait-for-delete-timeout=N  Skip pods that have been terminating for this many seconds
    --timeout=DURATION  Time to wait for each node [default: no limit]";

/// Pause after a refused eviction.
const RETRY_DELAY: Duration = Duration::from_secs(5);

fn cordon(cx: &Context, is_cordoned: bool) -> Result<Vec<Item>> {
    ensure!(
        !cx.words.is_empty() || cx.has("selector"),
        "USAGE: {} NODE [flags]: you must provide one or more resources by name or selector",
        cx.command.name
    );
    ensure!(cx.words.is_empty() || !cx.has("selector"), "cannot specify both a node name and a --selector option");
    let nodes = select::of_type(cx, "nodes")?;
    write::update_each(cx, &nodes, &|node| {
        let operation = if is_cordoned { "already cordoned" } else { "already uncordoned" };
        if node.is("spec.unschedulable") == is_cordoned {
            return Ok(operation);
        }
        node.set("spec.unschedulable", is_cordoned);
        Ok(operation.trim_start_matches("already "))
    })?;
    cx.finish().map(|()| nodes)
}

fn drain(cx: &Context) -> Result<()> {
    let printer = Printer::new(cx)?;
    for node in cordon(cx, true)? {
        let drained = pods_to_evict(cx, node.name()).and_then(|pods| evict_all(cx, &pods, &printer));
        cx.report(
            drained
                .with_context(|| format!("unable to drain node {:?}", node.name()))
                .and_then(|()| printer.print(&node, "drained")),
        );
    }
    Ok(())
}

/// Fails if any pod needs a flag that is not set.
fn pods_to_evict(cx: &Context, node: &str) -> Result<Vec<Item>> {
    let (mut pods, mut notes, mut is_blocked) = (Vec::new(), BTreeMap::<String, Vec<String>>::new(), false);
    let (resource, patience) = (cx.resource("pods")?, cx.int("skip-wait-for-delete-timeout").filter(|secs| *secs > 0));
    for pod in select::search(cx, "pods", "", cx.text("pod-selector"), &format!("spec.nodeName={node}"))? {
        let deleted = Timestamp::parse(pod.text("metadata.deletionTimestamp"));
        if deleted.zip(patience).is_some_and(|(time, secs)| now().secs_since(time) > secs)
            || !pod.annotation("kubernetes.io/config.mirror").is_empty()
        {
            continue;
        }
        let owner = pod.find("metadata.ownerReferences", "controller", "true");
        let is_daemon = owner.kind() == "DaemonSet" && !pods::is_finished(&pod);
        let has_data = pod.items("spec.volumes").iter().any(|volume| volume.has("emptyDir"));
        let checks = [
            (is_daemon, "ignore-daemonsets", "ignoring", "DaemonSet-managed Pods"),
            (has_data && !is_daemon, "delete-emptydir-data", "deleting", "Pods with local storage"),
            (owner.is_null(), "force", "deleting", "Pods that declare no controller"),
        ];
        for (_, flag, action, what) in checks.into_iter().filter(|check| check.0 && !pods::is_finished(&pod)) {
            is_blocked |= !cx.on(flag);
            let note = if cx.on(flag) {
                format!("{action} {what}")
            } else {
                format!("cannot delete {what} (use --{flag} to override)")
            };
            notes.entry(note).or_default().push(format!("{}/{}", pod.namespace(), pod.name()));
        }
        if !is_daemon {
            pods.push(Item { resource: resource.clone(), object: pod, source: String::new() });
        }
    }
    notes.retain(|note, _| note.starts_with("cannot") == is_blocked);
    let notes =
        notes.iter().map(|(note, names)| format!("{note}: {}", names.join(", "))).collect::<Vec<_>>().join("; ");
    ensure!(!is_blocked, "{notes}");
    if !notes.is_empty() {
        eprintln!("Warning: {notes}");
    }
    Ok(pods)
}

fn evict_all(cx: &Context, pods: &[Item], printer: &Printer<'_>) -> Result<()> {
    let (deadline, mut pending) = (watch::deadline(cx), Vec::from_iter(pods));
    while !pending.is_empty() {
        for pod in std::mem::take(&mut pending) {
            match evict(cx, pod) {
                Err(error) if status_code(&error) == 429 => {
                    eprintln!(
                        "error when evicting pods/{:?} -n {:?} (will retry after 5s): {error}",
                        pod.name(),
                        pod.namespace()
                    );
                    pending.push(pod);
                }
                // No eviction will succeed, but the namespace controller deletes the pod.
                Err(error) if has_cause(&error, "NamespaceTerminating") => {
                    if pod.fetch_if_exists(cx)?.is_some_and(|now| !now.has("metadata.deletionTimestamp")) {
                        pending.push(pod);
                    }
                }
                Err(error) if status_code(&error) == 404 => (),
                other => other?,
            }
        }
        if !pending.is_empty() {
            std::thread::sleep(RETRY_DELAY.min(watch::remaining(deadline)));
            ensure!(!watch::remaining(deadline).is_zero(), "global timeout reached: {}", cx.text("timeout"));
        }
    }
    for pod in pods.iter().filter(|_| cx.dry_run == DryRun::None) {
        let patience = patience(cx, pod)?;
        match watch::until_deleted(cx, pod, deadline.into_iter().chain(patience).min()) {
            Err(_) if watch::remaining(patience).is_zero() => continue,
            other => other?,
        }
        printer.print(pod, if cx.on("disable-eviction") { "deleted" } else { "evicted" })?;
    }
    Ok(())
}

fn evict(cx: &Context, pod: &Item) -> Result<()> {
    if cx.on("disable-eviction") {
        return delete::delete(cx, pod).map(drop);
    }
    outln!("evicting pod {}/{}{}", pod.namespace(), pod.name(), cx.dry_run_suffix());
    if cx.is_client_only() {
        return Ok(());
    }
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": pod.name()},
        "deleteOptions": delete::options(cx)?,
    });
    cx.send(Request::post(&pod.path("eviction"), &eviction)).map(drop)
}

/// When `--skip-wait-for-delete-timeout` ends the wait for a terminating pod.
fn patience(cx: &Context, pod: &Item) -> Result<watch::Deadline> {
    let Some(secs @ 1..) = cx.int("skip-wait-for-delete-timeout") else { return Ok(None) };
    let deleted = pod.fetch_if_exists(cx)?.and_then(|pod| Timestamp::parse(pod.text("metadata.deletionTimestamp")));
    let left = deleted.map(|time| secs.saturating_sub(now().secs_since(time)).max(0));
    Ok(left.and_then(|secs| Instant::now().checked_add(Duration::from_secs(secs as u64))))
}
