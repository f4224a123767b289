//! The settings as users see them, without any secret. Pure.

use serde::{Deserialize, Serialize};

use skiff_config::shared::record::{Origin, Record};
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
    definitions().map(|definition| row(definition, record)).collect()
}

pub fn origin(name: &str, record: &Record) -> String {
    let Some(entry) = record.entries.get(name) else { return "default".to_owned() };
    match &entry.origin {
        Origin::User(user) if entry.values.is_empty() => format!("default, reset by {user}"),
        Origin::User(user) => format!("set by {user}"),
        Origin::Files | Origin::Restore { .. } if entry.values.is_empty() => "default".to_owned(),
        Origin::Files => match &record.holders(name)[..] {
            [] => "configuration of a former server".to_owned(),
            servers => format!("configuration of {}", servers.join(", ")),
        },
        Origin::Restore { .. } => "skiff restore".to_owned(),
    }
}

fn row(definition: &Definition, record: &Record) -> Row {
    let entry = record.entries.get(&definition.name);
    let set = entry.filter(|entry| !entry.values.is_empty());
    Row {
        name: definition.name.clone(),
        value: definition.show(set.map_or(&definition.default, |entry| &entry.values)),
        origin: origin(&definition.name, record),
        changed: set.map(|entry| entry.time),
        help: definition.help.clone(),
    }
}
