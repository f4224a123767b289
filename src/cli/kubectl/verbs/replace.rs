//! `kubectl replace`.

use super::delete;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[Command {
    name: "replace",
    usage: "",
    about: "Replace objects with those in files",
    flags: &[
        FLAGS,
        FILES,
        DRY_RUN,
        OUTPUT,
        write::RECORD,
        write::MANAGER,
        write::VALIDATE,
        write::SAVE_CONFIG,
        select::SUBRESOURCE,
        delete::OPTIONS,
    ],
    run,
}];

const FLAGS: &str = "
    --force  Delete the objects and create them again
    --raw=PATH  Send the file with PUT to a URL path";

fn run(cx: &Context) -> Result<()> {
    if cx.has("raw") {
        return super::create::raw(cx, "PUT");
    }
    for flag in ["grace-period", "timeout"] {
        ensure!(cx.on("force") || !cx.has(flag), "--{flag} must have --force specified");
    }
    let (printer, items) = (Printer::new(cx)?, select::from_files(cx)?);
    if cx.on("force") {
        ensure!(
            cx.dry_run == DryRun::None && !cx.has("subresource"),
            "--force cannot be used with --dry-run or --subresource"
        );
        cx.finish()?;
        for item in &items {
            let Some(live) = item.fetch_if_exists(cx)? else { continue };
            delete::delete(cx, &live)?;
            delete::print_deleted(cx, &live);
            watch::until_deleted(cx, &live, watch::deadline(cx))?;
        }
    }
    for item in items {
        let replaced = if cx.on("force") {
            write::create(cx, &item)
        } else {
            replace(cx, &item).map_err(|error| write::in_source(error, "replacing", &item))
        };
        cx.report(replaced.and_then(|object| printer.print(&object, "replaced")));
    }
    Ok(())
}

fn replace(cx: &Context, item: &Item) -> Result<Tree> {
    let item = &item.with(write::recorded(cx, item.object.clone()));
    let records = cx.on("save-config") || !item.annotation(write::LAST_APPLIED).is_empty();
    let mut object = if records { write::with_last_applied(item) } else { item.object.clone() };
    if cx.is_client_only() {
        return Ok(object);
    }
    object.set_default("metadata.resourceVersion", item.fetch(cx)?.text("metadata.resourceVersion"));
    write::send(cx, Request::new("PUT", &item.path(cx.text("subresource"))).json(&object))
}
