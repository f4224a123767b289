//! The functions of Go templates.

use crate::api::escape;
use crate::fields::{from_base64, go_value};
use crate::prelude::*;
use skiff_object::Quoted;
use skiff_object::jsonpath::syntax::compare;
use skiff_object::schema::is_empty;

pub const NAMES: [&str; 18] = [
    "and",
    "or",
    "not",
    "eq",
    "ne",
    "lt",
    "le",
    "gt",
    "ge",
    "len",
    "index",
    "slice",
    "exists",
    "print",
    "println",
    "printf",
    "base64decode",
    "urlquery",
];

/// Calls a function other than `and` and `or`, which evaluate their arguments lazily.
pub fn call(name: &str, args: &[Tree]) -> Result<Tree> {
    Ok(match (name, args) {
        ("not", [value]) => is_empty(value).into(),
        ("eq", [first, others @ ..]) if others.len() > 1 => others.contains(first).into(),
        ("eq" | "ne" | "lt" | "le" | "gt" | "ge", [a, b]) => compare(name, a, b)?.into(),
        ("len", [Tree::String(text)]) => text.len().into(),
        ("len", [Tree::Array(items)]) => items.len().into(),
        ("len", [Tree::Object(map)]) => map.len().into(),
        ("index", [value, keys @ ..]) => index(value, keys)?.clone(),
        ("exists", [value, keys @ ..]) => index(value, keys).is_ok_and(|found| !found.is_null()).into(),
        ("slice", [value, bounds @ ..]) => {
            let bound = |at: usize, default| {
                bounds.get(at).map_or(default, |bound| bound.as_u64().map_or(usize::MAX, |bound| bound as usize))
            };
            let part = match value {
                Tree::String(text) => text.get(bound(0, 0)..bound(1, text.len())).map(Tree::from),
                Tree::Array(items) => items.get(bound(0, 0)..bound(1, items.len())).map(Tree::from),
                _ => None,
            };
            part.context("slice index out of range")?
        }
        ("print", _) => {
            let space = |at: usize| if at > 0 && !args[at - 1].is_string() && !args[at].is_string() { " " } else { "" };
            (0..args.len()).map(|at| space(at).to_owned() + &go_value(&args[at])).collect::<String>().into()
        }
        ("println", _) => (args.iter().map(go_value).collect::<Vec<_>>().join(" ") + "\n").into(),
        ("printf", [Tree::String(format), args @ ..]) => printf(format, args)?.into(),
        ("base64decode", [Tree::String(text)]) => {
            String::from_utf8(from_base64(text)?).context("the data is binary: decode it with base64 -d")?.into()
        }
        ("urlquery", [value]) => escape(&go_value(value)).replace("%20", "+").into(),
        _ => bail!("wrong number or types of arguments for {name}"),
    })
}

fn index<'a>(value: &'a Tree, keys: &[Tree]) -> Result<&'a Tree> {
    keys.iter().try_fold(value, |value, key| match (value, key, key.as_u64()) {
        (Tree::Object(_), Tree::String(key), _) => Ok(&value[key]),
        (Tree::Array(items), _, Some(at)) => items.get(at as usize).context("index out of range"),
        _ => bail!("cannot index the value with {key}"),
    })
}

fn printf(mut format: &str, args: &[Tree]) -> Result<String> {
    let (mut out, mut args) = (String::new(), args.iter());
    while let Some((text, after)) = format.split_once('%') {
        let end = after.find(|c: char| c.is_ascii_alphabetic() || c == '%').context("printf: missing verb")?;
        let (options, verb) = (&after[..end], &after[end..=end]);
        format = &after[end + 1..];
        let (width, precision) = options.split_once('.').unwrap_or((options, ""));
        let precision = precision.parse::<u16>().ok().map(usize::from);
        let mut next = || args.next().context("printf: missing argument");
        let value = match verb {
            "%" => "%".into(),
            "s" | "v" | "d" | "t" => go_value(next()?).chars().take(precision.unwrap_or(usize::MAX)).collect(),
            "q" => Quoted(&go_value(next()?)).to_string(),
            "f" => format!("{:.*}", precision.unwrap_or(6), next()?.as_f64().context("printf: %f needs a number")?),
            _ => bail!("printf: %{verb} is not supported"),
        };
        let len = usize::from(width.trim_start_matches('-').parse::<u16>().unwrap_or(0));
        out += &match width.chars().next() {
            Some('-') => format!("{text}{value:len$}"),
            Some('0') => format!("{text}{value:0>len$}"),
            _ => format!("{text}{value:>len$}"),
        };
    }
    Ok(out + format)
}
