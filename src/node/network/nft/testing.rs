//! Transactions in nft's own language, for tests to compare. Their tables are called `t`.

use serde_json::Value;

use super::Transaction;

/// The commands of a transaction, one a line.
pub fn written(transaction: &Transaction) -> String {
    let script: Value = serde_json::from_slice(&transaction.to_json()).unwrap();
    script["nftables"].as_array().unwrap().iter().map(|command| format!("{}\n", show_command(command))).collect()
}

/// Name and value of an object with one field.
fn only(value: &Value) -> (&str, &Value) {
    let (name, value) = value.as_object().unwrap().iter().next().unwrap();
    (name, value)
}

fn list(value: &Value, separator: &str) -> String {
    value.as_array().unwrap().iter().map(show).collect::<Vec<_>>().join(separator)
}

fn show_command(command: &Value) -> String {
    let (verb, object) = only(command);
    let (kind, object) = only(object);
    assert!(kind == "table" || object["table"] == "t", "{command}");
    let name = show(object.get("chain").unwrap_or(&object["name"]));
    let mut text = format!("{verb} {kind} {name}");
    match kind {
        "rule" => text += &format!(" {}", list(&object["expr"], " ")),
        "element" => text += &format!(" {{ {} }}", list(&object["elem"], ", ")),
        _ => {
            let is_new = |(field, _): &(&String, _)| verb == "add" && !["family", "table", "name"].contains(&&***field);
            for (field, value) in object.as_object().unwrap().iter().filter(is_new) {
                text += &format!(" {field}={}", show(value));
            }
        }
    }
    text
}

/// A statement or an expression.
fn show(value: &Value) -> String {
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Array(pair) if pair.len() == 2 && pair.iter().any(Value::is_object) => return list(value, " : "),
        Value::Array(_) => return list(value, ","),
        Value::String(text) => return text.clone(),
        plain => return plain.to_string(),
    };
    let field = |name: &str| show(&fields[&only(value).0.to_owned()][name]);
    let (kind, body) = only(value);
    match kind {
        "match" if body["op"] == "!=" => format!("{} != {}", field("left"), field("right")),
        "match" => format!("{} {}", field("left"), field("right")),
        "mangle" => format!("{} set {}", field("key"), field("value")),
        "map" | "vmap" => format!("{} {kind} {}", field("key"), field("data")),
        "dnat" if body.get("port").is_some() => format!("dnat to {}:{}", field("addr"), field("port")),
        "dnat" => format!("dnat to {}", field("addr")),
        "goto" | "jump" => format!("{kind} {}", field("target")),
        "set" if body.is_object() => format!("{} {} {{ {} }}", field("op"), field("set"), field("elem")),
        "set" => format!("{{ {} }}", list(body, ", ")),
        "reject" if body.get("expr").is_some() => format!("reject with {} type {}", field("type"), field("expr")),
        "reject" => format!("reject with {}", field("type")),
        "masquerade" if body.is_object() => format!("masquerade {}", field("flags")),
        "payload" => format!("{} {}", field("protocol"), field("field")),
        "meta" | "ct" => format!("{kind} {}", field("key")),
        "fib" => format!("fib {} {}", field("flags"), field("result")),
        "numgen" => format!("numgen {} mod {}", field("mode"), field("mod")),
        "prefix" => format!("{}/{}", field("addr"), field("len")),
        "concat" => list(body, " . "),
        "range" => list(body, "-"),
        "&" | "|" => list(body, &format!(" {kind} ")),
        _ => kind.to_owned(),
    }
}
