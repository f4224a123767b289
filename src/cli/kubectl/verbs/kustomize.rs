//! `kubectl kustomize`.

use crate::prelude::*;
use crate::{kustomize, output};
use skiff_object::codec::yaml::to_yaml;

pub const COMMANDS: &[Command] = &[Command {
    name: "kustomize",
    usage: "[DIR]",
    about: "Print the objects of a kustomization",
    flags: &[FLAGS],
    run,
}];

const FLAGS: &str = "
    -o, --output=FILE  Write to a file
    --load-restrictor=LoadRestrictionsRootOnly|LoadRestrictionsNone  Whether files must be below DIR";

fn run(cx: &Context) -> Result<()> {
    let dir = if cx.words.is_empty() { "." } else { cx.name()? };
    let objects = kustomize::build(dir.as_ref(), cx.text("load-restrictor") != "LoadRestrictionsNone")?;
    let text = objects.iter().map(to_yaml).collect::<Vec<_>>().join("---\n");
    match cx.value("output") {
        Some(file) => std::fs::write(file, text).with_context(|| format!("cannot write {file}"))?,
        None => output::write(text),
    }
    Ok(())
}
