//! `kubectl create`: from files, or with a generator that builds an object from flags.

/// A command whose function returns the content of a new object of a kind.
macro_rules! generator {
    ($name:literal, $usage:literal, $kind:literal, [$($flags:expr),*], $content:expr) => {
        Command {
            name: concat!("create ", $name),
            usage: $usage,
            about: concat!("Create an object of type ", $kind),
            flags: &[$($flags,)* DRY_RUN, OUTPUT, write::MANAGER, write::VALIDATE, write::SAVE_CONFIG],
            run: |cx| $crate::verbs::create::generate(cx, $kind, $content),
        }
    };
}

pub mod data;
pub mod network;
pub mod rbac;
pub mod workloads;

use crate::prelude::*;
use crate::{editor, key_values, manifests};
use skiff_object::schema::{decode, fill_zeroes};

pub const COMMANDS: &[Command] = &[
    Command {
        name: "create",
        usage: "",
        about: "Create objects from files",
        flags: &[
            FILES,
            SELECTOR,
            DRY_RUN,
            OUTPUT,
            write::MANAGER,
            write::VALIDATE,
            write::SAVE_CONFIG,
            write::RECORD,
            "--edit  Edit the objects first",
            editor::LINE_ENDINGS,
            "--raw=PATH  Send the file with POST to a URL path",
        ],
        run,
    },
    generator!("namespace|ns", "NAME", "v1/Namespace", [], |_| Ok(json!({}))),
];

pub const OVERRIDES: &str = "
    --overrides=JSON  Patch for the generated object
    --override-type=merge|strategic|json  Type of that patch [default: merge]";

/// Of the kinds that have generators. They work without a server, and so without discovery.
const CLUSTER_SCOPED: [&str; 4] = ["Namespace", "ClusterRole", "ClusterRoleBinding", "PriorityClass"];

fn run(cx: &Context) -> Result<()> {
    if cx.has("raw") {
        ensure!(!cx.on("edit"), "--raw and --edit are mutually exclusive");
        return raw(cx, "POST");
    }
    let (printer, items) = (Printer::new(cx)?, select::from_files(cx)?);
    ensure!(!items.is_empty() || cx.has_failed(), "no objects passed to create");
    if cx.on("edit") {
        let objects: Vec<_> = items.into_iter().map(|item| item.object).collect();
        return editor::edit(cx, &objects, &|edited| {
            printer.print(&write::create(cx, &Item::of(cx, edited, "")?)?, "created")
        });
    }
    for item in items {
        cx.report(write::create(cx, &item).and_then(|object| printer.print(&object, "created")));
    }
    Ok(())
}

/// Sends `--filename` to the path in `--raw`.
pub fn raw(cx: &Context, method: &'static str) -> Result<()> {
    cx.exclusive(&["raw", "dry-run", "output", "selector", "field-selector", "kustomize", "interactive"])?;
    ensure!(cx.words.is_empty() && cx.all("filename").len() < 2, "--raw takes one file and no arguments");
    let body = cx.value("filename").map(manifests::read).transpose()?.unwrap_or_default();
    cx.api()?.print(&Request::new(method, cx.text("raw")).body(body))
}

fn generate(cx: &Context, kind: &str, content: fn(&Context) -> Result<Tree>) -> Result<()> {
    let (printer, name) = (Printer::new(cx)?, cx.name()?);
    let mut object = content(cx)?;
    object.set("metadata.name", name);
    let mut object = typed(cx, kind, object)?;
    if cx.on("append-hash") {
        let hash = key_values::hash(&object, name);
        object.set("metadata.name", format!("{name}-{hash}"));
    }
    let created = send(cx, object).map_err(|error| match cx.command.path()[1] {
        noun if noun != "namespace" && status_code(&error) != 0 => anyhow!("failed to create {noun}: {error}"),
        _ => error,
    })?;
    printer.print_ordered(&created, "created", created.schema())
}

/// Makes `object` a `GROUP/VERSION/KIND` as Go would write it: without empty optional fields, with all others.
pub fn typed(cx: &Context, kind: &str, mut object: Tree) -> Result<Tree> {
    let (version, kind) = kind.rsplit_once('/').unwrap_or_default();
    object["apiVersion"] = version.into();
    object["kind"] = kind.into();
    if cx.has("namespace") && !CLUSTER_SCOPED.contains(&kind) {
        object.set("metadata.namespace", cx.text("namespace"));
    }
    normalize(&object)
}

fn normalize(object: &Tree) -> Result<Tree> {
    let schema = object.schema().context("unknown apiVersion or kind")?;
    let mut decoded = decode(object.json().as_bytes(), schema)?;
    ensure!(decoded.strict_errors.is_empty(), "{}", decoded.strict_errors.join(", "));
    fill_zeroes(&mut decoded.tree, schema);
    Ok(decoded.tree)
}

pub fn with_overrides(cx: &Context, object: Tree) -> Result<Tree> {
    if !cx.has("overrides") {
        return Ok(object);
    }
    let patch = manifests::parse_one(cx.text("overrides")).context("invalid --overrides")?;
    normalize(&write::PatchType::named(or(cx.text("override-type"), "merge")).apply_locally(&object, &patch)?)
}

/// Creates a generated object. A client-side dry run needs no server.
pub fn send(cx: &Context, object: Tree) -> Result<Tree> {
    let item = if cx.is_client_only() {
        Item { resource: Default::default(), object, source: String::new() }
    } else {
        Item::of(cx, object, "")?
    };
    write::create(cx, &item)
}

pub fn pair(text: &str) -> Result<(&str, &str)> {
    text.split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .ok_or_else(|| anyhow!("invalid argument {text:?}: expected KEY=VALUE"))
}

pub fn pairs(entries: &[&str]) -> Result<Tree> {
    let mut map = json!({});
    for entry in entries {
        let (key, value) = pair(entry)?;
        map[key] = value.into();
    }
    Ok(map)
}

pub fn int_or_string(text: &str) -> Tree {
    text.parse::<i64>().map_or_else(|_| text.into(), Tree::from)
}
