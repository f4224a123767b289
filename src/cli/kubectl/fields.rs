//! Shorthands for reading and changing untyped objects.

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use skiff_base::clock::SystemClock;
use skiff_object::codec::json::to_json;
use skiff_object::schema::{Schema, builtin};
use skiff_object::time::human_duration;
use skiff_object::tree::{Tree, TreePath, from_tree};
use skiff_object::view::LabelSelector;
use skiff_object::{Quantity, Timestamp};

pub trait Fields {
    fn name(&self) -> &str;
    fn namespace(&self) -> &str;
    fn kind(&self) -> &str;
    fn group(&self) -> &str;
    fn annotation(&self, key: &str) -> &str;
    /// The schema of a built-in kind.
    fn schema(&self) -> Option<Schema<'static>>;
    /// The value at `path`, or `null`.
    fn field(&self, path: &str) -> &Tree;
    /// The value at `path` as Go's `%v` prints it, or `""`.
    fn show(&self, path: &str) -> String;
    /// The integer at `path`, or 0.
    fn number(&self, path: &str) -> i64;
    fn is(&self, path: &str) -> bool;
    fn quantity(&self) -> Quantity;
    fn entries(&self) -> Vec<(&str, &Tree)>;
    /// The elements of the list at `path`, or the entries of the map as `key=value`.
    fn strings(&self, path: &str) -> Vec<String>;
    /// The first element of the list at `path` whose field `key` is `value`, or `null`.
    fn find(&self, path: &str, key: &str, value: &str) -> &Tree;
    /// The label selector at `path`, in query syntax.
    fn selector(&self, path: &str) -> String;
    /// The time since the timestamp at `path`.
    fn age(&self, path: &str) -> String;
    /// Compact JSON as Go writes it.
    fn json(&self) -> String;
    fn items_mut(&mut self, path: &str) -> &mut [Tree];
    /// Filters the list at `path`, and removes it if it becomes empty.
    fn retain(&mut self, path: &str, keep: &dyn Fn(&Tree) -> bool);
    /// Removes a key, which can contain dots, from the map at `path`.
    fn remove(&mut self, path: &str, key: &str) -> Option<Tree>;
}

impl Fields for Tree {
    fn name(&self) -> &str {
        self.text("metadata.name")
    }

    fn namespace(&self) -> &str {
        self.text("metadata.namespace")
    }

    fn kind(&self) -> &str {
        self.text("kind")
    }

    fn group(&self) -> &str {
        self.text("apiVersion").split_once('/').unwrap_or_default().0
    }

    fn annotation(&self, key: &str) -> &str {
        self["metadata"]["annotations"][key].as_str().unwrap_or_default()
    }

    fn schema(&self) -> Option<Schema<'static>> {
        builtin().kind(self.text("apiVersion"), self.kind())
    }

    fn field(&self, path: &str) -> &Tree {
        self.at(path).unwrap_or(&Tree::Null)
    }

    fn show(&self, path: &str) -> String {
        if self.has(path) { go_value(self.field(path)) } else { String::new() }
    }

    fn number(&self, path: &str) -> i64 {
        self.int(path).unwrap_or(0)
    }

    fn is(&self, path: &str) -> bool {
        self.flag(path) == Some(true)
    }

    fn quantity(&self) -> Quantity {
        Quantity::parse(&go_value(self)).unwrap_or(Quantity::ZERO)
    }

    fn entries(&self) -> Vec<(&str, &Tree)> {
        self.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value)).collect()
    }

    fn strings(&self, path: &str) -> Vec<String> {
        match self.field(path) {
            Tree::Array(items) => items.iter().map(go_value).collect(),
            other => other.entries().iter().map(|(key, value)| format!("{key}={}", go_value(value))).collect(),
        }
    }

    fn find(&self, path: &str, key: &str, value: &str) -> &Tree {
        self.items(path).iter().find(|item| item.show(key) == value).unwrap_or(&Tree::Null)
    }

    fn selector(&self, path: &str) -> String {
        let selector = self.field(path);
        if selector.entries().iter().all(|(_, value)| value.is_string()) {
            return self.strings(path).join(",");
        }
        from_tree::<LabelSelector>(selector).map(|selector| selector.to_query()).unwrap_or_default()
    }

    fn age(&self, path: &str) -> String {
        Timestamp::parse(self.text(path)).map_or("<unknown>".into(), |time| human_duration(now().secs_since(time)))
    }

    fn json(&self) -> String {
        String::from_utf8_lossy(&to_json(self, None)).into_owned()
    }

    fn items_mut(&mut self, path: &str) -> &mut [Tree] {
        self.at_mut(path).and_then(Tree::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
    }

    fn retain(&mut self, path: &str, keep: &dyn Fn(&Tree) -> bool) {
        let Some(Tree::Array(items)) = self.at_mut(path) else { return };
        items.retain(keep);
        if items.is_empty() {
            self.unset(path);
        }
    }

    fn remove(&mut self, path: &str, key: &str) -> Option<Tree> {
        self.at_mut(path)?.as_object_mut()?.remove(key)
    }
}

/// A value as Go's `%v` prints it.
pub fn go_value(value: &Tree) -> String {
    match value {
        Tree::Null => "<nil>".into(),
        Tree::String(text) => text.clone(),
        Tree::Array(items) => format!("[{}]", items.iter().map(go_value).collect::<Vec<_>>().join(" ")),
        Tree::Object(map) => {
            let entries: Vec<_> = map.iter().map(|(key, value)| format!("{key}:{}", go_value(value))).collect();
            format!("map[{}]", entries.join(" "))
        }
        other => other.json(),
    }
}

/// `text`, or `fallback` if it is empty.
pub fn or<'a>(text: &'a str, fallback: &'a str) -> &'a str {
    if text.is_empty() { fallback } else { text }
}

pub fn now() -> Timestamp {
    Timestamp::from_nanos(SystemClock::shared().wall_nanos())
}

pub fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub fn from_base64(text: &str) -> Result<Vec<u8>> {
    Ok(STANDARD.decode(text.replace(['\n', '\r'], ""))?)
}

/// A stable sort. It is not generic, because each instance of the algorithm adds kilobytes to the binary.
pub fn sort(items: &mut [Tree], compare: &dyn Fn(&Tree, &Tree) -> std::cmp::Ordering) {
    items.sort_by(compare);
}
