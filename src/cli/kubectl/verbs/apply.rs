//! `kubectl apply`: client-side and server-side, with pruning.

use super::apply_set::{self, ApplySet};
use super::delete;
use crate::prelude::*;
use crate::write::{LAST_APPLIED, PatchType};
use crate::{manifests, output, three_way};
use skiff_object::codec::yaml::to_yaml;
use skiff_object::schema::is_empty;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "apply",
        usage: "",
        about: "Create or update objects from files",
        flags: &[
            FILES,
            SERVER_SIDE,
            FLAGS,
            PRUNE,
            apply_set::FLAG,
            SELECTOR,
            ALL,
            DRY_RUN,
            OUTPUT,
            write::RECORD,
            write::MANAGER,
            write::VALIDATE,
            select::SUBRESOURCE,
            delete::OPTIONS,
        ],
        run,
    },
    Command {
        name: "apply view-last-applied",
        usage: select::USAGE,
        about: "Print the last applied configuration",
        flags: &[FILES, SELECTOR, ALL, "-o, --output=yaml|json  Output format"],
        run: view_last_applied,
    },
    Command {
        name: "apply set-last-applied",
        usage: "",
        about: "Record files as the last applied configuration",
        flags: &[FILES, DRY_RUN, OUTPUT, "--create-annotation  Also change objects that were never applied"],
        run: set_last_applied,
    },
];

pub const SERVER_SIDE: &str = "
    --server-side  Merge on the server, which tracks the owners of fields
    --force-conflicts  With --server-side, take over fields of other managers";
const FLAGS: &str = "
    --force  Delete and create an object that cannot be patched
    --overwrite  Also reset fields that changed since the last apply [default: true]";

pub const PRUNE: &str = "
    --prune  Delete applied objects that match -l or --all and are not in the files
    --prune-allowlist=GROUP/VERSION/KIND  Type to prune instead of the usual ones; repeatable";

const PRUNED_BY_DEFAULT: &str = "configmaps endpoints persistentvolumeclaims pods replicationcontrollers secrets services \
    jobs cronjobs ingresses daemonsets deployments replicasets statefulsets namespaces persistentvolumes";

fn run(cx: &Context) -> Result<()> {
    cx.exclusive(&["force", "server-side"])?;
    cx.exclusive(&["force", "prune"])?;
    cx.exclusive(&["all", "selector"])?;
    for flag in ["force-conflicts", "subresource"] {
        ensure!(cx.on("server-side") || !cx.has(flag) || cx.off(flag), "--{flag} only works with --server-side");
    }
    ensure!(
        !cx.on("server-side") || !cx.is_client_only(),
        "--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)"
    );
    ensure!(!cx.on("force") || cx.dry_run != DryRun::Server, "--dry-run=server cannot be used with --force");
    ensure!(
        !cx.on("prune") || cx.on("all") || cx.has("selector") || cx.has("applyset"),
        "all resources selected for prune without explicitly passing --all. To prune all resources, pass the --all flag. \
         If you did not mean to prune all resources, specify a label selector"
    );
    let (printer, mut items) = (Printer::new(cx)?, select::from_files(cx)?);
    ensure!(!items.is_empty() || cx.has_failed(), "no objects passed to apply");
    let set = cx.has("applyset").then(|| ApplySet::begin(cx, &mut items)).transpose()?;
    let mut results = Vec::new();
    for item in &items {
        let Some((object, operation)) = cx.report(apply(cx, item)) else { continue };
        if printer.shows_content() { results.push(object) } else { printer.print(&object, operation)? }
    }
    match results.as_slice() {
        [] => (),
        [object] => printer.print(object, "")?,
        _ => printer.print_list(results, json!({}))?,
    }
    // The objects of a file that could not be read would look as if they had been removed.
    if cx.on("prune") && !cx.has_failed() {
        match set {
            Some(set) => {
                prune(cx, without(set.previous_members(cx)?, &items), &printer)?;
                set.finish(cx, &items)?;
            }
            None => prune(cx, prunable(cx, &items)?, &printer)?,
        }
    }
    Ok(())
}

fn apply(cx: &Context, item: &Item) -> Result<(Tree, &'static str)> {
    ensure!(
        !item.name().is_empty() || !item.has("metadata.generateName"),
        "from {}: cannot use generate name with apply",
        item.text("metadata.generateName")
    );
    let item = &item.with(write::recorded(cx, item.object.clone()));
    if cx.on("server-side") {
        let applied = item.with(server_side(cx, item)?);
        let is_migrated = cx.dry_run == DryRun::None && migrate_ownership(cx, &applied)?;
        return Ok((if is_migrated { server_side(cx, item)? } else { applied.object }, "serverside-applied"));
    }
    let wanted = item.with(write::with_last_applied(item));
    let Some(live) = item.fetch_if_exists(cx)? else { return Ok((create(cx, &wanted)?, "created")) };
    if live.annotation(LAST_APPLIED).is_empty() {
        eprintln!(
            "Warning: resource {}/{} is missing the {LAST_APPLIED} annotation, which will be added.",
            item.resource.plural,
            item.name()
        );
    }
    if live.has("metadata.deletionTimestamp") {
        eprintln!("Warning: Detected changes to resource {} which is currently being deleted.", item.name());
    }
    let patch = client_side_patch(&wanted, &live)?;
    if is_empty(&patch) {
        return Ok((live.object, "unchanged"));
    }
    if cx.off("overwrite") {
        let original = manifests::parse_one(live.annotation(LAST_APPLIED))?;
        if let Some(path) = three_way::conflict(&original, item, &live, item.schema()) {
            bail!("{}: {path} has changed since the last apply, and --overwrite is false", item.name());
        }
    }
    match write::patch(cx, &live, PatchType::of(item), &patch) {
        Err(error) if cx.on("force") && matches!(status_code(&error), 409 | 422) => recreate(cx, &live, &wanted),
        other => other.map_err(|error| write::in_source(error, "patching", item)),
    }
    .map(|object| (object, "configured"))
}

/// Creates an object without its `null` fields, which a later apply would remove.
pub fn create(cx: &Context, item: &Item) -> Result<Tree> {
    fn without_nulls(value: &Tree) -> Tree {
        match value {
            Tree::Array(items) => items.iter().map(without_nulls).collect(),
            Tree::Object(_) => {
                let mut map = json!({});
                for (key, value) in value.entries().into_iter().filter(|(_, value)| !value.is_null()) {
                    map[key] = without_nulls(value);
                }
                map
            }
            other => other.clone(),
        }
    }
    write::create(cx, &item.with(without_nulls(item)))
}

pub fn last_applied(object: &Tree) -> Result<Tree> {
    let applied = manifests::parse_one(object.annotation(LAST_APPLIED))?;
    ensure!(!applied.is_null(), "no last-applied-configuration annotation found on resource: {}", object.name());
    Ok(applied)
}

pub fn client_side_patch(wanted: &Tree, live: &Tree) -> Result<Tree> {
    let original =
        manifests::parse_one(live.annotation(LAST_APPLIED)).context("invalid last-applied-configuration annotation")?;
    three_way::patch(&original, wanted, live)
}

pub fn server_side(cx: &Context, item: &Item) -> Result<Tree> {
    ensure!(!item.name().is_empty(), "resource name may not be empty");
    let request = PatchType::Apply.request(&item.path(cx.text("subresource")), item);
    write::send(cx, request.query("force", cx.text("force-conflicts"))).map_err(|error| match status_code(&error) {
        409 => anyhow!(
            "{error}\nRemove these fields from the file, match their values, or take them over with --force-conflicts."
        ),
        _ => error,
    })
}

/// Transfers the fields of client-side apply to server-side apply, which could not remove them otherwise.
fn migrate_ownership(cx: &Context, live: &Item) -> Result<bool> {
    const PATH: &str = "metadata.managedFields";
    let key = format!("f:{LAST_APPLIED}");
    let owner = |operation: &str| {
        live.items(PATH).iter().find(|entry| {
            entry["operation"] == operation && entry.field("fieldsV1.f:metadata.f:annotations").get(&key).is_some()
        })
    };
    let Some(old) = owner("Update").filter(|_| !cx.has("subresource")) else { return Ok(false) };
    let mut entries: Vec<_> = live.items(PATH).iter().filter(|entry| *entry != old).cloned().collect();
    let manager = or(cx.text("field-manager"), "kubectl");
    for entry in entries
        .iter_mut()
        .filter(|entry| entry["manager"] == manager && entry["operation"] == "Apply" && !entry.has("subresource"))
    {
        entry["fieldsV1"] = PatchType::Merge.apply_locally(&entry["fieldsV1"], &old["fieldsV1"])?;
    }
    // The server keeps the annotation current for this manager, which allows a return to client-side apply.
    if manager == "kubectl" && owner("Apply").is_none() {
        let mut keeper = old.clone();
        keeper["manager"] = "kubectl-last-applied".into();
        keeper["operation"] = "Apply".into();
        keeper["fieldsV1"] = json!({"f:metadata": {"f:annotations": {key: {}}}});
        entries.push(keeper);
    }
    let patch =
        json!({"metadata": {"managedFields": entries, "resourceVersion": live.text("metadata.resourceVersion")}});
    match write::patch(cx, live, PatchType::Merge, &patch) {
        Err(error) if status_code(&error) == 409 => migrate_ownership(cx, &live.fetch(cx)?),
        other => other.map(|_| true),
    }
}

/// Deletes and creates an object. If the new one is rejected, the old one is created again.
pub fn recreate(cx: &Context, live: &Item, wanted: &Item) -> Result<Tree> {
    delete::delete(cx, live)?;
    watch::until_deleted(cx, live, watch::deadline(cx))?;
    write::create(cx, wanted).inspect_err(|_| {
        cx.report(write::create(cx, live).context("cannot restore the deleted object"));
    })
}

fn prune(cx: &Context, items: Vec<Item>, printer: &Printer<'_>) -> Result<()> {
    for item in items {
        delete::delete(cx, &item)?;
        printer.print(&item, "pruned")?;
        if cx.on("wait") && cx.dry_run == DryRun::None {
            watch::until_deleted(cx, &item, watch::deadline(cx))?;
        }
    }
    Ok(())
}

/// The objects of earlier applies that match the selector and are not among `applied`.
pub fn prunable(cx: &Context, applied: &[Item]) -> Result<Vec<Item>> {
    let mut resources = Vec::new();
    for entry in cx.all("prune-allowlist") {
        let (version, kind) = entry.rsplit_once('/').context("--prune-allowlist must be GROUP/VERSION/KIND")?;
        resources.push(cx.discovery()?.of_kind(version.trim_start_matches("core/").trim_start_matches('/'), kind)?);
    }
    if resources.is_empty() {
        resources = PRUNED_BY_DEFAULT.split(' ').map(|name| cx.resource(name)).collect::<Result<_>>()?;
        resources.retain(|resource| resource.is_namespaced || !cx.has("namespace"));
    }
    let namespaces: std::collections::BTreeSet<_> = applied.iter().map(|item| item.namespace()).chain([""]).collect();

    let mut found = Vec::new();
    for namespace in namespaces {
        for resource in resources.iter().filter(|resource| resource.is_namespaced != namespace.is_empty()) {
            found.extend(select::resolve(cx, &[Item::reference(resource, namespace, "")]));
        }
    }
    found.retain(|item| !item.annotation(LAST_APPLIED).is_empty());
    Ok(without(found, applied))
}

fn without(mut items: Vec<Item>, applied: &[Item]) -> Vec<Item> {
    let id = |item: &Item| (item.resource.qualified(), item.namespace().to_owned(), item.name().to_owned());
    items.retain(|item| applied.iter().all(|kept| id(kept) != id(item)));
    items
}

fn view_last_applied(cx: &Context) -> Result<()> {
    for item in select::objects(cx, &cx.words)? {
        let applied = last_applied(&item)?;
        output::write(if cx.text("output") == "json" { format!("{applied:#}\n") } else { to_yaml(&applied) });
    }
    Ok(())
}

fn set_last_applied(cx: &Context) -> Result<()> {
    let printer = Printer::new(cx)?;
    for item in select::from_files(cx)? {
        let live = item.fetch(cx)?;
        ensure!(
            cx.on("create-annotation") || !live.annotation(LAST_APPLIED).is_empty(),
            "{} was never applied: use --create-annotation",
            item.name()
        );
        let patch = json!({"metadata": {"annotations": {LAST_APPLIED: item.json() + "\n"}}});
        printer.print(&write::patch(cx, &live, PatchType::Merge, &patch)?, "configured")?;
    }
    Ok(())
}
