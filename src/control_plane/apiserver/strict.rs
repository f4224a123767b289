//! Decodes the API server's configuration files against the types of their fields.
//!
//! Upstream refuses a value of the wrong type and a repeated key. Releases of skiff started with both, so these are
//! warnings, unless a restriction would be lost.

use skiff_object::codec::yaml::located::{Entry, Node, Value};
use skiff_object::codec::yaml::repeated_keys;
use skiff_object::tree::{Map, Tree, TreePath, to_tree};

pub const GROUP: &str = "apiserver.config.k8s.io";
const VERSIONS: &[&str] = &["v1alpha1", "v1beta1", "v1"];

/// The type of a field. Every field may be `null`, which is the same as absent.
pub enum Shape {
    Text,
    Flag,
    /// Left to another reader. Nothing tells which of its fields restrict access, so all count as guards.
    Any,
    List(&'static Shape),
    Map(&'static [(&'static str, Shape)]),
    /// A field that restricts access: ignoring it would let more through.
    Guard(&'static Shape),
}

/// A decoded file, and what is wrong with it. Values of the wrong type are left out, and the last of a key wins.
#[derive(Default)]
pub struct Document {
    pub tree: Tree,
    pub unknown: Vec<String>,
    pub mistyped: Vec<String>,
    pub repeated: Vec<String>,
    lost_guards: Vec<String>,
    /// Without them, a key occurs twice only because several merged maps have it.
    has_repeated_keys: bool,
}

/// Reads a file that must be of `kind`. Also returns warnings.
pub fn open(text: &str, kind: &str, shape: &Shape) -> Result<(Tree, Vec<String>), String> {
    let document = Document::decode(text, shape)?;
    document.check_kind(kind)?;
    document.accept()
}

impl Document {
    /// Fails only for the syntax.
    pub fn decode(text: &str, shape: &Shape) -> Result<Self, String> {
        let mut further_documents = Vec::new();
        let root = Node::parse(text, &mut further_documents).map_err(|problem| problem.to_string())?;
        if let Some(further) = further_documents.first() {
            return Err(format!("line {}: expected only one YAML document", further.line));
        }

        let mut document = Self { has_repeated_keys: !repeated_keys(text.as_bytes()).is_empty(), ..Self::default() };
        document.tree = document.value(&root, shape, "");
        Ok(document)
    }

    pub fn check_kind(&self, kind: &str) -> Result<(), String> {
        let version = self.tree.text("apiVersion").strip_prefix(GROUP).and_then(|rest| rest.strip_prefix('/'));
        if self.tree.text("kind") != kind || !version.is_some_and(|one| VERSIONS.contains(&one)) {
            return Err(format!("want kind {kind} of apiVersion {GROUP}/v1"));
        }
        Ok(())
    }

    /// Says that the field `at` has no effect, so that no mistake in it can lose a restriction.
    pub fn tolerate(&mut self, at: &str) {
        self.repeated.extend(self.lost_guards.extract_if(.., |problem| problem.contains(at)));
    }

    /// Fails for unknown fields and lost guards. Returns the other problems as warnings.
    pub fn accept(self) -> Result<(Tree, Vec<String>), String> {
        let errors = [self.unknown, self.lost_guards].concat();
        if !errors.is_empty() {
            return Err(format!("strict decoding error: {}", errors.join(", ")));
        }
        let ignored = self.mistyped.into_iter().map(|problem| format!("ignoring {problem}"));
        Ok((self.tree, ignored.chain(self.repeated).collect()))
    }

    fn value(&mut self, node: &Node, shape: &Shape, at: &str) -> Tree {
        match (shape.unguarded(), &node.value) {
            (_, Value::Null) => Tree::Null,
            (Shape::Text | Shape::Any, Value::Text(text)) => Tree::String(text.clone()),
            (Shape::Flag, _) if is_boolean(node) => Tree::Bool(node.boolean() == Ok(true)),
            (Shape::Any, Value::Literal(_)) => to_tree(node),
            (Shape::List(item), Value::List(items)) => self.list(items, item, at),
            (Shape::Any, Value::List(items)) => self.list(items, &Shape::Any, at),
            (Shape::Map(_) | Shape::Any, Value::Map(entries)) => self.map(entries, shape.unguarded(), at),
            _ => {
                let place = if at.is_empty() { "the document" } else { at };
                let problem = format!("{place} in line {}: expected {}", node.line, shape.name());
                let problems =
                    if shape.is_guard() && may_restrict(node) { &mut self.lost_guards } else { &mut self.mistyped };
                problems.push(problem);
                Tree::Null
            }
        }
    }

    /// An item of the wrong type stays as `null`: an empty list of conditions would allow everything.
    fn list(&mut self, items: &[Node], shape: &Shape, at: &str) -> Tree {
        let items = items.iter().enumerate().map(|(index, item)| self.value(item, shape, &format!("{at}[{index}]")));
        Tree::Array(items.collect())
    }

    fn map(&mut self, entries: &[Entry], shape: &Shape, at: &str) -> Tree {
        let mut map = Map::default();
        for Entry { key, line, node } in entries {
            let at = if at.is_empty() { key.clone() } else { format!("{at}.{key}") };
            let Some(field) = shape.field(key) else {
                self.unknown.push(format!("unknown field {at:?}"));
                continue;
            };

            let value = self.value(node, field, &at);
            if let Some(earlier) = map.get(key.as_str()).filter(|_| self.has_repeated_keys) {
                let is_lost = field.is_guard() && !earlier.is_null() && *earlier != value;
                let problems = if is_lost { &mut self.lost_guards } else { &mut self.repeated };
                problems.push(format!("duplicate field {at:?} in line {line}"));
            }
            map.insert(key.into(), value);
        }

        // Nulls within `Any` are for its reader to judge.
        map.retain(|_, value| !value.is_null() || matches!(shape, Shape::Any));
        Tree::Object(map)
    }
}

impl Shape {
    fn unguarded(&self) -> &Self {
        if let Self::Guard(inner) = self { inner } else { self }
    }

    fn is_guard(&self) -> bool {
        matches!(self, Self::Guard(_) | Self::Any)
    }

    fn field(&self, key: &str) -> Option<&Self> {
        let Self::Map(fields) = self else { return Some(&Self::Any) };
        fields.iter().find(|(name, _)| *name == key).map(|(_, shape)| shape)
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Text => "a string",
            Self::Flag => "true or false",
            Self::List(_) => "a list",
            Self::Map(_) | Self::Any => "a map",
            Self::Guard(inner) => inner.name(),
        }
    }
}

/// Upstream reads YAML 1.1, which also has `yes` and `off`. `"true"` in quotes is a string.
fn is_boolean(node: &Node) -> bool {
    let is_quoted = |word: &str| ["", "true", "false"].iter().any(|quoted| word.eq_ignore_ascii_case(quoted));
    node.boolean().is_ok() && !matches!(&node.value, Value::Text(word) if is_quoted(word))
}

/// Not an empty value, nor `true`: `anonymous: true` allows what its absence does.
fn may_restrict(node: &Node) -> bool {
    match &node.value {
        Value::Null => false,
        Value::Text(text) | Value::Literal(text) => !text.is_empty() && node.boolean() != Ok(true),
        Value::List(items) => !items.is_empty(),
        Value::Map(entries) => !entries.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::Shape::{Flag, Guard, List, Map, Text};
    use super::*;

    const RULE: Shape = Map(&[("name", Text), ("on", Flag)]);
    const FILE: Shape = Map(&[("rules", Guard(&List(&RULE))), ("others", List(&RULE))]);

    fn check(text: &str) -> String {
        match Document::decode(text, &FILE).and_then(Document::accept) {
            Ok((tree, warnings)) => format!("{tree}{}", warnings.concat()),
            Err(why) => why,
        }
    }

    #[test]
    fn yaml_is_read_as_upstream_reads_it() {
        assert_eq!(check("rules: [{on: yes}, {on: Off}]\nothers:\n---\n"), r#"{"rules":[{"on":true},{"on":false}]}"#);
        assert_eq!(
            check("rules: [&a {name: a}, &b {name: b}, {<<: [*a, *b]}]"),
            r#"{"rules":[{"name":"a"},{"name":"b"},{"name":"a"}]}"#
        );
    }

    #[test]
    fn a_guard_is_never_dropped() {
        assert_eq!(check("rules: {name: a}"), "strict decoding error: rules in line 1: expected a list");
        assert_eq!(check("rules: [{}]\nrules: []"), "strict decoding error: duplicate field \"rules\" in line 2");
        assert_eq!(check("rules: []\n---\nrules: [{}]"), "line 2: expected only one YAML document");
    }

    #[test]
    fn other_mistakes_are_warnings() {
        assert_eq!(check("rules: {}"), "{}ignoring rules in line 1: expected a list");
        assert_eq!(check("rules: true"), "{}ignoring rules in line 1: expected a list");
        assert_eq!(check("rules: [a]"), r#"{"rules":[null]}ignoring rules[0] in line 1: expected a map"#);
        assert_eq!(check("others: [{}]\nothers: []"), r#"{"others":[]}duplicate field "others" in line 2"#);
        assert_eq!(
            check("rules: [{on: 'true'}]"),
            r#"{"rules":[{}]}ignoring rules[0].on in line 1: expected true or false"#
        );
    }
}
