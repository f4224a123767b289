//! `kubectl get`.

use crate::manifests;
use crate::prelude::*;
use crate::print::table::{self, TablePrinter};
use crate::print::{NO_HEADERS, visible};

pub const COMMANDS: &[Command] = &[Command {
    name: "get",
    usage: "TYPE[,TYPE] [NAME...] | TYPE/NAME...",
    about: "List objects; -o also takes wide and custom-columns[-file]=...",
    flags: &[
        FLAGS,
        OUTPUT,
        NO_HEADERS,
        FILES,
        SELECTOR,
        FIELD_SELECTOR,
        ALL_NAMESPACES,
        select::CHUNK_SIZE,
        select::SUBRESOURCE,
    ],
    run,
}];

const FLAGS: &str = "
    -w, --watch  List, then print changes
    --watch-only  Print changes without listing first
    --output-watch-events  Show the type of each change
    -L, --label-columns=KEYS  Labels to show as columns
    --show-labels  Show all labels in the last column
    --show-kind  Prefix names with their type
    --sort-by=JSONPATH  Sort by a field
    --server-print  Use the server's columns [default: true]
    --ignore-not-found  Succeed if an object does not exist
    --raw=PATH  Print the response for a URL path";

fn run(cx: &Context) -> Result<()> {
    if cx.has("raw") {
        cx.exclusive(&["raw", "output", "selector", "watch", "filename"])?;
        ensure!(cx.words.is_empty(), "arguments may not be passed when --raw is specified");
        return cx.api()?.print(&Request::get(cx.text("raw")));
    }
    ensure!(
        !cx.words.is_empty() || manifests::are_given(cx),
        "you must specify the type of resource to get: see \"kubectl api-resources\""
    );
    ensure!(
        !cx.on("show-labels") || matches!(cx.text("output"), "" | "wide"),
        "--show-labels option cannot be used with {} printer",
        cx.text("output")
    );
    let references = select::references(cx, &cx.words, true)?;
    let is_mixed = references.windows(2).any(|pair| pair[0].resource.qualified() != pair[1].resource.qualified());
    let table = TablePrinter::new(cx, is_mixed || cx.on("show-kind"))?;
    if cx.on("watch") || cx.on("watch-only") {
        ensure!(
            references.len() == 1,
            if is_mixed && !manifests::are_given(cx) {
                "you may only specify a single resource type"
            } else {
                "watch is only supported on individual resources and resource collections, but several were given"
            }
        );
        return follow(cx, &references[0], table);
    }
    ensure!(
        !cx.on("output-watch-events"),
        "--output-watch-events option can only be used with --watch or --watch-only"
    );
    match table {
        Some(table) => print_tables(cx, &references, table),
        None => print_objects(cx, &references),
    }
}

fn print_objects(cx: &Context, references: &[Item]) -> Result<()> {
    let printer = Printer::new(cx)?;
    let mut objects: Vec<_> = select::resolve(cx, references).into_iter().map(|item| item.object).collect();
    table::sort(cx, &mut objects, |object| object)?;
    if matches!(references, [one] if !one.name().is_empty()) || objects.is_empty() && cx.on("ignore-not-found") {
        return objects.iter().try_for_each(|object| printer.print(object, ""));
    }
    printer.print_list(objects, json!({"resourceVersion": ""}))
}

fn print_tables(cx: &Context, references: &[Item], mut table: TablePrinter<'_>) -> Result<()> {
    let mut errors = Vec::new();
    for group in references.chunk_by(|a, b| a.resource.qualified() == b.resource.qualified()) {
        let mut rows = Vec::new();
        for reference in group {
            let response = match reference.name() {
                "" => select::pages(cx, table.negotiate(reference.list_request(cx))),
                _ => cx.send(table.negotiate(Request::get(&reference.path(cx.text("subresource"))))),
            };
            match response {
                Ok(response) => rows.extend(table.rows(response)),
                Err(error) if status_code(&error) == 404 && cx.on("ignore-not-found") => (),
                Err(error) => errors.push(error),
            }
        }
        table::sort(cx, &mut rows, |row| &row["object"])?;
        table.add(&group[0], &rows, "")?;
    }
    table.flush();
    errors.iter().for_each(|error| cx.fail(error));
    if table.is_empty() && !table.print_custom_headers() {
        cx.print_nothing_found(references.iter().all(|reference| reference.resource.is_namespaced))?;
    }
    Ok(())
}

fn follow(cx: &Context, reference: &Item, mut table: Option<TablePrinter<'_>>) -> Result<()> {
    ensure!(!cx.has("subresource"), "--subresource cannot be watched");
    let mut request =
        if reference.name().is_empty() { reference.list_request(cx) } else { watch::by_name(&reference.fetch(cx)?) };
    if let Some(table) = &table {
        request = table.negotiate(request);
    }
    let mut list = select::pages(cx, request.clone())?;
    let mut events = watch::Watch::start(cx, request, list.text("metadata.resourceVersion"))?;
    if cx.on("watch-only") {
        ["items", "rows"].iter().for_each(|field| list[field] = Tree::Null);
    }
    let mut event = json!({"type": "ADDED", "object": list});
    let printer = table.is_none().then(|| Printer::new(cx)).transpose()?;
    loop {
        let mut response = event["object"].take();
        if let Some(table) = &mut table {
            let mut rows = table.rows(response);
            table::sort(cx, &mut rows, |row| &row["object"])?;
            table.add(reference, &rows, event.text("type"))?;
            table.flush();
        } else if let Some(printer) = &printer {
            for object in if response.name().is_empty() { select::list_items(&mut response) } else { vec![response] } {
                event["object"] = visible(cx, &object);
                printer.print(
                    if cx.on("output-watch-events") && printer.shows_content() { &event } else { &object },
                    "",
                )?;
            }
        }
        let Some(next) = events.next(None)? else {
            cx.log(5, if events.has_timed_out() { "watch ended: context deadline exceeded" } else { "watch ended" });
            return Ok(());
        };
        event = next;
    }
}
