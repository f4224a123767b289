//! The settings as users see them, without any secret. Pure.

use serde::{Deserialize, Serialize};

use skiff_config::shared::record::{Entry, Origin, Record};
use skiff_config::shared::{Definition, definitions};
use skiff_object::Timestamp;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    pub name: String,
    pub value: String,
    pub origin: String,
    /// When the value was set. This is `None` for a default.
    pub changed: Option<Timestamp>,
    pub help: String,
}

pub fn rows(record: &Record) -> Vec<Row> {
    definitions().map(|definition| row(definition, record.entries.get(&definition.name))).collect()
}

pub fn origin(entry: &Entry) -> String {
    match &entry.origin {
        Origin::User(user) if entry.values.is_empty() => format!("default, reset by {user}"),
        Origin::User(user) => format!("set by {user}"),
        Origin::Servers(_) | Origin::Restore { .. } if entry.values.is_empty() => "default".to_owned(),
        Origin::Servers(servers) if servers.is_empty() => "configuration of a former server".to_owned(),
        Origin::Servers(servers) => format!("configuration of {}", Vec::from_iter(servers.clone()).join(", ")),
        Origin::Restore { .. } => "skiff restore".to_owned(),
    }
}

fn row(definition: &Definition, entry: Option<&Entry>) -> Row {
    let set = entry.filter(|entry| !entry.values.is_empty());
    Row {
        name: definition.name.clone(),
        value: definition.show(set.map_or(&definition.default, |entry| &entry.values)),
        origin: entry.map_or_else(|| "default".to_owned(), origin),
        changed: set.map(|entry| entry.time),
        help: definition.help.clone(),
    }
}
