//! Lexing and comparisons, which JSONPath shares with Go templates.

use super::Result;
use crate::Tree;

/// Limit for the nesting of blocks and expressions.
pub const NESTING_MAX: usize = 100;

pub fn compare(operator: &str, a: &Tree, b: &Tree) -> Result<bool> {
    let order = match (a, b) {
        (Tree::Number(a), Tree::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
        (Tree::String(a), Tree::String(b)) => Some(a.cmp(b)),
        (Tree::Bool(a), Tree::Bool(b)) => Some(a.cmp(b)),
        (Tree::Null, _) | (_, Tree::Null) if matches!(operator, "eq" | "ne") => Some(a.is_null().cmp(&b.is_null())),
        _ => None,
    };
    let order = order.ok_or_else(|| error!("incompatible types for comparison"))?;
    Ok(match operator {
        "eq" => order.is_eq(),
        "ne" => order.is_ne(),
        "lt" => order.is_lt(),
        "le" => order.is_le(),
        "gt" => order.is_gt(),
        _ => order.is_ge(),
    })
}

/// Finds `needle` outside of quotes, parentheses and brackets.
pub fn find_outside(text: &str, needle: &str) -> Option<usize> {
    find_where(text, &|rest| rest.starts_with(needle))
}

pub fn find_where(text: &str, is_match: &dyn Fn(&str) -> bool) -> Option<usize> {
    let (mut quote, mut depth, mut chars) = (None, 0, text.char_indices());
    while let Some((at, c)) = chars.next() {
        match (quote, c) {
            (Some('"' | '\''), '\\') => _ = chars.next(),
            (Some(open), _) if c == open => quote = None,
            (Some(_), _) => (),
            _ if depth == 0 && is_match(&text[at..]) => return Some(at),
            (_, '"' | '\'' | '`') => quote = Some(c),
            (_, '(' | '[') => depth += 1,
            (_, ')' | ']') => depth -= 1,
            _ => (),
        }
    }
    None
}

/// The value of a string literal. `text` starts with a quote.
pub fn unquote(text: &str) -> Result<String> {
    let (quote, rest) = text.split_at(1);
    let inner = rest.strip_suffix(quote).ok_or_else(|| error!("unterminated quoted string"))?;
    let escaped = match quote {
        "`" => return Ok(inner.into()),
        "'" => inner.replace("\\'", "'").replace('"', "\\\""),
        _ => inner.into(),
    };
    serde_json::from_str(&format!("\"{}\"", escaped.replace('\t', "\\t"))).map_err(|_| error!("invalid string {text}"))
}
