//! `kubectl describe`. Each kind has a layout in `layouts.txt`; other kinds show all their fields.

mod filters;
mod layout;
mod related;
mod signing_request;

use super::events;
use crate::fields::{self, go_value};
use crate::output;
use crate::prelude::*;
use crate::print::columns;
use skiff_object::Timestamp;

pub use related::{percent, rule_rows};

pub const COMMANDS: &[Command] = &[Command {
    name: "describe",
    usage: "TYPE [NAME_PREFIX...] | TYPE/NAME...",
    about: "Show details and events of objects",
    flags: &[
        "--show-events  Show events [default: true for a single object]",
        FILES,
        SELECTOR,
        ALL_NAMESPACES,
        select::CHUNK_SIZE,
    ],
    run,
}];

pub const RULE_HEADERS: &str = "Resources\tNon-Resource URLs\tResource Names\tVerbs";
const WITHOUT_EVENTS: [&str; 9] = [
    "Secret",
    "Namespace",
    "Role",
    "ClusterRole",
    "RoleBinding",
    "ClusterRoleBinding",
    "ResourceQuota",
    "LimitRange",
    "NetworkPolicy",
];

fn run(cx: &Context) -> Result<()> {
    let references = select::references(cx, &cx.words, true)?;
    let items: Vec<_> = references.iter().filter_map(|reference| cx.report(find(cx, reference))).flatten().collect();
    if items.is_empty() {
        cx.print_nothing_found(true)?;
    }
    let shows_events = cx.on("show-events") || items.len() == 1 && !cx.off("show-events");
    for (at, mut item) in items.into_iter().enumerate() {
        let mut text = String::from(if at == 0 { "" } else { "\n\n" });
        if item.schema().is_some() && layout::exists(item.kind()) {
            related::add(cx, &mut item.object);
            text += &layout::render(item.kind(), &item);
        } else {
            text += &layout::render("head", &item);
            let mut rest = item.object.clone();
            for field in ["name", "namespace", "labels", "annotations", "managedFields"] {
                rest.remove("metadata", field);
            }
            all_fields(&rest, "", &mut text);
        }
        if shows_events && !WITHOUT_EVENTS.contains(&item.kind()) {
            text += &event_table(cx, &item).unwrap_or_default();
        }
        output::write(columns::description(&text));
    }
    Ok(())
}

pub fn pod_template(template: &Tree) -> String {
    output::escape(&layout::render("template", template)).replace("\n  \t", "\n\t")
}

/// An object by its name, or else all whose names start with it.
fn find(cx: &Context, reference: &Item) -> Result<Vec<Item>> {
    let by_prefix = || {
        let all = select::resolve(cx, &[Item::reference(&reference.resource, reference.namespace(), "")]);
        all.into_iter().filter(|item| item.name().starts_with(reference.name())).collect::<Vec<_>>()
    };
    if reference.name().is_empty() {
        return Ok(by_prefix());
    }
    match reference.fetch(cx) {
        Err(error) if status_code(&error) == 404 && cx.words.len() == 2 => {
            Some(by_prefix()).filter(|found| !found.is_empty()).ok_or(error)
        }
        other => Ok(vec![other?]),
    }
}

fn event_table(cx: &Context, object: &Tree) -> Result<String> {
    let fields = format!("involvedObject.kind={},involvedObject.name={}", object.kind(), object.name());
    let mut found = select::search(cx, "events", object.namespace(), "", &fields)?;
    // The kubelet uses a node's name as its UID, and a static pod's own UID for its mirror.
    let uids = [object.text("metadata.uid"), object.name(), object.annotation("kubernetes.io/config.mirror")];
    found.retain(|event| uids.contains(&event.text("involvedObject.uid")));
    sort_events(&mut found);
    for event in &mut found {
        event["age"] = events::interval(event).into();
        event["from"] = or(event.text("source.component"), event.text("reportingComponent")).into();
        event["message"] = match (event.text("involvedObject.fieldPath"), event.text("message").trim()) {
            ("", message) => message.into(),
            (field, message) => format!("{field}: {message}").into(),
        };
    }
    Ok(layout::render("events", &json!({"items": found})))
}

/// As the stock kubectl does, this ignores `eventTime`. The scheduler's events have only that, and its microseconds would
/// put them after the kubelet's events of the same second.
fn sort_events(events: &mut [Tree]) {
    let time = |event: &Tree| Timestamp::parse(event.text("lastTimestamp"));
    fields::sort(events, &|a, b| time(a).cmp(&time(b)));
}

fn all_fields(value: &Tree, indent: &str, text: &mut String) {
    for (key, value) in value.entries() {
        let children = match value {
            Tree::Array(items) => items.as_slice(),
            Tree::Object(_) => std::slice::from_ref(value),
            _ => {
                *text += &format!("{indent}{}:\t{}\n", label(key), go_value(value));
                continue;
            }
        };
        *text += &format!("{indent}{}:\n", label(key));
        for child in children {
            if child.is_object() {
                all_fields(child, &format!("{indent}  "), text)
            } else {
                *text += &format!("{indent}  {}\n", go_value(child))
            }
        }
    }
}

/// `apiVersion` becomes `API Version`.
fn label(key: &str) -> String {
    if !key.chars().all(|c| c.is_ascii_alphabetic() || c == '-') {
        return key.into();
    }
    let (bytes, mut words, mut start) = (key.as_bytes(), Vec::new(), 0);
    for at in 1..=key.len() {
        let is_lower = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_lowercase);
        if at == key.len()
            || bytes[at - 1..=at].contains(&b'-')
            || !is_lower(at) && (is_lower(at - 1) || is_lower(at + 1))
        {
            let upper = key[start..at].to_uppercase();
            words.push(if ["API", "URL", "UID", "GUID"].contains(&upper.as_str()) {
                upper
            } else {
                upper[..1].to_owned() + &key[start + 1..at]
            });
            start = at;
        }
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_scheduled_before_it_starts_in_the_same_second() {
        let mut events = [
            json!({"reason": "Started", "lastTimestamp": "2026-01-01T00:00:01Z"}),
            json!({"reason": "Pulled", "lastTimestamp": "2026-01-01T00:00:00Z"}),
            json!({"reason": "Scheduled", "eventTime": "2026-01-01T00:00:00.100000Z"}),
        ];
        sort_events(&mut events);
        assert_eq!(events.each_ref().map(|event| event.text("reason")), ["Scheduled", "Pulled", "Started"]);
    }
}
