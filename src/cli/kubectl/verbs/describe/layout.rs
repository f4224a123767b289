//! Renders the layouts in `layouts.txt`. `# NAME` starts a layout. After its indentation, a line can have prefixes:
//!
//! | prefix | meaning |
//! | --- | --- |
//! | `?PATH ` | only if the value is not empty; `?PATH=TEXT ` only if it is that text |
//! | `!PATH ` | the opposite |
//! | `*PATH ` | once for each element of a list, or for the value if it is present; paths then start there |
//! | `%PATH ` | once for each entry of a map, as `key` and `value` |
//!
//! The rest is `@NAME`, which includes a layout, or text. In text, `~` is a tab, a `$` at the end protects spaces,
//! `{PATH|FILTER=DEFAULT}` is a value, and `{?PATH TEXT}` is conditional text with `%` for the value.

use super::filters;
use crate::prelude::*;

const LAYOUTS: &str = include_str!("layouts.txt");

pub fn exists(name: &str) -> bool {
    lines(name).next().is_some()
}

pub fn render(name: &str, value: &Tree) -> String {
    let mut out = String::new();
    line(&format!("@{name}"), value, "", &mut out);
    out
}

fn lines(name: &str) -> impl Iterator<Item = &'static str> {
    let is_title =
        move |line: &str| line.strip_prefix("# ").is_some_and(|names| names.split(' ').any(|other| other == name));
    LAYOUTS.lines().skip_while(move |line| !is_title(line)).skip(1).take_while(|line| !line.is_empty())
}

fn line(text: &str, value: &Tree, indent: &str, out: &mut String) {
    let (spaces, text) = text.split_at(text.len() - text.trim_start().len());
    let indent = &format!("{indent}{spaces}");
    let (path, rest) = text[1..].split_once(' ').unwrap_or_default();
    match &text[..1] {
        "@" => lines(&text[1..]).for_each(|text| line(text, value, indent, out)),
        mark @ ("?" | "!") if holds(path, value) == (mark == "?") => line(rest, value, indent, out),
        "?" | "!" => (),
        "*" => match value.field(path) {
            Tree::Null => (),
            Tree::Array(items) => items.iter().for_each(|item| line(rest, item, indent, out)),
            item => line(rest, item, indent, out),
        },
        "%" => {
            for (key, value) in value.field(path).entries() {
                line(rest, &json!({"key": key, "value": value}), indent, out);
            }
        }
        _ => {
            *out += indent;
            for (at, part) in text.trim_end_matches('$').replace('~', "\t").split(['{', '}']).enumerate() {
                *out += &if at % 2 == 0 {
                    part.into()
                } else {
                    placeholder(part, value).replace('\n', &format!("\n{indent}"))
                };
            }
            out.push('\n');
        }
    }
}

fn holds(condition: &str, value: &Tree) -> bool {
    match condition.split_once('=') {
        Some((path, text)) => value.show(path) == text,
        None => !matches!(value.show(condition).as_str(), "" | "false" | "[]" | "map[]"),
    }
}

fn placeholder(text: &str, value: &Tree) -> String {
    if let Some((condition, rest)) = text.strip_prefix(['?', '!']).and_then(|text| text.split_once(' ')) {
        return if holds(condition, value) == text.starts_with('?') {
            rest.replace('%', &value.show(condition))
        } else {
            String::new()
        };
    }
    let (text, default) = text.split_once('=').unwrap_or((text, ""));
    let (path, filter) = text.split_once('|').unwrap_or((text, ""));
    or(&filters::apply(filter, if path.is_empty() { value } else { value.field(path) }), default).into()
}
