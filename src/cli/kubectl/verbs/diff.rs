//! `kubectl diff`. Exits with 1 if there are differences, and with 2 on errors.

use super::apply;
use crate::prelude::*;
use crate::print::visible;
use crate::scratch::ScratchDir;
use crate::write::{LAST_APPLIED, PatchType};
use skiff_object::codec::yaml::to_yaml;

pub const COMMANDS: &[Command] = &[Command {
    name: "diff",
    usage: "",
    about: "Show what apply would change, with diff or $KUBECTL_EXTERNAL_DIFF",
    flags: &[FILES, SELECTOR, apply::SERVER_SIDE, apply::PRUNE, write::MANAGER, FLAGS],
    run,
}];

const FLAGS: &str = "
    --show-managed-fields  Also compare managedFields
    --show-secrets  Do not mask the values of Secrets";

fn run(cx: &Context) -> Result<()> {
    let cx = cx.as_dry_run()?;
    let code = cx.report(compare(&cx)).filter(|_| !cx.has_failed()).unwrap_or(2);
    ensure!(code == 0, Exit(code));
    Ok(())
}

fn compare(cx: &Context) -> Result<u8> {
    let dirs = [ScratchDir::new("LIVE")?, ScratchDir::new("MERGED")?];
    let (items, mut pairs) = (select::from_files(cx)?, Vec::new());
    for item in &items {
        let live = item.fetch_if_exists(cx)?;
        let merged = match &live {
            _ if cx.on("server-side") => apply::server_side(cx, item)?,
            Some(live) => {
                let mut wanted = item.object.clone();
                wanted["metadata"]["annotations"][LAST_APPLIED] = live["metadata"]["annotations"][LAST_APPLIED].clone();
                write::patch(cx, live, PatchType::of(live), &apply::client_side_patch(&wanted, live)?)?
            }
            None => apply::create(cx, item)?,
        };
        pairs.push([live.map(|live| live.object).unwrap_or_default(), merged]);
    }
    if cx.on("prune") && !cx.has_failed() {
        pairs.extend(apply::prunable(cx, &items)?.into_iter().map(|item| [item.object, Tree::Null]));
    }
    for pair in pairs {
        let item = &pair[usize::from(pair[0].is_null())];
        let mut sides = pair.each_ref().map(|side| visible(cx, side));
        if item.kind() == "Secret" && !cx.on("show-secrets") {
            mask(&mut sides);
        }
        let name = [item.text("apiVersion"), item.kind(), item.namespace(), item.name()].join(".").replace('/', ".");
        for (dir, side) in dirs.iter().zip(sides) {
            std::fs::write(dir.0.join(&name), if side.is_null() { String::new() } else { to_yaml(&side) })?;
        }
    }
    let custom = std::env::var("KUBECTL_EXTERNAL_DIFF").unwrap_or_default();
    let words: Vec<_> = or(custom.trim(), "diff -u -N").split_whitespace().collect();
    let status = std::process::Command::new(words[0]).args(&words[1..]).args([&dirs[0].0, &dirs[1].0]).status();
    Ok(status.with_context(|| format!("cannot run {}", words[0]))?.code().unwrap_or(2) as u8)
}

fn mask(sides: &mut [Tree; 2]) {
    let others = [sides[1]["data"].clone(), sides[0]["data"].clone()];
    for ((side, other), changed) in sides.iter_mut().zip(others).zip(["*** (before)", "*** (after)"]) {
        // The annotation contains the values too.
        side.remove("metadata.annotations", LAST_APPLIED);
        for (key, value) in side.get_mut("data").and_then(Tree::as_object_mut).into_iter().flatten() {
            *value = if other.get(key.as_str()).is_some_and(|other| other != value) { changed } else { "***" }.into();
        }
    }
}
