//! `kubectl scale`.

use crate::prelude::*;

pub const COMMANDS: &[Command] = &[Command {
    name: "scale",
    usage: select::USAGE,
    about: "Set the number of replicas",
    flags: &[FLAGS, FILES, SELECTOR, ALL, DRY_RUN, OUTPUT, write::RECORD],
    run,
}];

const FLAGS: &str = "
    --replicas=N  New number of replicas
    --current-replicas=N  Scale only from this number
    --resource-version=VERSION  Scale only at this version
    --timeout=DURATION  Time to wait for the replicas [default: do not wait]";

fn run(cx: &Context) -> Result<()> {
    let replicas: i64 = cx.required("replicas")?.parse()?;
    ensure!(replicas >= 0, "The --replicas=COUNT flag is required, and COUNT must be greater than or equal to 0");
    let (printer, items) = (Printer::new(cx)?, select::objects(cx, &cx.words)?);
    ensure!(!items.is_empty(), "no objects passed to scale");
    for mut item in items {
        if !cx.is_client_only() {
            scale(cx, &item, replicas)?;
        }
        if item.has("spec.replicas") {
            item.object.set("spec.replicas", replicas);
        }
        printer.print(&write::record_afterwards(cx, &item)?, "scaled")?;
    }
    Ok(())
}

fn scale(cx: &Context, item: &Item, replicas: i64) -> Result<()> {
    let read = || cx.send(Request::get(&item.path("scale")));
    let mut patch = json!({"spec": {"replicas": replicas}});
    if let Some(expected) = cx.int("current-replicas").filter(|count| *count >= 0) {
        let current = read()?;
        ensure!(
            current.number("spec.replicas") == expected,
            "Expected replicas to be {expected}, was {}",
            current.number("spec.replicas")
        );
        patch.set("metadata.resourceVersion", current.text("metadata.resourceVersion"));
    }
    if cx.has("resource-version") {
        patch.set("metadata.resourceVersion", cx.text("resource-version"));
    }
    match write::send(cx, write::PatchType::Merge.request(&item.path("scale"), &patch)) {
        // A status update came between reading and writing.
        Err(error) if status_code(&error) == 409 && cx.has("current-replicas") && !cx.has("resource-version") => {
            return scale(cx, item, replicas);
        }
        other => other?,
    };
    if let (deadline @ Some(_), DryRun::None) = (watch::deadline(cx), cx.dry_run) {
        watch::until(cx, watch::by_name(item), deadline, &mut |_| Ok(read()?.number("status.replicas") == replicas))?;
    }
    Ok(())
}
