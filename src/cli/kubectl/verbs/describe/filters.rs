//! The filters of layouts: each formats one value.

use crate::fields::from_base64;
use crate::prelude::*;
use skiff_object::Timestamp;

const ANNOTATION_CHARS_MAX: usize = 140;

/// A name that is not a filter joins the elements of a list or map, such as `,`.
pub fn apply(name: &str, value: &Tree) -> String {
    let holder = json!({"it": value});
    let each = |show: &dyn Fn(&Tree) -> String, separator| {
        holder.items("it").iter().map(show).collect::<Vec<_>>().join(separator)
    };
    match name {
        "" => holder.show("it"),
        "lines" => holder.strings("it").join("\n\t"),
        "indented-lines" => holder.strings("it").join("\n\t\t"),
        "continued" => holder.text("it").replace('\n', "\n\t"),
        "selector" => holder.selector("it"),
        "time" => Timestamp::parse(holder.text("it")).map(Timestamp::rfc1123).unwrap_or_default(),
        "age" => holder.age("it"),
        "Bool" => if *value == true { "True" } else { "False" }.into(),
        "size" => from_base64(holder.text("it")).map_or(0, |bytes| bytes.len()).to_string(),
        "decoded" => String::from_utf8_lossy(&from_base64(holder.text("it")).unwrap_or_default()).into(),
        "names" => each(&|item| item.show("name"), "\n\t"),
        "modes" => each(&|mode| mode.to_string().replace("Many", "X").replace(|c: char| !c.is_uppercase(), ""), ","),
        "addresses" => each(
            &|item| or(item.text("ip"), item.text("hostname")).to_owned() + &optional(" (", item, "ipMode", ")"),
            ", ",
        ),
        "containerPort" | "hostPort" => each(
            &|port| format!("{}/{}{}", port.number(name), port.text("protocol"), optional(" (", port, "name", ")")),
            ", ",
        ),
        "ips" => each(&|item| item.show("ip"), ","),
        "go-time" => holder.text("it").replace('T', " ").replace('Z', " +0000 UTC"),
        "requirements" => each(&requirement, "\n\t"),
        "plural" => if holder.items("it").len() > 1 { "s" } else { "" }.into(),
        "taints" => each(&taint, "\n\t"),
        "tolerations" => {
            let mut lines: Vec<_> = holder.items("it").iter().map(toleration).collect();
            lines.sort();
            lines.join("\n\t")
        }
        "mounts" => {
            let mut mounts = holder.items("it").to_vec();
            crate::fields::sort(&mut mounts, &|a, b| a.text("mountPath").cmp(b.text("mountPath")));
            mounts.iter().map(mount).collect()
        }
        "annotations" => {
            let entries = value.entries().into_iter().filter(|(key, _)| *key != write::LAST_APPLIED);
            entries
                .map(|(key, value)| annotation(key, value.as_str().unwrap_or_default()))
                .collect::<Vec<_>>()
                .join("\n\t")
        }
        "probe" => probe(value),
        "fields" => {
            let mut text = "\n".to_owned();
            super::all_fields(value, "  ", &mut text);
            text.trim_end().into()
        }
        separator => holder.strings("it").join(separator),
    }
}

fn optional(before: &str, value: &Tree, field: &str, after: &str) -> String {
    if value.has(field) { format!("{before}{}{after}", value.show(field)) } else { String::new() }
}

fn taint(taint: &Tree) -> String {
    taint.show("key") + &optional("=", taint, "value", "") + &optional(":", taint, "effect", "")
}

fn toleration(value: &Tree) -> String {
    let operator = if value["operator"] == "Exists" { " op=Exists" } else { "" };
    (taint(value) + operator + &optional(" for ", value, "tolerationSeconds", "s")).trim_start().into()
}

fn mount(mount: &Tree) -> String {
    let mode = if mount.is("readOnly") { "ro" } else { "rw" };
    format!(
        "\n  {} from {} ({mode}{})",
        mount.text("mountPath"),
        mount.text("name"),
        optional(",path=\"", mount, "subPath", "\"")
    )
}

fn annotation(key: &str, value: &str) -> String {
    let value = value.strip_suffix('\n').unwrap_or(value);
    if key.len() + value.len() + 2 <= ANNOTATION_CHARS_MAX && !value.contains('\n') {
        return format!("{key}: {value}");
    }
    let shorten = |line: &str| match line.char_indices().nth(ANNOTATION_CHARS_MAX - 2) {
        Some((end, _)) => format!("\n\t  {}...", &line[..end]),
        None => format!("\n\t  {line}"),
    };
    format!("{key}:{}", value.split('\n').map(shorten).collect::<String>())
}

fn probe(probe: &Tree) -> String {
    let address = |action: &Tree| format!("{}:{}", action.text("host"), action.show("port"));
    let action = match probe.entries().into_iter().find(|(_, action)| action.is_object()) {
        Some(("exec", action)) => format!("exec {}", action.show("command")),
        Some(("httpGet", action)) => {
            format!("http-get {}://{}{}", action.text("scheme").to_lowercase(), address(action), action.text("path"))
        }
        Some(("tcpSocket", action)) => format!("tcp-socket {}", address(action)),
        Some(("grpc", action)) => format!("grpc <pod>{} {}", address(action), action.text("service")),
        _ => "unknown".into(),
    };
    let [delay, timeout, period, success, failure] =
        ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"]
            .map(|field| probe.number(field));
    format!("{action} delay={delay}s timeout={timeout}s period={period}s #success={success} #failure={failure}")
}

fn requirement(term: &Tree) -> String {
    let values = if term.has("values") { format!(" [{}]", term.strings("values").join(", ")) } else { String::new() };
    format!("{} {}{values}", term.text("key"), term.text("operator").to_lowercase())
}
