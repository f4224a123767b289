//! `kubectl events`.

use crate::prelude::*;
use crate::print::{NO_HEADERS, columns};
use crate::{fields, output};
use skiff_object::Timestamp;

pub const COMMANDS: &[Command] = &[Command {
    name: "events",
    usage: "",
    about: "List events, oldest first",
    flags: &[FLAGS, ALL_NAMESPACES, NO_HEADERS, OUTPUT, select::CHUNK_SIZE],
    run,
}];

const FLAGS: &str = "
    --for=TYPE/NAME  Only events about this object
    --types=TYPES  Only Normal or Warning events
    -w, --watch  List, then print new events";

fn run(cx: &Context) -> Result<()> {
    let types: Vec<_> = cx.list("types").iter().map(|name| name.to_lowercase()).collect();
    ensure!(types.iter().all(|name| name == "normal" || name == "warning"), "valid --types are Normal or Warning");
    let is_wanted = |event: &Tree| types.is_empty() || types.contains(&event.text("type").to_lowercase());
    let (printer, namespace) = (Printer::new(cx)?, cx.list_namespace()?);
    let mut request = Request::get(&cx.resource("events")?.path(namespace, ""));
    if let Some(subject) = cx.value("for") {
        let (kind, name) = subject.split_once('/').context("--for must be in resource/name form")?;
        request = request.query(
            "fieldSelector",
            &format!("involvedObject.kind={},involvedObject.name={name}", cx.resource(kind)?.kind),
        );
    }
    let mut list = select::pages(cx, request.clone())?;
    let mut events: Vec<_> = select::list_items(&mut list).into_iter().filter(is_wanted).collect();
    sort(&mut events);
    if !cx.on("watch") && events.is_empty() {
        eprintln!(
            "No events found{}.",
            if namespace.is_empty() { String::new() } else { format!(" in {namespace} namespace") }
        );
        return Ok(());
    }
    if !cx.on("watch") && printer.shows_content() {
        let list = json!({"apiVersion": "v1", "kind": "EventList", "metadata": {}, "items": events});
        return printer.print_ordered(&list, "", list.schema());
    }
    let row = |cells: [&str; 6]| cells[usize::from(!namespace.is_empty())..].join("\t") + "\n";
    let mut text = if cx.on("no-headers") {
        String::new()
    } else {
        row(["NAMESPACE", "LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE"])
    };
    let mut widths = Vec::new();
    let mut print = |events: &[Tree]| {
        if cx.has("output") {
            return events.iter().try_for_each(|event| printer.print(event, ""));
        }
        for event in events {
            let object = format!("{}/{}", event.text("involvedObject.kind"), event.text("involvedObject.name"));
            text += &row([
                event.namespace(),
                &interval(event),
                event.text("type"),
                event.text("reason"),
                &object,
                event.text("message").trim(),
            ]);
        }
        output::write(columns::table(&std::mem::take(&mut text), &mut widths));
        Ok(())
    };
    print(&events)?;
    if cx.on("watch") {
        let mut changes = watch::Watch::start(cx, request, list.text("metadata.resourceVersion"))?;
        while let Some(mut change) = changes.next(None)? {
            if change["type"] != "DELETED" && is_wanted(&change["object"]) {
                print(&[change["object"].take()])?;
            }
        }
    }
    Ok(())
}

fn sort(events: &mut [Tree]) {
    let time = |event: &Tree| {
        ["series.lastObservedTime", "lastTimestamp", "eventTime"]
            .iter()
            .find_map(|path| Timestamp::parse(event.text(path)))
    };
    fields::sort(events, &|a, b| time(a).cmp(&time(b)));
}

/// Such as `5s (x3 over 2m)`.
pub fn interval(event: &Tree) -> String {
    let first = event.age(if event.has("eventTime") { "eventTime" } else { "firstTimestamp" });
    let (count, last) =
        if event.has("series") { ("series.count", "series.lastObservedTime") } else { ("count", "lastTimestamp") };
    if event.number(count) > 1 { format!("{} (x{} over {first})", event.age(last), event.number(count)) } else { first }
}
