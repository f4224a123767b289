//! The formats of `--output`.

pub mod columns;
mod functions;
pub mod table;
mod template;

use std::cell::Cell;

use super::discovery::qualify;
use super::prelude::*;
use super::{manifests, output};
use skiff_object::codec::indent::indent;
use skiff_object::codec::json::to_json;
use skiff_object::codec::yaml::to_yaml;
use skiff_object::jsonpath;
use skiff_object::schema::Schema;

pub const OUTPUT: &str = "
    -o, --output=FORMAT  json, yaml, name, jsonpath[-as-json,-file]=..., go-template[-file]=...
    --template=TEXT  Template for -o go-template or -o jsonpath
    --allow-missing-template-keys  Ignore fields that an object lacks [default: true]
    --show-managed-fields  Keep managedFields in JSON and YAML";
pub const NO_HEADERS: &str = "--no-headers  Omit the column headers";

enum Format {
    /// The name and what was done, such as `pod/web created`.
    Operation,
    Name,
    Json,
    Yaml,
    JsonPath {
        template: jsonpath::Template,
        as_json: bool,
    },
    GoTemplate(template::Template),
}

pub struct Printer<'a> {
    cx: &'a Context,
    format: Format,
    has_printed: Cell<bool>,
}

impl<'a> Printer<'a> {
    pub fn new(cx: &'a Context) -> Result<Self> {
        Self::with_default(cx, "")
    }

    pub fn with_default(cx: &'a Context, default: &str) -> Result<Self> {
        let output = or(cx.text("output"), if cx.has("template") { "go-template" } else { default });
        let (name, argument) = output.split_once('=').unwrap_or((output, cx.text("template")));
        let source = || {
            ensure!(!argument.is_empty(), "template format specified but no template given");
            if name.ends_with("file") { manifests::read_text(argument) } else { Ok(argument.to_owned()) }
        };
        let format = match name.to_lowercase().as_str() {
            "" => Format::Operation,
            "name" => Format::Name,
            "json" => Format::Json,
            "yaml" => Format::Yaml,
            "jsonpath" | "jsonpath-file" | "jsonpath-as-json" => {
                let template = jsonpath::Template::parse(&source()?)
                    .map_err(|error| anyhow!("error parsing jsonpath {argument}, {error}"))?;
                Format::JsonPath { template, as_json: name.ends_with("json") }
            }
            "go-template" | "go-template-file" | "template" | "templatefile" => Format::GoTemplate(
                template::Template::parse(&source()?)
                    .map_err(|error| anyhow!("error parsing template {argument}, {error}"))?,
            ),
            _ => {
                bail!("unable to match a printer suitable for the output format {output:?}: see --help for the formats")
            }
        };
        Ok(Self { cx, format, has_printed: Cell::new(false) })
    }

    /// Whether the format shows the content of objects, and not only their names.
    pub fn shows_content(&self) -> bool {
        !matches!(self.format, Format::Operation | Format::Name)
    }

    pub fn print(&self, object: &Tree, operation: &str) -> Result<()> {
        self.print_ordered(object, operation, None)
    }

    /// With a schema, JSON fields are in the order of the Go type instead of sorted.
    pub fn print_ordered(&self, object: &Tree, operation: &str, schema: Option<Schema<'_>>) -> Result<()> {
        let is_strict = self.cx.off("allow-missing-template-keys");
        output::write(match &self.format {
            Format::Operation => {
                format!("{} {operation}{}\n", typed_name(object), self.cx.dry_run_suffix()).into_bytes()
            }
            Format::Name => (typed_name(object) + "\n").into(),
            Format::Json => pretty_json(&visible(self.cx, object), schema).into(),
            Format::Yaml => {
                let separator = if self.has_printed.replace(true) { "---\n" } else { "" };
                format!("{separator}{}", to_yaml(&visible(self.cx, object))).into()
            }
            Format::JsonPath { template, as_json } => {
                let show = if *as_json { |found: &[&Tree]| pretty_json(&json!(found), None) } else { joined };
                template.render(object, is_strict, show).context("error executing jsonpath")?.into()
            }
            Format::GoTemplate(template) => template
                .render(object, is_strict)
                .inspect_err(|error| outln!("Error executing template: {error}"))
                .context("error executing template")?
                .into(),
        });
        Ok(())
    }

    pub fn print_list(&self, objects: Vec<Tree>, metadata: Tree) -> Result<()> {
        if !self.shows_content() {
            return objects.iter().try_for_each(|object| self.print(object, ""));
        }
        let mut list = json!({"apiVersion": "v1", "kind": "List", "metadata": metadata});
        list["items"] = objects.into();
        self.print(&list, "")
    }
}

/// Such as `deployment.apps`.
pub fn type_name(object: &Tree) -> String {
    qualify(&object.kind().to_lowercase(), object.group())
}

/// Such as `deployment.apps/web`.
pub fn typed_name(object: &Tree) -> String {
    format!("{}/{}", type_name(object), output::escape(or(object.name(), "<unknown>")))
}

/// The object or list without managed fields, unless they are requested.
pub fn visible(cx: &Context, object: &Tree) -> Tree {
    let mut object = object.clone();
    if !cx.on("show-managed-fields") {
        object.unset("metadata.managedFields");
        for item in object.items_mut("items") {
            item.unset("metadata.managedFields");
        }
    }
    object
}

/// JSON indented by four spaces.
pub fn pretty_json(value: &Tree, schema: Option<Schema<'_>>) -> String {
    let narrow = indent(&to_json(value, schema));
    let widen = |line: &str| format!("{}{line}\n", &line[..line.len() - line.trim_start().len()]);
    String::from_utf8_lossy(&narrow).lines().map(widen).collect()
}

fn joined(values: &[&Tree]) -> String {
    values.iter().map(|value| value.as_str().map_or_else(|| value.json(), String::from)).collect::<Vec<_>>().join(" ")
}
