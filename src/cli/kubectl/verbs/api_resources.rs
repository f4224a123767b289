//! `kubectl api-resources` and `kubectl api-versions`.

use crate::prelude::*;
use crate::print::{NO_HEADERS, columns};

pub const COMMANDS: &[Command] = &[
    Command {
        name: "api-resources",
        usage: "",
        about: "List the server's resource types",
        flags: &[FLAGS, NO_HEADERS],
        run: resources,
    },
    Command { name: "api-versions", usage: "", about: "List the server's API versions", flags: &[], run: versions },
];

const FLAGS: &str = "
    -o, --output=wide|name  Output format
    --api-group=GROUP  Only this group
    --namespaced  Only namespaced resources; false for only the others
    --verbs=VERBS  Only resources with all of these verbs
    --categories=NAMES  Only resources in all of these categories
    --sort-by=name|kind  Sort order [default: by group]";

fn resources(cx: &Context) -> Result<()> {
    let len = if cx.text("output") == "wide" { 7 } else { 5 };
    let mut rows = std::collections::BTreeMap::new();
    for it in cx.discovery()?.preferred() {
        let is_selected = cx.value("api-group").is_none_or(|group| group == it.group)
            && (!cx.has("namespaced") || cx.on("namespaced") == it.is_namespaced)
            && ["verbs", "categories"].iter().all(|field| cx.list(field).iter().all(|value| it.lists(field, value)));
        if !is_selected {
            continue;
        }
        let [short, verbs, categories] =
            ["shortNames", "verbs", "categories"].map(|field| it.details.strings(field).join(","));
        let cells = [
            it.plural.clone(),
            short,
            it.api_version(),
            it.is_namespaced.to_string(),
            it.kind.clone(),
            verbs,
            categories,
        ];
        let key = match cx.text("sort-by") {
            "name" => &it.plural,
            "kind" => &it.kind,
            _ => &it.group,
        };
        rows.insert(
            format!("{key} {}", it.qualified()),
            if cx.text("output") == "name" { it.qualified() } else { cells[..len].join("\t") },
        );
    }
    if !cx.on("no-headers") && cx.text("output") != "name" {
        rows.insert(
            String::new(),
            ["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND", "VERBS", "CATEGORIES"][..len].join("\t"),
        );
    }
    columns::print(&rows.into_values().map(|row| row + "\n").collect::<String>());
    Ok(())
}

fn versions(cx: &Context) -> Result<()> {
    let versions: std::collections::BTreeSet<_> =
        cx.discovery()?.resources.iter().map(|resource| resource.api_version()).collect();
    versions.iter().for_each(|version| outln!("{version}"));
    Ok(())
}
