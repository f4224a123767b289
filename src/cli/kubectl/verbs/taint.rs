//! `kubectl taint`.

use crate::prelude::*;

pub const COMMANDS: &[Command] = &[Command {
    name: "taint",
    usage: "node NAME... KEY[=VALUE]:EFFECT... KEY[:EFFECT]-...",
    about: "Add or remove taints of nodes",
    flags: &["--overwrite  Change taints that exist", SELECTOR, ALL, DRY_RUN, OUTPUT, write::MANAGER, write::VALIDATE],
    run,
}];

fn run(cx: &Context) -> Result<()> {
    let first = cx.words.iter().position(|word| word.contains(['=', ':']) || word.ends_with('-'));
    let (words, changes) = cx.words.split_at(first.context("at least one taint update is required")?);
    write::update_each(cx, &select::objects(cx, words)?, &|node| {
        ensure!(node.kind() == "Node", "invalid resource type {}, only node types are supported", node.kind());
        let (mut kept, mut added) = (node.items("spec.taints").to_vec(), Vec::new());
        for change in changes {
            let spec = change.strip_suffix('-').unwrap_or(change);
            let (entry, effect) = spec.split_once(':').unwrap_or((spec, ""));
            let (key, value) = entry.split_once('=').unwrap_or((entry, ""));
            let existed = kept
                .extract_if(.., |taint| taint["key"] == key && (effect.is_empty() || taint["effect"] == effect))
                .count()
                > 0;
            if change.ends_with('-') {
                ensure!(existed, "taint {spec:?} not found");
                continue;
            }
            ensure!(
                matches!(effect, "NoSchedule" | "PreferNoSchedule" | "NoExecute"),
                "invalid taint effect: {effect}, unsupported taint effect"
            );
            ensure!(
                !existed || cx.on("overwrite"),
                "node {} already has {key} taint(s) with same effect(s) and --overwrite is false",
                node.name()
            );
            added.push(json!({"key": key, "value": value, "effect": effect}));
        }
        let operation = match added.len() {
            _ if cx.on("overwrite") => "modified",
            0 => "untainted",
            len if len == changes.len() => "tainted",
            _ => "modified",
        };
        node.set("spec.taints", [added, kept].concat());
        Ok(operation)
    })
}
