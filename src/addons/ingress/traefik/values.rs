//! Flattens the values of Traefik's chart. A value, an argument and a variable that mean the same get the same key.

use std::collections::BTreeMap;

use crate::settings::boolean;
use skiff_object::{Tree, TreePath};

/// These lists have flags of Traefik itself.
const ARGUMENTS: [&str; 2] = ["globalArguments", "additionalArguments"];
/// Traefik joins the values of a repeated flag of these. For an entry point, it keeps only the last one at some of its
/// starts. So the trusted proxies, which admit more clients, are not joined.
const LISTS: [&str; 2] = [".middlewares", ".namespaces"];
/// The chart always has flags, and Traefik then ignores its variables. So those that end in this way, which would admit
/// more clients, have no effect here either.
const WIDENING: [&str; 5] = [".allowcrossnamespace", ".asdefault", ".insecure", ".insecureskipverify", ".trustedips"];
/// These lists say what is mounted into Traefik's container.
const MOUNTS: [&str; 2] = ["volumes", "additionalVolumeMounts"];
/// `null` removes the chart's default, which turns these off.
const SWITCHES: [&str; 3] = [".enabled", ".expose", ".expose.default"];

/// The settings that nobody has taken yet, by keys in lower case.
#[derive(Default)]
pub struct Values(BTreeMap<String, Value>);

struct Value {
    /// This is the key as the user wrote it.
    name: String,
    items: Vec<String>,
}

impl Values {
    pub fn of(mut tree: Tree) -> Self {
        let arguments = ARGUMENTS.map(|name| tree.unset(name).unwrap_or_default());
        let variables = tree.unset("env").unwrap_or_default();
        let mut values = Self::default();

        values.add_tree("", &tree);
        for argument in arguments.iter().filter_map(Tree::as_array).flatten().filter_map(Tree::as_str) {
            let argument = argument.trim().trim_start_matches('-');
            let (name, value) = argument.split_once('=').unwrap_or((argument, "true"));
            values.insert(name, split(value));
        }

        for variable in variables.as_array().into_iter().flatten() {
            let Some(name) = variable.text("name").strip_prefix("TRAEFIK_") else { continue };
            let name = name.replace('_', ".");
            let key = key_of(&name);
            // Of what is set already, a variable can only lengthen the list of middlewares.
            let is_free = !values.has(&key) || key.ends_with(".middlewares");
            if is_free && !WIDENING.iter().any(|end| key.ends_with(end)) {
                values.insert(&name, split(variable.text("value")));
            }
        }

        for list in MOUNTS {
            if let Some(path) =
                tree.items(list).iter().map(|it| it.text("mountPath")).find(|path| is_configuration(path))
            {
                // As with the flag of this name, the file replaces all flags.
                values.0.insert("configfile".into(), Value { name: format!("{list} ({path:.80})"), items: Vec::new() });
            }
        }
        values
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    pub(crate) fn is_false(&self, key: &str) -> bool {
        self.0.get(key).is_some_and(|value| boolean(&value.items.join(",")) == Ok(false))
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
            Tree::Null if name.strip_prefix("ports.").is_some_and(|port| !port.contains('.')) => {
                self.insert(&format!("{name}.expose"), vec!["false".into()]);
            }
            Tree::Null if SWITCHES.iter().any(|end| name.ends_with(end)) => self.insert(name, vec!["false".into()]),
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
        let key = key_of(name);
        items.retain(|item| !item.is_empty());
        let earlier = self.0.remove(&key).filter(|_| LISTS.iter().any(|end| key.ends_with(end)));
        items.splice(..0, earlier.into_iter().flat_map(|earlier| earlier.items));
        if !items.is_empty() {
            self.0.insert(key, Value { name: name.to_owned(), items });
        }
    }
}

/// Adds a later file of values as Helm does: maps are merged, and everything else is replaced.
pub fn merge(earlier: &mut Tree, later: Tree) {
    match (earlier, later) {
        (Tree::Object(earlier), Tree::Object(later)) => {
            for (key, value) in later {
                match earlier.get_mut(key.as_str()) {
                    Some(known) => merge(known, value),
                    None => _ = earlier.insert(key, value),
                }
            }
        }
        (earlier, later) => *earlier = later,
    }
}

fn key_of(name: &str) -> String {
    let key = name.to_ascii_lowercase();
    // The chart calls an entry point a port, and its older versions leave out `http`.
    match key.strip_prefix("entrypoints.").or(key.strip_prefix("ports.")) {
        Some(rest) => format!("ports.{}", rest.replacen(".http.", ".", 1)),
        None => key,
    }
}

/// Returns whether Traefik finds its static configuration in a mount at `path`, without a flag that names it.
fn is_configuration(path: &str) -> bool {
    let path = path.trim_end_matches('/');
    let file = path.strip_prefix("/etc/traefik").unwrap_or(path);
    path == "/etc/traefik" || ["/traefik.toml", "/traefik.yaml", "/traefik.yml"].contains(&file)
}

fn text(scalar: &Tree) -> String {
    scalar.as_str().map_or_else(|| scalar.to_string(), |text| text.trim().to_owned())
}

fn split(list: &str) -> Vec<String> {
    list.split(',').map(|item| item.trim().trim_matches('"').to_owned()).collect()
}
