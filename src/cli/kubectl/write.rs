//! Write requests, with the flags that all verbs share: dry run, field manager and validation.

use super::prelude::*;
use super::three_way;
use skiff_object::patch::{json as json_patch, merge, strategic};

pub const MANAGER: &str = "--field-manager=NAME  Owner of the changed fields";
pub const VALIDATE: &str = "--validate[=strict]  Unknown fields: strict, warn or ignore [default: strict]";
pub const SAVE_CONFIG: &str = "--save-config  Record the configuration in an annotation, for a later apply";
pub const RECORD: &str = "--record  Store this command line as the change cause";
pub const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

#[derive(Clone, Copy, PartialEq)]
pub enum PatchType {
    Json,
    Merge,
    Strategic,
    Apply,
}

impl PatchType {
    pub fn named(name: &str) -> Self {
        match name {
            "json" => Self::Json,
            "merge" => Self::Merge,
            _ => Self::Strategic,
        }
    }

    /// The type of the patches that [`three_way`] computes for an object.
    pub fn of(object: &Tree) -> Self {
        if object.schema().is_some() { Self::Strategic } else { Self::Merge }
    }

    pub fn request(self, path: &str, patch: &Tree) -> Request {
        let media_type = match self {
            Self::Json => "application/json-patch+json",
            Self::Merge => "application/merge-patch+json",
            Self::Strategic => "application/strategic-merge-patch+json",
            Self::Apply => "application/apply-patch+yaml",
        };
        Request::new("PATCH", path).json(patch).header("content-type", media_type)
    }

    pub(crate) fn apply_locally(self, object: &Tree, patch: &Tree) -> Result<Tree> {
        let patch = patch.json().into_bytes();
        let patched = match (self, object.schema()) {
            (Self::Json, _) => json_patch::apply(object.clone(), &patch),
            (Self::Merge, _) => merge::apply(object.clone(), &patch),
            (Self::Strategic, Some(schema)) => strategic::apply(object.clone(), &patch, schema),
            _ => bail!("strategic merge patch is not supported for {} locally, try --type merge", object.kind()),
        };
        patched.map(|patched| patched.tree).map_err(|status| match self {
            Self::Json => {
                anyhow!("the JSON patch does not apply: an operation is invalid, a path is missing or a test failed")
            }
            _ => anyhow!("{}", status.message),
        })
    }
}

pub fn send(cx: &Context, request: Request) -> Result<Tree> {
    let manager = match cx.command.path()[0] {
        _ if cx.on("server-side") => "kubectl".into(),
        "apply" | "diff" => "kubectl-client-side-apply".into(),
        verb => format!("kubectl-{verb}"),
    };
    let validation = match cx.text("validate") {
        "" if !cx.command.flags.contains(&VALIDATE) => "",
        "" | "true" | "strict" => "Strict",
        "warn" => "Warn",
        "false" | "ignore" => "Ignore",
        other => {
            bail!("invalid - validate option {other:?}; must be one of: strict (or true), warn, ignore (or false)")
        }
    };
    let request =
        request.query("fieldManager", or(cx.text("field-manager"), &manager)).query("fieldValidation", validation);
    cx.send(request.query("dryRun", if cx.dry_run == DryRun::None { "" } else { "All" }))
}

pub fn create(cx: &Context, item: &Item) -> Result<Tree> {
    let object = recorded(cx, item.object.clone());
    let mut object = if cx.on("save-config") { with_last_applied(&object) } else { object };
    if cx.is_client_only() {
        return Ok(object);
    }
    // Exported objects have a version, which the server rejects on creation.
    object.unset("metadata.resourceVersion");
    send(cx, Request::post(&item.collection(), &object)).map_err(|error| in_source(error, "creating", item))
}

pub fn patch(cx: &Context, item: &Item, kind: PatchType, patch: &Tree) -> Result<Tree> {
    if cx.is_client_only() {
        return kind.apply_locally(item, patch);
    }
    send(cx, kind.request(&item.path(cx.text("subresource")), patch))
}

/// Sends the difference between `item` and `changed`.
pub fn update(cx: &Context, item: &Item, changed: Tree) -> Result<Tree> {
    let changed = recorded(cx, changed);
    if cx.is_client_only() || changed == item.object && !cx.has("resource-version") {
        return Ok(changed);
    }
    let mut difference = three_way::patch(item, &changed, item)?;
    if cx.has("resource-version") {
        difference.set("metadata.resourceVersion", cx.text("resource-version"));
    }
    patch(cx, item, PatchType::of(item), &difference)
}

/// Changes and prints each object. `change` returns the operation to print; an empty one skips the object.
pub fn update_each(cx: &Context, items: &[Item], change: &dyn Fn(&mut Tree) -> Result<&'static str>) -> Result<()> {
    let printer = Printer::new(cx)?;
    for item in items {
        let mut changed = item.object.clone();
        cx.report(change(&mut changed).and_then(|operation| match operation {
            "" => Ok(()),
            _ => printer.print(&update(cx, item, changed)?, operation),
        }));
    }
    Ok(())
}

/// The object with itself in the annotation that client-side apply reads.
pub fn with_last_applied(object: &Tree) -> Tree {
    let mut object = object.clone();
    object.set_default("metadata.annotations", json!({}));
    object.remove("metadata.annotations", LAST_APPLIED);
    object["metadata"]["annotations"][LAST_APPLIED] = (object.json() + "\n").into();
    object
}

/// Adds the name of the object's file to an error.
pub fn in_source(error: anyhow::Error, action: &str, item: &Item) -> anyhow::Error {
    if item.source.is_empty() { error } else { error.context(format!("error when {action} {:?}", item.source)) }
}

/// With `--record`, adds the command line as an annotation.
pub fn recorded(cx: &Context, mut object: Tree) -> Tree {
    if cx.on("record") {
        let line = format!("kubectl {} {}", cx.command.path().join(" "), cx.to_words().join(" "));
        object["metadata"]["annotations"][CHANGE_CAUSE] = line.into();
    }
    object
}

/// With `--record`, annotates an object after a request that could not include the annotation.
pub fn record_afterwards(cx: &Context, item: &Item) -> Result<Tree> {
    if cx.on("record") { patch(cx, item, PatchType::Merge, &recorded(cx, json!({}))) } else { Ok(item.object.clone()) }
}
