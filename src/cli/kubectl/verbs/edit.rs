//! `kubectl edit` and `kubectl apply edit-last-applied`.

use crate::editor::{self, LINE_ENDINGS};
use crate::prelude::*;
use crate::print::{typed_name, visible};
use crate::three_way;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "edit",
        usage: select::USAGE,
        about: "Change objects in $KUBE_EDITOR, $EDITOR or vi",
        flags: &[
            FORMAT,
            FLAGS,
            LINE_ENDINGS,
            FILES,
            write::MANAGER,
            write::VALIDATE,
            write::SAVE_CONFIG,
            write::RECORD,
            select::SUBRESOURCE,
        ],
        run,
    },
    Command {
        name: "apply edit-last-applied",
        usage: select::USAGE,
        about: "Edit the last applied configuration",
        flags: &[FORMAT, LINE_ENDINGS, FILES, write::MANAGER],
        run: last_applied,
    },
];

const FORMAT: &str = "-o, --output=yaml|json  Format to edit";
const FLAGS: &str = "
    --output-patch  Print the patch
    --show-managed-fields  Also edit managedFields";

fn run(cx: &Context) -> Result<()> {
    edit(cx, &|item| Ok(item.clone()), &|_, edited| {
        if cx.on("save-config") { write::with_last_applied(&edited) } else { edited }
    })
}

fn last_applied(cx: &Context) -> Result<()> {
    edit(cx, &super::apply::last_applied, &|live, edited| {
        let mut changed = live.clone();
        changed["metadata"]["annotations"][write::LAST_APPLIED] = (edited.json() + "\n").into();
        changed
    })
}

/// `show` returns what to edit of an object, and `merge` the object with the edit.
fn edit(cx: &Context, show: &dyn Fn(&Tree) -> Result<Tree>, merge: &dyn Fn(&Tree, Tree) -> Tree) -> Result<()> {
    let items = select::resolve(cx, &select::references(cx, &cx.words, true)?);
    cx.finish()?;
    let items: Vec<_> = items.iter().map(|item| item.with(visible(cx, item))).collect();
    let shown = items.iter().map(|item| show(item)).collect::<Result<Vec<_>>>()?;
    let id =
        |object: &Tree| ["apiVersion", "kind", "metadata.namespace", "metadata.name"].map(|path| object.show(path));
    editor::edit(cx, &shown, &|edited| {
        let at = shown
            .iter()
            .position(|object| id(object) == id(&edited))
            .context("apiVersion, kind, namespace and name cannot be changed")?;
        let (item, operation) = (&items[at], if edited == shown[at] { "skipped" } else { "edited" });
        let changed = merge(item, edited);
        if cx.on("output-patch") {
            outln!("Patch: {}", three_way::patch(item, &changed, item)?.json());
        }
        write::update(cx, item, changed)?;
        outln!("{} {operation}", typed_name(item));
        Ok(())
    })
}
