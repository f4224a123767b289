//! `kubectl rollout`, for Deployments, DaemonSets and StatefulSets.

use std::collections::BTreeMap;

use super::describe;
use crate::fields::now;
use crate::prelude::*;
use crate::print::columns;
use crate::select::USAGE;
use crate::write::CHANGE_CAUSE;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "rollout status",
        usage: USAGE,
        about: "Wait for a rollout",
        flags: &[STATUS, FILES, SELECTOR],
        run: status,
    },
    Command {
        name: "rollout history",
        usage: USAGE,
        about: "List revisions",
        flags: &["--revision=N  Show this revision", FILES, SELECTOR, OUTPUT],
        run: history,
    },
    Command {
        name: "rollout undo",
        usage: USAGE,
        about: "Return to an earlier revision",
        flags: &["--to-revision=N  Revision [default: the previous one]", FILES, SELECTOR, DRY_RUN, OUTPUT],
        run: undo,
    },
    Command { name: "rollout restart", usage: USAGE, about: "Replace all pods", flags: CHANGE, run: restart },
    Command {
        name: "rollout pause",
        usage: USAGE,
        about: "Pause a Deployment",
        flags: CHANGE,
        run: |cx| pause(cx, true),
    },
    Command {
        name: "rollout resume",
        usage: USAGE,
        about: "Resume a Deployment",
        flags: CHANGE,
        run: |cx| pause(cx, false),
    },
];

const CHANGE: &[&str] = &[FILES, SELECTOR, OUTPUT, write::MANAGER];
const STATUS: &str = "
    -w, --watch  Wait until the rollout is complete [default: true]
    --revision=N  Fail if the Deployment is at another revision
    --timeout=DURATION  Time to wait [default: no limit]";
const REVISION: &str = "deployment.kubernetes.io/revision";

fn workloads(cx: &Context) -> Result<Vec<Item>> {
    let mut items = select::resolve(cx, &select::references(cx, &cx.words, true)?);
    for item in items.extract_if(.., |item| !matches!(item.kind(), "Deployment" | "DaemonSet" | "StatefulSet")) {
        let reason = match cx.command.name {
            "rollout pause" => "pausing is not supported".into(),
            "rollout resume" => "resuming is not supported".into(),
            "rollout undo" => {
                format!("cannot be rolled back: no rollbacker has been implemented for {:?}", item.kind())
            }
            _ => "has no rollouts".to_owned(),
        };
        cx.fail(&anyhow!("{} {:?} {reason}", item.resource.qualified(), item.name()));
    }
    if items.is_empty() {
        cx.print_nothing_found(true)?;
    }
    Ok(items)
}

fn status(cx: &Context) -> Result<()> {
    let deadline = watch::deadline(cx);
    for item in workloads(cx)? {
        let mut last = String::new();
        let result = watch::until(cx, watch::by_name(&item), deadline, &mut |object| {
            ensure!(!object.is_null(), "object has been deleted");
            let (wanted, running) = (or(cx.text("revision"), "0"), object.annotation(REVISION));
            ensure!(
                wanted == "0" || wanted == running,
                "desired revision ({wanted}) is different from the running revision ({running})"
            );
            let message = progress(object)?;
            if message != last {
                outln!("{message}");
            }
            last = message;
            Ok(!last.to_lowercase().starts_with("waiting") || cx.off("watch"))
        });
        cx.report(result);
    }
    Ok(())
}

/// The state of a rollout. Until it is complete, the message starts with "waiting".
fn progress(object: &Tree) -> Result<String> {
    let (name, status, wanted) = (object.name(), &object["status"], object.number("spec.replicas"));
    let kind = object.kind().to_lowercase().replace("daemonset", "daemon set");
    ensure!(
        object.text("spec.updateStrategy.type") != "OnDelete",
        "rollout status is only available for RollingUpdate strategy type"
    );
    if object.number("metadata.generation") > status.number("observedGeneration") {
        return Ok(format!("Waiting for {kind} spec update to be observed..."));
    }
    ensure!(
        status.find("conditions", "reason", "ProgressDeadlineExceeded").is_null(),
        "{kind} {name:?} exceeded its progress deadline"
    );
    let (noun, wanted, [updated, available]) = match object.kind() {
        "StatefulSet" => return Ok(stateful_set_progress(object)),
        "DaemonSet" => ("pods", status.number("desiredNumberScheduled"), ["updatedNumberScheduled", "numberAvailable"]),
        _ => ("replicas", wanted, ["updatedReplicas", "availableReplicas"]),
    };
    let [updated, available, total] = [updated, available, "replicas"].map(|field| status.number(field));
    let detail = if updated < wanted {
        format!("{updated} out of {wanted} new {noun} have been updated")
    } else if total > updated {
        format!("{} old replicas are pending termination", total - updated)
    } else if available < updated {
        format!("{available} of {updated} updated {noun} are available")
    } else {
        return Ok(format!("{kind} {name:?} successfully rolled out"));
    };
    Ok(format!("Waiting for {kind} {name:?} rollout to finish: {detail}..."))
}

fn stateful_set_progress(set: &Tree) -> String {
    let [wanted, ready, updated] =
        ["spec.replicas", "status.readyReplicas", "status.updatedReplicas"].map(|path| set.number(path));
    let revision = set.text("status.updateRevision");
    match set.int("spec.updateStrategy.rollingUpdate.partition").map(|partition| wanted - partition) {
        _ if ready < wanted => format!("Waiting for {} pods to be ready...", wanted - ready),
        Some(goal) if updated < goal => {
            format!("Waiting for partitioned roll out to finish: {updated} out of {goal} new pods have been updated...")
        }
        Some(_) => format!("partitioned roll out complete: {updated} new pods have been updated..."),
        None if revision != set.text("status.currentRevision") => {
            format!("waiting for statefulset rolling update to complete {updated} pods at revision {revision}...")
        }
        None => format!(
            "statefulset rolling update complete {} pods at revision {revision}...",
            set.number("status.currentReplicas")
        ),
    }
}

/// The ReplicaSets or ControllerRevisions of a workload, by revision.
fn revisions(cx: &Context, workload: &Tree) -> Result<BTreeMap<i64, Tree>> {
    let resource = if workload.kind() == "Deployment" { "replicasets" } else { "controllerrevisions" };
    let number = |object: &Tree| object.annotation(REVISION).parse().unwrap_or(object.number("revision"));
    Ok(select::owned(cx, resource, workload)?.into_iter().map(|object| (number(&object), object)).collect())
}

fn template(revision: &Tree) -> Tree {
    let mut template = revision.get("data").unwrap_or(revision).field("spec.template").clone();
    template.unset("$patch");
    template
}

fn history(cx: &Context) -> Result<()> {
    let printer = Printer::new(cx)?;
    for item in workloads(cx)? {
        let revisions = revisions(cx, &item)?;
        if let Some(number) = cx.int("revision").filter(|number| *number != 0) {
            let revision = revisions.get(&number).context("unable to find the specified revision")?;
            let mut template = template(revision);
            if !revision.annotation(CHANGE_CAUSE).is_empty() {
                template["metadata"]["annotations"][CHANGE_CAUSE] = revision.annotation(CHANGE_CAUSE).into();
            }
            printer.print(
                if cx.has("output") { revision } else { &item },
                &format!("with revision #{number}\n{}", describe::pod_template(&template)),
            )?;
        } else if cx.has("output") {
            revisions.values().try_for_each(|revision| printer.print(revision, ""))?;
        } else {
            let rows: String = revisions
                .iter()
                .map(|(number, revision)| format!("{number}\t{}\n", or(revision.annotation(CHANGE_CAUSE), "<none>")))
                .collect();
            printer.print(&item, &columns::description(&format!("\nREVISION\tCHANGE-CAUSE\n{rows}")))?;
        }
    }
    Ok(())
}

fn undo(cx: &Context) -> Result<()> {
    let printer = Printer::new(cx)?;
    for item in workloads(cx)? {
        ensure!(
            !item.is("spec.paused"),
            "you cannot rollback a paused deployment; resume it first with 'kubectl rollout resume' and try again"
        );
        let revisions = revisions(cx, &item)?;
        let (number, revision) = match cx.int("to-revision").unwrap_or(0) {
            0 => revisions.iter().nth_back(1).ok_or_else(|| {
                anyhow!("no rollout history found for {} {:?}", item.kind().to_lowercase(), item.name())
            }),
            number => revisions
                .get_key_value(&number)
                .ok_or_else(|| anyhow!("unable to find specified revision {number} in history")),
        }?;
        let mut template = template(revision);
        if cx.is_client_only() && !printer.shows_content() {
            let intent = if item.kind() == "Deployment" { "" } else { "will roll back to " };
            printer.print(&item, &format!("{intent}{}", describe::pod_template(&template)))?;
            continue;
        }
        template.remove("metadata.labels", "pod-template-hash");
        if template == *item.field("spec.template") {
            printer.print(&item, &format!("skipped rollback (current template already matches revision {number})"))?;
            continue;
        }
        let mut patch = vec![json!({"op": "replace", "path": "/spec/template", "value": template})];
        if item.kind() == "Deployment" {
            let is_bookkeeping = |key: &str| key == write::LAST_APPLIED || key.starts_with("deployment.kubernetes.io/");
            let kept = item.field("metadata.annotations").entries().into_iter().filter(|(key, _)| is_bookkeeping(key));
            let restored =
                revision.field("metadata.annotations").entries().into_iter().filter(|(key, _)| !is_bookkeeping(key));
            let mut annotations = json!({});
            kept.chain(restored).for_each(|(key, value)| annotations[key] = value.clone());
            patch.push(json!({"op": "add", "path": "/metadata/annotations", "value": annotations}));
        }
        printer.print(&write::patch(cx, &item, write::PatchType::Json, &patch.into())?, "rolled back")?;
    }
    Ok(())
}

fn restart(cx: &Context) -> Result<()> {
    write::update_each(cx, &workloads(cx)?, &|object| {
        ensure!(
            !object.is("spec.paused"),
            "deployments.apps {:?} can't restart paused deployment (run rollout resume first)",
            object.name()
        );
        let time = &mut object["spec"]["template"]["metadata"]["annotations"]["kubectl.kubernetes.io/restartedAt"];
        ensure!(
            std::mem::replace(time, now().into()) != *time,
            "a restart was triggered within the past second: wait and try again"
        );
        Ok("restarted")
    })
}

fn pause(cx: &Context, is_paused: bool) -> Result<()> {
    write::update_each(cx, &workloads(cx)?, &|object| {
        ensure!(object.kind() == "Deployment", "a {} cannot be paused or resumed", object.kind());
        ensure!(
            object.is("spec.paused") != is_paused,
            "deployments.apps {:?} is {} paused",
            object.name(),
            if is_paused { "already" } else { "not" }
        );
        object.set("spec.paused", is_paused);
        Ok(if is_paused { "paused" } else { "resumed" })
    })
}
