//! Flattens the values of Traefik's chart. A value, an argument and a variable that mean the same get the same key.

use std::collections::BTreeMap;

use skiff_object::{Tree, TreePath};

/// These lists have flags of Traefik itself.
const ARGUMENTS: [&str; 2] = ["globalArguments", "additionalArguments"];

/// The settings that nobody has taken yet, by keys in lower case.
#[derive(Default)]
pub struct Values(BTreeMap<String, Value>);

struct Value {
    /// This is the key as the user wrote it.
    name: String,
    items: Vec<String>,
}

impl Values {
    /// Later values replace earlier ones.
    pub fn add(&mut self, mut values: Tree) {
        let arguments = ARGUMENTS.map(|name| values.unset(name).unwrap_or_default());
        let variables = values.unset("env").unwrap_or_default();
        self.add_tree("", &values);

        for argument in arguments.iter().filter_map(Tree::as_array).flatten().filter_map(Tree::as_str) {
            let argument = argument.trim().trim_start_matches('-');
            let (name, value) = argument.split_once('=').unwrap_or((argument, "true"));
            self.insert(name, split(value));
        }
        for variable in variables.as_array().into_iter().flatten() {
            if let Some(name) = variable.text("name").strip_prefix("TRAEFIK_") {
                self.insert(&name.replace('_', "."), split(variable.text("value")));
            }
        }
    }

    pub(crate) fn take_list(&mut self, key: &str) -> Option<Vec<String>> {
        self.0.remove(key).map(|value| value.items)
    }

    pub fn take(&mut self, key: &str) -> Option<String> {
        self.take_list(key).map(|items| items.join(","))
    }

    /// Takes the value only if it is valid, so that an invalid one is reported with the rest.
    pub(crate) fn take_parsed<T, E>(&mut self, key: &str, parse: impl Fn(&str) -> Result<T, E>) -> Option<T> {
        let parsed = parse(&self.0.get(key)?.items.join(",")).ok()?;
        self.0.remove(key);
        Some(parsed)
    }

    /// Returns the keys that begin with `start`, without that start.
    pub(crate) fn keys_below<'a>(&'a self, start: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.keys().filter_map(move |key| key.strip_prefix(start))
    }

    pub(crate) fn discard(&mut self, is_irrelevant: impl Fn(&str) -> bool) {
        self.0.retain(|key, _| !is_irrelevant(key));
    }

    /// Returns the remaining keys, each with its name as the user wrote it.
    pub fn rest(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.name.as_str()))
    }

    fn add_tree(&mut self, name: &str, tree: &Tree) {
        match tree {
            Tree::Null => (),
            Tree::Object(map) => {
                let dot = if name.is_empty() { "" } else { "." };
                map.iter().for_each(|(key, value)| self.add_tree(&format!("{name}{dot}{}", key.as_str()), value));
            }
            Tree::Array(items) => self.insert(name, items.iter().map(text).collect()),
            scalar => self.insert(name, vec![text(scalar)]),
        }
    }

    fn insert(&mut self, name: &str, mut items: Vec<String>) {
        let mut key = name.to_ascii_lowercase();
        // The chart calls an entry point a port, and its older versions leave out `http`.
        if let Some(rest) = key.strip_prefix("entrypoints.").or(key.strip_prefix("ports.")) {
            key = format!("ports.{}", rest.replacen(".http.", ".", 1));
        }

        items.retain(|item| !item.is_empty());
        if items.is_empty() {
            self.0.remove(&key);
        } else {
            self.0.insert(key, Value { name: name.to_owned(), items });
        }
    }
}

fn text(scalar: &Tree) -> String {
    scalar.as_str().map_or_else(|| scalar.to_string(), |text| text.trim().to_owned())
}

fn split(list: &str) -> Vec<String> {
    list.split(',').map(|item| item.trim().trim_matches('"').to_owned()).collect()
}
