//! `kubectl patch`.

use crate::manifests;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[Command {
    name: "patch",
    usage: select::USAGE,
    about: "Change fields of objects",
    flags: &[FLAGS, FILES, LOCAL, DRY_RUN, OUTPUT, write::RECORD, write::MANAGER, select::SUBRESOURCE],
    run,
}];

const FLAGS: &str = "
    -p, --patch=TEXT  The patch, in JSON or YAML
    --patch-file=FILE  File with the patch
    --type=strategic|merge|json  Type of the patch [default: strategic]";

fn run(cx: &Context) -> Result<()> {
    cx.exclusive(&["patch", "patch-file"])?;
    let text = cx.value("patch-file").map_or_else(|| Ok(cx.text("patch").into()), manifests::read_text)?;
    ensure!(!text.is_empty(), "must specify --patch or --patch-file containing the contents of the patch");
    let patch = manifests::parse_one(&text).with_context(|| format!("unable to parse {text:?}"))?;
    let printer = Printer::new(cx)?;
    for item in select::objects(cx, &cx.words)? {
        let Some(patched) = cx.report(write::patch(cx, &item, write::PatchType::named(cx.text("type")), &patch)) else {
            continue;
        };
        let patched = write::record_afterwards(cx, &item.with(patched))?;
        printer.print(&patched, if patched == item.object { "patched (no change)" } else { "patched" })?;
    }
    Ok(())
}
