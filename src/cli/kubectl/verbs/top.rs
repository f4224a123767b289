//! `kubectl top`.

use crate::fields::sort;
use crate::prelude::*;
use crate::print::{NO_HEADERS, columns};
use skiff_object::Quantity;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "top node|nodes|no",
        usage: "[NAME]",
        about: "Show CPU and memory use of nodes",
        flags: &[SORT, SELECTOR, NO_HEADERS, "--show-capacity  Percentages of capacity instead of allocatable"],
        run: nodes,
    },
    Command {
        name: "top pod|pods|po",
        usage: "[NAME]",
        about: "Show CPU and memory use of pods",
        flags: &[
            SORT,
            SELECTOR,
            FIELD_SELECTOR,
            ALL_NAMESPACES,
            NO_HEADERS,
            "--containers  One row for each container",
            "--sum  Add the total",
        ],
        run: pods,
    },
];

const SORT: &str = "--sort-by=cpu|memory  Sort by use, highest first";

fn metrics(cx: &Context, resource: &str) -> Result<Vec<Tree>> {
    let name = format!("{resource}.metrics.k8s.io");
    ensure!(cx.discovery()?.named(&name).is_ok(), "Metrics API not available");
    let items = select::resolve(cx, &select::references(cx, &[&[name], &cx.words[..]].concat(), true)?);
    cx.finish()?;
    let mut items: Vec<_> = items.into_iter().map(|item| item.object).collect();
    let key = cx.text("sort-by");
    sort(&mut items, &|a, b| (usage(b, key), a.namespace(), a.name()).cmp(&(usage(a, key), b.namespace(), b.name())));
    Ok(items)
}

/// The use of a node or container, or the sum of a pod's containers.
fn usage(metrics: &Tree, resource: &str) -> Quantity {
    metrics
        .items("containers")
        .iter()
        .fold(metrics["usage"][resource].quantity(), |sum, container| sum + usage(container, resource))
}

fn cells(metrics: &Tree) -> [String; 2] {
    [format!("{}m", usage(metrics, "cpu").millis()), format!("{}Mi", usage(metrics, "memory").value() >> 20)]
}

fn nodes(cx: &Context) -> Result<()> {
    let all = metrics(cx, "nodes")?;
    ensure!(!all.is_empty(), "metrics not available yet");
    let nodes = json!({"items": select::search(cx, "nodes", "", cx.text("selector"), "")?});
    let mut text =
        String::from(if cx.on("no-headers") { "" } else { "NAME\tCPU(cores)\tCPU(%)\tMEMORY(bytes)\tMEMORY(%)\t\n" });
    for metrics in &all {
        let totals = &nodes.find("items", "metadata.name", metrics.name())["status"]
            [if cx.on("show-capacity") { "capacity" } else { "allocatable" }];
        let percent = |resource: &str| super::describe::percent(usage(metrics, resource), totals[resource].quantity());
        let [cpu, memory] = cells(metrics);
        text += &format!("{}\t{cpu}\t{}%\t{memory}\t{}%\t\n", metrics.name(), percent("cpu"), percent("memory"));
    }
    for node in nodes
        .items("items")
        .iter()
        .filter(|node| cx.words.is_empty() && all.iter().all(|metrics| metrics.name() != node.name()))
    {
        text += &format!("{}\t{}\n", node.name(), "<unknown>\t".repeat(4));
    }
    columns::print(&text);
    Ok(())
}

fn pods(cx: &Context) -> Result<()> {
    let all = metrics(cx, "pods")?;
    if all.is_empty() {
        let pods = select::search(cx, "pods", cx.list_namespace()?, cx.text("selector"), cx.text("field-selector"))?;
        ensure!(pods.is_empty(), "metrics not available yet");
        return cx.print_nothing_found(true);
    }
    let mut text = String::new();
    let mut row = |names: [&str; 3], values: [String; 2]| {
        for (name, _) in
            names.iter().zip([cx.on("all-namespaces"), cx.on("containers"), true]).filter(|(_, is_shown)| *is_shown)
        {
            text += &format!("{name}\t");
        }
        text += &(values.join("\t") + "\t\n");
    };
    if !cx.on("no-headers") {
        row(["NAMESPACE", "POD", "NAME"], ["CPU(cores)", "MEMORY(bytes)"].map(String::from));
    }
    for pod in &all {
        let mut parts = if cx.on("containers") { pod.items("containers").to_vec() } else { vec![pod.clone()] };
        sort(&mut parts, &|a, b| {
            (usage(b, cx.text("sort-by")), a.text("name")).cmp(&(usage(a, cx.text("sort-by")), b.text("name")))
        });
        parts
            .iter()
            .for_each(|part| row([pod.namespace(), pod.name(), or(part.text("name"), pod.name())], cells(part)));
    }
    if cx.on("sum") {
        row([""; 3], ["________"; 2].map(String::from));
        row([""; 3], cells(&json!({"containers": all})));
    }
    columns::print(&text);
    Ok(())
}
