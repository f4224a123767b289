//! Cost and result size estimates of library functions.

use super::super::check::Type;
use super::super::lists::SORT_BY_KEYS;
use super::super::signatures::{self, CIDR, FORMAT, IP, QUANTITY, SEMVER, URL};
use super::range::{PATTERN, Range, TRAVERSAL, UNKNOWN, just};
use super::{Estimate, ValueType};

/// The cost of one authorization check, chosen so that a rule can afford two.
const CHECK: u64 = 350_000;
/// The assumed regex length of a named format.
const FORMAT_PATTERN: f64 = 128.0;
const FORMAT_LEN_MAX: u64 = 64;
const LIST: u64 = 10;

/// A call's cost without its arguments, and the size and type of its result.
pub struct CallEstimate<'d> {
    pub cost: Range,
    pub size: Option<Range>,
    pub of: ValueType<'d>,
}

/// Estimates a call of `name`. `target` is the receiver.
pub fn call<'d>(name: &str, target: Option<&Estimate<'d>>, args: &[Estimate<'d>]) -> CallEstimate<'d> {
    let mut called = estimate(name, target, args);
    if matches!(called.of, ValueType::Dyn) {
        let args: Vec<Type<'_>> = args.iter().map(|arg| arg.of.as_type()).collect();
        called.of = ValueType::given(&match target {
            Some(target) => signatures::method(&target.of.as_type(), name, &args),
            None => signatures::function(name, &args),
        });
    }
    called
}

/// The cost of `a == b` for two values of the same library type. For other types it depends on their sizes.
pub fn equality(a: &Estimate<'_>, b: &Estimate<'_>) -> Option<Range> {
    let (ValueType::Opaque(left), ValueType::Opaque(right)) = (&a.of, &b.of) else { return None };
    match *left {
        _ if left != right => None,
        URL => Some(Range { min: 1, max: b.size.map_or(1, |size| size.max) }.scaled(TRAVERSAL)),
        FORMAT => Some(Range { min: 1, max: FORMAT_LEN_MAX }.scaled(TRAVERSAL)),
        IP | CIDR | QUANTITY | SEMVER => Some(just(1)),
        _ => None,
    }
}

fn estimate<'d>(name: &str, target: Option<&Estimate<'d>>, args: &[Estimate<'d>]) -> CallEstimate<'d> {
    let size = |of: &Estimate<'_>| of.size.unwrap_or(UNKNOWN);
    let plain = |of: ValueType<'d>| CallEstimate { cost: just(1), size: None, of };
    let costs = |cost: Range, of: ValueType<'d>| CallEstimate { cost, size: None, of };
    let sized = |cost: Range, size: Range, of: ValueType<'d>| CallEstimate { cost, size: Some(size), of };
    let scaled = |of: &Estimate<'_>| size(of).scaled(TRAVERSAL);
    let list_call =
        |factor: f64, size: Range, of: ValueType<'d>| sized(size.scaled(factor).plus(just(1 + LIST)), size, of);
    match (name, target, args) {
        ("check", ..) => costs(just(CHECK), ValueType::Dyn),
        ("isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf", Some(of), _) => {
            let gives = match name {
                "isSorted" => ValueType::Bool,
                "indexOf" | "lastIndexOf" => ValueType::Scalar,
                _ => of.of.items(),
            };
            match &of.of {
                ValueType::String => costs(scaled(of), gives),
                list => {
                    let text = match list.items() {
                        ValueType::String | ValueType::Bytes => of.element_size().scaled(TRAVERSAL),
                        _ => just(0),
                    };
                    costs(size(of).times(just(1).plus(text)), gives)
                }
            }
        }
        ("url" | "jsonpatch.escapeKey", None, [text]) => {
            sized(scaled(text), size(text), if name == "url" { ValueType::Dyn } else { ValueType::String })
        }
        ("lowerAscii" | "upperAscii" | "substring" | "trim", Some(text), _) => {
            sized(scaled(text), size(text), ValueType::String)
        }
        ("replace", Some(text), [from, to, ..]) => {
            sized(size(text).scaled(2.0 * TRAVERSAL), replaced(size(text), size(from), size(to)), ValueType::String)
        }
        ("split", Some(text), _) => {
            let parts = Range { min: 0, max: args.get(1).and_then(|count| count.count).unwrap_or(size(text).max) };
            sized(size(text).scaled(2.0 * TRAVERSAL), parts, ValueType::list(ValueType::String))
        }
        ("join", Some(list), _) => {
            let texts = size(list).times(list.element_size());
            let between = args.first().map_or(just(0), |text| {
                let gaps = Range { min: size(list).min.saturating_sub(1), max: size(list).max.saturating_sub(1) };
                size(text).times(gaps)
            });
            let joined = texts.plus(between);
            sized(joined.scaled(TRAVERSAL), joined, ValueType::String)
        }
        ("find" | "findAll", Some(text), [pattern, ..]) => {
            let of = if name == "find" { ValueType::String } else { ValueType::list(ValueType::String) };
            sized(matching(size(text), size(pattern)), Range { min: 0, max: size(text).max }, of)
        }
        ("matches", Some(text), [pattern]) => costs(matching(size(text), size(pattern)), ValueType::Bool),
        ("contains", Some(text), [part]) => costs(scaled(text).times(scaled(part)), ValueType::Bool),
        ("startsWith" | "endsWith", Some(_), [part]) => costs(scaled(part), ValueType::Bool),
        ("ip", Some(_), _) => plain(ValueType::Dyn),
        ("isIP" | "isCIDR" | "isQuantity" | "isSemver", _, [text, ..]) => costs(scaled(text), ValueType::Bool),
        ("ip" | "cidr" | "quantity" | "semver", _, [text, ..]) => costs(scaled(text), ValueType::Dyn),
        ("ip.isCanonical", _, [text]) => costs(size(text).scaled(2.0 * TRAVERSAL), ValueType::Bool),
        ("containsIP" | "containsCIDR", Some(_), [other]) => {
            let bytes = Range { min: 4, max: 16 };
            let compared = bytes.plus(bytes).scaled(TRAVERSAL);
            let masked = if name == "containsCIDR" { bytes.scaled(TRAVERSAL).plus(just(1)) } else { just(0) };
            let parsed = match other.of {
                ValueType::String => scaled(other),
                ValueType::Dyn => just(0).or(scaled(other)),
                _ => just(0),
            };
            costs(compared.plus(masked).plus(parsed), ValueType::Bool)
        }
        ("validate", Some(_), [text]) => costs(scaled(text).scaled(FORMAT_PATTERN * PATTERN), ValueType::Dyn),
        ("fieldSelector" | "labelSelector", _, [text]) => {
            let requirements = size(text).scaled(0.5).scaled(50.0);
            costs(just(LIST).plus(scaled(text)).plus(requirements), ValueType::Dyn)
        }
        ("format", Some(text), _) => costs(scaled(text), ValueType::String),
        ("strings.quote", None, [text]) => {
            let Range { min, max } = size(text);
            let quoted = Range { min: min.saturating_add(2), max: max.saturating_mul(2).saturating_add(2) };
            sized(scaled(text), quoted, ValueType::String)
        }
        ("bytes", None, [text]) if matches!(text.of, ValueType::String) => {
            let size = size(text);
            sized(size.scaled(TRAVERSAL), Range { min: size.min, max: size.max.saturating_mul(4) }, ValueType::Bytes)
        }
        ("string", None, [bytes]) if matches!(bytes.of, ValueType::Bytes) => {
            let size = size(bytes);
            sized(size.scaled(TRAVERSAL), Range { min: size.min / 4, max: size.max }, ValueType::String)
        }
        ("sets.contains" | "sets.intersects", None, [a, b]) => {
            costs(size(a).times(size(b)).plus(just(1)), ValueType::Bool)
        }
        ("sets.equivalent", None, [a, b]) => costs(size(a).times(size(b)).scaled(2.0).plus(just(1)), ValueType::Bool),
        ("distinct", Some(list), []) => list_call(2.0, size(list).times(size(list)), list.of.clone()),
        ("sort", Some(keys), []) | (SORT_BY_KEYS, Some(_), [keys]) => {
            let text = if keys.of.items().is_text() { TRAVERSAL } else { 0.0 };
            list_call(2.0 + text, size(keys).times(size(keys)), target.map_or(ValueType::Dyn, |list| list.of.clone()))
        }
        ("lists.range", None, [end]) => {
            list_call(1.0, just(end.count.unwrap_or(u64::MAX)), ValueType::list(ValueType::Scalar))
        }
        ("reverse", Some(list), []) if !matches!(list.of, ValueType::String) => {
            list_call(1.0, size(list), list.of.clone())
        }
        ("slice", Some(list), [from, to]) => {
            let end = to.count.unwrap_or(size(list).max);
            list_call(1.0, just(end.saturating_sub(from.count.unwrap_or(0))), list.of.clone())
        }
        ("flatten", Some(list), []) => list_call(1.0, size(list), list.of.items()),
        ("size", ..) => plain(ValueType::Scalar),
        ("string" | "charAt" | "strings", ..) => plain(ValueType::String),
        ("int" | "uint" | "double" | "timestamp" | "duration" | "compareTo" | "asInteger" | "sign", ..) => {
            plain(ValueType::Scalar)
        }
        (name, ..) if name.starts_with("is") || matches!(name, "bool" | "hasValue") => plain(ValueType::Bool),
        (name, Some(of), _) if name.starts_with("get") && of.of.is_scalar() => plain(ValueType::Scalar),
        _ => plain(ValueType::Dyn),
    }
}

/// The cost must not be zero just because the string is empty.
fn matching(text: Range, pattern: Range) -> Range {
    text.plus(just(1)).scaled(TRAVERSAL).times(pattern.scaled(PATTERN))
}

/// The length of a string after replacing every `from` with `to`.
fn replaced(text: Range, from: Range, to: Range) -> Range {
    let divided = |a: u64, b: u64| (a as f64 / b as f64).ceil() as u64;
    let (count_max, kept_max) = match from.min {
        0 => (text.max.saturating_add(1), text.max),
        _ if to.max <= from.min => (0, text.max),
        shortest => (divided(text.max, shortest), 0),
    };
    let (count_min, kept_min) = match from.max {
        0 => (text.min.saturating_add(1), text.min),
        longest if longest <= to.min => (0, text.min),
        longest => (divided(text.min, longest), 0),
    };
    let count = Range { min: count_min, max: count_max };
    count.times(to).plus(Range { min: kept_min, max: kept_max })
}
