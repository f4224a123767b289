//! The tables of `get`: the server's columns, or custom columns.

use super::{columns, type_name};
use crate::fields::{self, go_value};
use crate::prelude::*;
use crate::{manifests, output};
use skiff_object::Quantity;
use skiff_object::jsonpath::Path;

pub struct TablePrinter<'a> {
    cx: &'a Context,
    custom: Vec<(String, Path)>,
    shows_kind: bool,
    /// Column definitions. A watch sends them only once.
    definitions: Vec<Tree>,
    /// The type of the last row; empty before the first.
    last_type: String,
    pending: String,
    widths: Vec<usize>,
}

impl<'a> TablePrinter<'a> {
    /// `None` if the output format is not a table.
    pub fn new(cx: &'a Context, shows_kind: bool) -> Result<Option<Self>> {
        let mut custom = Vec::new();
        match cx.text("output").split_once('=').unwrap_or((cx.text("output"), "")) {
            ("" | "wide", "") if !cx.has("template") => (),
            ("custom-columns", spec) => {
                for column in spec.split(',') {
                    let parts = column.split_once(':');
                    let (header, path) = parts.ok_or_else(|| {
                        anyhow!("unexpected custom-columns spec: {column}, expected <header>:<json-path-expr>")
                    })?;
                    custom.push((header.to_owned(), Path::relaxed(path)?));
                }
            }
            ("custom-columns-file", file) => {
                let text = manifests::read_text(file)?;
                let lines: Vec<Vec<_>> = text.trim().lines().map(|line| line.split_whitespace().collect()).collect();
                ensure!(
                    lines.len() == 2 && lines[0].len() == lines[1].len(),
                    "{file} must have a line of headers and a line of as many paths"
                );
                for (header, path) in lines[0].iter().zip(&lines[1]) {
                    custom.push((header.to_string(), Path::relaxed(path)?));
                }
            }
            _ => return Ok(None),
        }
        let (definitions, last_type, pending, widths) = Default::default();
        Ok(Some(Self { cx, custom, shows_kind, definitions, last_type, pending, widths }))
    }

    /// Makes a request return what this printer needs.
    pub fn negotiate(&self, request: Request) -> Request {
        if !self.custom.is_empty() || self.cx.off("server-print") {
            return request;
        }
        let request = request.header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io,application/json");
        request.query("includeObject", if self.cx.has("sort-by") { "Object" } else { "" })
    }

    /// The rows for a table, a list or an object.
    pub fn rows(&mut self, mut response: Tree) -> Vec<Tree> {
        if response.kind() == "Table" && response.group() == "meta.k8s.io" {
            if !response.items("columnDefinitions").is_empty() {
                self.definitions = response.items("columnDefinitions").to_vec();
            }
            return response.items_mut("rows").iter_mut().map(Tree::take).collect();
        }
        self.definitions = vec![json!({"name": "Name", "format": "name"}), json!({"name": "Age"})];
        let objects = if response.name().is_empty() { select::list_items(&mut response) } else { vec![response] };
        objects
            .iter()
            .map(|object| json!({"cells": [object.name(), object.age("metadata.creationTimestamp")], "object": object}))
            .collect()
    }

    /// Adds rows of the type of `reference`. `event` is the type of their watch event.
    pub fn add(&mut self, reference: &Item, rows: &[Tree], event: &str) -> Result<()> {
        let kind = if self.custom.is_empty() { type_name(reference) } else { "custom".into() };
        for row in rows {
            let cells = if self.custom.is_empty() {
                self.server_cells(reference, row, event)
            } else {
                self.custom_cells(&row["object"])?
            };
            let (headers, values): (Vec<_>, Vec<_>) = cells.into_iter().unzip();
            if self.last_type != kind {
                self.flush();
                self.widths.clear();
                if !self.cx.on("no-headers") {
                    self.pending = format!("{}{}\n", if self.is_empty() { "" } else { "\n" }, headers.join("\t"));
                }
                self.last_type = kind.clone();
            }
            self.pending += &(values.join("\t") + "\n");
        }
        Ok(())
    }

    pub fn flush(&mut self) {
        output::write(columns::table(&std::mem::take(&mut self.pending), &mut self.widths));
    }

    /// Custom columns have headers even without rows. Returns whether the columns are custom.
    pub fn print_custom_headers(&self) -> bool {
        let headers: Vec<_> = self.custom.iter().map(|(header, _)| header.as_str()).collect();
        if !headers.is_empty() && !self.cx.on("no-headers") && !self.cx.on("ignore-not-found") && !self.cx.has_failed()
        {
            columns::print(&(headers.join("\t") + "\n"));
        }
        !headers.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.last_type.is_empty()
    }

    fn custom_cells(&self, object: &Tree) -> Result<Vec<(String, String)>> {
        let cell = |(header, path): &(String, Path)| {
            let values: Vec<_> = path.find(object, false)?.into_iter().map(go_value).collect();
            Ok((header.clone(), if values.is_empty() { "<none>".into() } else { values.join(",") }))
        };
        self.custom.iter().map(cell).collect()
    }

    fn server_cells(&self, reference: &Item, row: &Tree, event: &str) -> Vec<(String, String)> {
        let (cx, object, mut cells) = (self.cx, &row["object"], Vec::new());
        if cx.on("output-watch-events") {
            cells.push(("EVENT".into(), format!("{event:8}")));
        }
        if cx.on("all-namespaces") && reference.resource.is_namespaced {
            cells.push(("NAMESPACE".into(), object.namespace().into()));
        }
        for (column, cell) in self.definitions.iter().zip(row.items("cells")) {
            if column.number("priority") > 0 && cx.text("output") != "wide" {
                continue;
            }
            let mut text = if cell.is_null() { String::new() } else { go_value(cell) };
            if let Some(end) = text.find(['\n', '\r', '\x0c']) {
                text.replace_range(end.., "...");
            }
            if self.shows_kind && column["format"] == "name" {
                text = format!("{}/{text}", type_name(reference));
            }
            cells.push((column.text("name").to_uppercase(), text));
        }
        for label in cx.list("label-columns") {
            let value = object["metadata"]["labels"][label].as_str().unwrap_or_default();
            cells.push((label.rsplit('/').next().unwrap_or(label).to_uppercase(), value.into()));
        }
        if cx.on("show-labels") {
            cells.push(("LABELS".into(), or(&object.strings("metadata.labels").join(","), "<none>").into()));
        }
        cells
    }
}

/// Applies `--sort-by` to objects or rows.
pub fn sort(cx: &Context, items: &mut [Tree], object_of: fn(&Tree) -> &Tree) -> Result<()> {
    if !cx.has("sort-by") || items.is_empty() {
        return Ok(());
    }
    let path = Path::relaxed(cx.text("sort-by"))?;
    let key = |item: &Tree| path.find(object_of(item), false).ok()?.first().map(|value| go_value(value));
    ensure!(
        items.iter().any(|item| key(item).is_some()),
        "couldn't find any field with path {:?} in the list of objects",
        cx.text("sort-by")
    );
    let are_quantities = items.iter().filter_map(key).all(|text| Quantity::parse(&text).is_ok());
    fields::sort(items, &|a, b| match (key(a), key(b)) {
        (Some(a), Some(b)) if are_quantities => Quantity::parse(&a).ok().cmp(&Quantity::parse(&b).ok()),
        (a, b) => a.cmp(&b),
    });
    Ok(())
}
