//! The bytes that an operation allocates or compares, known before it runs.
//!
//! Upstream's costs follow the length of the operands. Some operations multiply two lengths, and values share their
//! parts, so that `[a, a]` doubles a value at no cost. Their work is added to the cost at a rate that is too low to
//! affect an ordinary rule.

use super::ast::Op;
use super::value::{Key, Value};

/// At this rate, one expression can use 64 MB.
pub const BYTES_PER_COST: u64 = 64;
/// The size of a value without its contents.
const VALUE_BYTES: u64 = 32;
/// Divides the work of comparisons, most of which end early.
const EARLY_END: u64 = 4;
/// Twice the depth of an object. Deeper values count as infinitely large, because all traversals recurse.
const DEPTH_MAX: usize = 256;

/// The size of a value with each shared part counted each time it occurs.
pub fn size(value: &Value) -> u64 {
    size_at(value, 0)
}

fn size_at(value: &Value, depth: usize) -> u64 {
    if depth > DEPTH_MAX {
        return u64::MAX;
    }

    let below = |value| size_at(value, depth + 1);
    let key_bytes = |key: &Key| if let Key::String(text) = key { text.len() as u64 } else { 0 };
    let contents = match value {
        Value::String(text) | Value::Url(text) | Value::Quantity(text) => text.len() as u64,
        Value::Bytes(bytes) => bytes.len() as u64,
        Value::List(items) => items.iter().map(below).fold(0, u64::saturating_add),
        Value::Map(map) | Value::Object(_, map) => {
            map.iter().flat_map(|(key, value)| [key_bytes(key), below(value)]).fold(0, u64::saturating_add)
        }
        Value::Optional(Some(inner)) => below(inner),
        _ => 0,
    };
    contents.saturating_add(VALUE_BYTES)
}

pub fn of_operator(op: Op, a: &Value, b: &Value) -> u64 {
    match (op, a, b) {
        (Op::Add, Value::String(_) | Value::Bytes(_) | Value::List(_), _) => size(a).saturating_add(size(b)),
        (Op::In, _, Value::List(items)) => search(items, a),
        (Op::Eq | Op::Ne, Value::List(ours), Value::List(theirs)) if ours.len() == theirs.len() => size(a) / EARLY_END,
        (Op::Eq | Op::Ne, Value::Map(ours) | Value::Object(_, ours), Value::Map(theirs) | Value::Object(_, theirs))
            if ours.len() == theirs.len() =>
        {
            size(a) / EARLY_END
        }
        (Op::Eq | Op::Ne, Value::Optional(Some(ours)), Value::Optional(Some(theirs))) => of_operator(op, ours, theirs),
        _ => 0,
    }
}

/// `args` starts with the receiver of a method.
pub fn of_call(name: &str, args: &[Value]) -> u64 {
    let product = |a: usize, b: usize| (a as u64).saturating_mul(b as u64);
    match (name, args) {
        ("replace", [Value::String(text), Value::String(from), Value::String(to), limit @ ..]) => {
            product(occurrences(text, from, limit), to.len())
        }
        ("split", [Value::String(text), Value::String(separator), limit @ ..]) => {
            occurrences(text, separator, limit) as u64 * VALUE_BYTES
        }
        ("matches" | "find" | "findAll", [Value::String(text), Value::String(pattern), ..]) => {
            product(text.len(), pattern.len())
        }
        ("join", [list @ Value::List(items), separator @ ..]) => {
            let separator = separator.first().and_then(Value::str).unwrap_or_default();
            size(list).saturating_add(product(items.len(), separator.len()))
        }
        ("format" | "flatten" | "string" | "optional.of" | "optional.ofNonZeroValue", [.., last]) => size(last),
        ("lists.range", [Value::Int(end)]) => u64::try_from(*end).unwrap_or(0).saturating_mul(VALUE_BYTES),
        ("indexOf" | "lastIndexOf" | "includes", [Value::List(items), wanted]) => search(items, wanted),
        ("distinct", [list @ Value::List(items)]) => search(items, list),
        ("sets.contains" | "sets.equivalent" | "sets.intersects", [Value::List(items), other]) => search(items, other),
        _ => 0,
    }
}

fn occurrences(text: &str, part: &str, limit: &[Value]) -> usize {
    let limit = limit.first().and_then(Value::int).and_then(|limit| usize::try_from(limit).ok());
    text.matches(part).take(limit.unwrap_or(usize::MAX)).count()
}

/// The work of comparing each of `items` with `wanted`.
fn search(items: &[Value], wanted: &Value) -> u64 {
    (items.len().max(1) as u64).saturating_mul(size(wanted)) / EARLY_END
}
