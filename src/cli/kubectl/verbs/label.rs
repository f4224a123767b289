//! `kubectl label` and `kubectl annotate`.

use super::create::pair;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[
    Command { name: "label", usage: USAGE, about: "Set or remove labels", flags: FLAGS, run: |cx| run(cx, "label") },
    Command {
        name: "annotate",
        usage: USAGE,
        about: "Set or remove annotations",
        flags: FLAGS,
        run: |cx| run(cx, "annotation"),
    },
];

const USAGE: &str = "TYPE NAME... KEY=VALUE... KEY-...";
const FLAGS: &[&str] = &[
    OWN_FLAGS,
    FILES,
    SELECTOR,
    FIELD_SELECTOR,
    ALL,
    ALL_NAMESPACES,
    LOCAL,
    DRY_RUN,
    OUTPUT,
    write::RECORD,
    write::MANAGER,
];
const OWN_FLAGS: &str = "
    --overwrite  Change keys that have a value
    --list  Print the keys and values
    --resource-version=VERSION  Change the object only at this version";

fn run(cx: &Context, noun: &str) -> Result<()> {
    let (words, changes) = select::split_changes(&cx.words);
    ensure!(!changes.is_empty() || cx.on("list"), "at least one {noun} update is required");
    let (items, path) = (select::objects(cx, words)?, format!("metadata.{noun}s"));
    if cx.on("list") {
        ensure!(changes.is_empty() && !cx.has("output"), "--list cannot be used with changes or --output");
        items.iter().flat_map(|item| item.strings(&path)).for_each(|entry| outln!("{entry}"));
        return Ok(());
    }
    write::update_each(cx, &items, &|object| {
        let mut operation = "not labeled";
        for change in changes {
            if let Some(key) = change.strip_suffix('-').filter(|key| !key.contains('=')) {
                match object.remove(&path, key) {
                    Some(_) if operation != "labeled" => operation = "unlabeled",
                    None if noun == "label" && !cx.has("output") => outln!("label {key:?} not found."),
                    _ => (),
                }
                continue;
            }
            let (key, value) = pair(change)?;
            match std::mem::replace(&mut object["metadata"][format!("{noun}s")][key], value.into()).as_str() {
                Some(old) if old == value => (),
                Some(old) if !cx.on("overwrite") => {
                    bail!("'{key}' already has a value ({old}), and --overwrite is false")
                }
                _ => operation = "labeled",
            }
        }
        Ok(if noun == "label" { operation } else { "annotated" })
    })
}
