//! `kubectl explain`, from the server's OpenAPI v3 documents.

use crate::output;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[Command {
    name: "explain",
    usage: "TYPE[.FIELD...]",
    about: "Show the documentation of a type or field",
    flags: &["--api-version=GROUP/VERSION  Version of the type", "-R, --recursive  List all nested fields"],
    run,
}];

const LINE_WIDTH: usize = 80;

/// The named schemas of a document.
struct Schemas<'a>(&'a Tree);

fn run(cx: &Context) -> Result<()> {
    let parts: Vec<_> = cx.name()?.trim_end_matches('.').split('.').collect();
    let discovery = cx.discovery()?;
    let with_group = (2..=parts.len())
        .find(|len| discovery.named(&parts[..*len].join(".")).is_ok_and(|it| it.group == parts[1..*len].join(".")));
    let (name, fields) = parts.split_at(with_group.unwrap_or(1));
    let mut resource = discovery.named(&name.join("."))?;
    if let Some(version) = cx.value("api-version") {
        resource = discovery.of_kind(version, &resource.kind)?;
    }
    let document = cx.send(Request::get(&format!(
        "/openapi/v3/{}/{}",
        if resource.group.is_empty() { "api" } else { "apis" },
        resource.api_version()
    )))?;
    let schemas = Schemas(document.field("components.schemas"));
    let kind = json!({"group": resource.group, "version": resource.version, "kind": resource.kind});
    let root = schemas
        .0
        .entries()
        .into_iter()
        .find(|(_, schema)| schema.items("x-kubernetes-group-version-kind").contains(&kind));
    let mut schema = root.ok_or_else(|| anyhow!("the server has no schema for {}", resource.qualified()))?.1;
    if !resource.group.is_empty() {
        outln!("GROUP:      {}", resource.group);
    }
    outln!("KIND:       {}\nVERSION:    {}\n", resource.kind, resource.version);
    for field in fields {
        schema = schemas.innermost(schema)["properties"]
            .get(field)
            .ok_or_else(|| anyhow!("field {field:?} does not exist"))?;
    }
    let mut text = String::new();
    if let Some(field) = fields.last() {
        let values: String =
            schema.strings("enum").iter().map(|value| format!("\n    {}", or(value, "\"\""))).collect();
        text += &format!(
            "FIELD: {field} <{}>\n{}{values}\n\n",
            type_name(&schemas, schema),
            if values.is_empty() { "" } else { "ENUM:" }
        );
    }
    let description: String = schemas
        .chain(schema)
        .filter(|schema| schema.has("description"))
        .map(|schema| schema.show("description") + "\n")
        .collect();
    text += &format!("DESCRIPTION:\n{}", wrap(or(&description, "<empty>")));
    if schemas.innermost(schema).has("properties") {
        text += "FIELDS:\n";
        schemas.list_fields(schema, cx.on("recursive"), &[], &mut text);
    }
    outln!("{}", output::escape(&text));
    Ok(())
}

impl<'a> Schemas<'a> {
    /// A schema, then those that it refers to or is a collection of.
    fn chain(&self, schema: &'a Tree) -> impl Iterator<Item = &'a Tree> {
        const LEN_MAX: usize = 32;
        let next = |schema: &&'a Tree| {
            self.0
                .get(schema.text("$ref").rsplit('/').next()?)
                .or(schema["allOf"].get(0))
                .or(schema.get("items"))
                .or(schema.get("additionalProperties"))
        };
        std::iter::successors(Some(schema), next).take(LEN_MAX)
    }

    fn innermost(&self, schema: &'a Tree) -> &'a Tree {
        self.chain(schema).find(|schema| schema.has("properties")).unwrap_or(schema)
    }

    fn list_fields(&self, schema: &'a Tree, recursive: bool, parents: &[&Tree], text: &mut String) {
        let schema = self.innermost(schema);
        if parents.iter().any(|parent| std::ptr::eq(*parent, schema)) {
            return;
        }
        let indent = "  ".repeat(parents.len() + 1);
        for (name, field) in schema["properties"].entries() {
            let required = if schema.items("required").contains(&name.into()) { " -required-" } else { "" };
            *text += &format!("{indent}{name}\t<{}>{required}\n", type_name(self, field));
            let values = field.strings("enum");
            if !values.is_empty() {
                let shown: Vec<_> = values.iter().take(4).map(|value| or(value, "\"\"")).collect();
                *text +=
                    &format!("{indent}enum: {}{}\n", shown.join(", "), if values.len() > 4 { ", ...." } else { "" });
            }
            if recursive {
                self.list_fields(field, true, &[parents, &[schema]].concat(), text);
            } else {
                *text += &(wrap(or(field.text("description"), "<no description>")) + "\n");
            }
        }
    }
}

fn type_name(schemas: &Schemas<'_>, schema: &Tree) -> String {
    match (schema.get("items"), schema.get("additionalProperties"), schema.items("allOf")) {
        (Some(items), ..) => format!("[]{}", type_name(schemas, items)),
        (_, Some(values), _) => format!("map[string]{}", type_name(schemas, values)),
        (.., [only]) if !schema.has("properties") => type_name(schemas, only),
        _ if schema.has("$ref") => {
            let name = schema.text("$ref").rsplit('/').next().unwrap_or_default();
            match schemas.0[name].text("type") {
                "" | "object" => name.rsplit('.').next().unwrap_or(name).into(),
                scalar => scalar.into(),
            }
        }
        _ => or(schema.text("type"), "object").replace("object", "Object"),
    }
}

/// Indents by four spaces, and breaks lines between words.
fn wrap(text: &str) -> String {
    let mut out = String::new();
    for paragraph in text.split('\n') {
        let mut line = "    ".to_owned();
        for word in paragraph.split_inclusive(' ') {
            if line.chars().count() + word.trim_end().chars().count() > LINE_WIDTH && !line.trim().is_empty() {
                out += &format!("{}\n", line.trim_end());
                line.truncate(4);
            }
            line += word;
        }
        out += &(line + "\n");
    }
    out
}
