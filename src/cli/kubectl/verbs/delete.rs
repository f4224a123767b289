//! `kubectl delete`.

use crate::output;
use crate::prelude::*;
use crate::print::{type_name, typed_name};

pub const COMMANDS: &[Command] = &[Command {
    name: "delete",
    usage: select::USAGE,
    about: "Delete objects and wait until they are gone",
    flags: &[FLAGS, OPTIONS, FILES, SELECTOR, FIELD_SELECTOR, ALL, ALL_NAMESPACES, DRY_RUN],
    run,
}];

pub const OPTIONS: &str = "
    --cascade[=background]  Deletion of dependents: background, foreground or orphan
    --grace-period=N  Seconds for a pod to terminate [default: its own setting]
    --timeout=DURATION  Time to wait for deletion [default: no limit]
    --wait  Wait until deleted objects are gone";
const FLAGS: &str = "
    --force  Remove pods without waiting for their node
    --now  Same as --grace-period=1
    --ignore-not-found  Succeed if an object does not exist
    -i, --interactive  Ask for confirmation
    -o, --output=name  Print only names
    --raw=PATH  Send DELETE to a URL path";

fn run(cx: &Context) -> Result<()> {
    if cx.has("raw") {
        return super::create::raw(cx, "DELETE");
    }
    cx.exclusive(&["now", "grace-period"])?;
    ensure!(
        matches!(cx.text("output"), "" | "name"),
        "unexpected -o output mode: {}. We only support '-o name'",
        cx.text("output")
    );
    let references = select::references(cx, &cx.words, false)?;
    let is_listed = references.iter().any(|reference| reference.name().is_empty());
    let items = if is_listed { select::resolve(cx, &references) } else { references };
    if items.is_empty() && !cx.has_failed() {
        outln!("No resources found");
    }
    if cx.has("namespace") && items.iter().any(|item| !item.resource.is_namespaced) {
        eprintln!("Warning: deleting cluster-scoped resources, not scoped to the provided namespace");
    }
    if cx.on("interactive") && !is_confirmed(&items)? {
        outln!("deletion is cancelled");
        return Ok(());
    }
    if grace_period(cx) == Some(0) {
        eprintln!("Warning: Immediate deletion does not wait for the containers to stop. They may continue to run.");
    }
    let mut deleted = Vec::new();
    for item in items {
        match delete(cx, &item) {
            Err(error) if status_code(&error) == 404 && (is_listed || cx.on("ignore-not-found")) => (),
            Err(error) => cx.fail(&write::in_source(error, "deleting", &item)),
            Ok(remaining) => {
                if cx.has("output") {
                    outln!("{}", typed_name(&item))
                } else {
                    print_deleted(cx, &item)
                }
                deleted.push(remaining);
            }
        }
    }
    let deadline = watch::deadline(cx);
    for item in deleted.iter().filter(|_| !cx.off("wait") && cx.dry_run == DryRun::None) {
        match watch::until_deleted(cx, item, deadline) {
            // Permission to delete does not include permission to watch.
            Err(error) if matches!(status_code(&error), 403..=405) => (),
            other => other?,
        }
    }
    Ok(())
}

/// Deletes an object, and returns it with the UID to wait for.
pub fn delete(cx: &Context, item: &Item) -> Result<Item> {
    let (options, mut item) = (options(cx)?, item.clone());
    if !cx.is_client_only() {
        let response = cx.send(Request::new("DELETE", &item.path("")).json(&options))?;
        item.object.set("metadata.uid", or(response.text("metadata.uid"), response.text("details.uid")));
    }
    Ok(item)
}

/// The `DeleteOptions` of the flags.
pub fn options(cx: &Context) -> Result<Tree> {
    let policy = match cx.text("cascade") {
        "" | "background" | "true" => "Background",
        "foreground" => "Foreground",
        "orphan" | "false" => "Orphan",
        other => bail!(r#"invalid cascade value ({other}). Must be "background", "foreground", or "orphan""#),
    };
    Ok(json!({
        "propagationPolicy": policy,
        "gracePeriodSeconds": grace_period(cx),
        "dryRun": (cx.dry_run != DryRun::None).then_some(["All"]),
    }))
}

pub fn print_deleted(cx: &Context, item: &Item) {
    let force = if grace_period(cx) == Some(0) { "force " } else { "" };
    let place =
        if item.resource.is_namespaced { format!(" from {} namespace", item.namespace()) } else { String::new() };
    outln!("{} {:?} {force}deleted{place}{}", type_name(item), item.name(), cx.dry_run_suffix());
}

fn grace_period(cx: &Context) -> Option<i64> {
    match cx.int("grace-period").filter(|secs| *secs >= 0) {
        _ if cx.on("now") => Some(1),
        Some(0) if !cx.on("force") => Some(1),
        // --force means something else for the other verbs.
        None if cx.on("force") && cx.command.name == "delete" => Some(0),
        other => other,
    }
}

fn is_confirmed(items: &[Item]) -> Result<bool> {
    outln!("You are about to delete the following {} resource(s):", items.len());
    items.iter().for_each(|item| outln!("{}", typed_name(item)));
    output::write("Do you want to continue? (y/N): ");
    Ok(std::io::stdin().lines().next().transpose()?.is_some_and(|answer| answer.trim().eq_ignore_ascii_case("y")))
}
