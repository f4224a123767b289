//! The CEL syntax tree, with source positions.

use super::time;
use super::value::Value;
use crate::regexp;

#[derive(Debug)]
pub struct Node {
    pub expr: Expr,
    /// Byte offset in the source.
    pub at: usize,
    /// The depth of this subtree.
    pub nested: usize,
}

#[derive(Debug)]
pub enum Expr {
    Literal(Value),
    Ident(String),
    /// `of.field`, `of.?field`, or with `test` `has(of.field)`.
    Select {
        of: Box<Node>,
        field: String,
        test: bool,
        optional: bool,
    },
    Index {
        of: Box<Node>,
        key: Box<Node>,
        optional: bool,
    },
    Call {
        of: Option<Box<Node>>,
        name: String,
        args: Vec<Node>,
    },
    /// Elements, and whether each is `?element`.
    List(Vec<(Node, bool)>),
    Map(Vec<(Node, Node, bool)>),
    Struct {
        name: String,
        fields: Vec<(String, Node, bool)>,
    },
    And(Box<Node>, Box<Node>),
    Or(Box<Node>, Box<Node>),
    Choice(Box<Node>, Box<Node>, Box<Node>),
    Not(Box<Node>),
    Negate(Box<Node>),
    Binary(Op, Box<Node>, Box<Node>),
    /// A comprehension such as `of.all(v, …)`. The variables are bound in the bodies.
    Each {
        of: Box<Node>,
        what: Each,
        vars: Vec<String>,
        bodies: Vec<Node>,
    },
    /// `cel.bind(v, value, body)`, `of.optMap(v, body)`, `of.optFlatMap(v, body)`.
    Bind {
        kind: Bind,
        var: String,
        value: Box<Node>,
        body: Box<Node>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Add,
    Sub,
    Mul,
    Div,
    Rem,
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
    In,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Each {
    All,
    Exists,
    ExistsOne,
    Map,
    Filter,
    TransformList,
    TransformMap,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bind {
    Value,
    OptMap,
    OptFlatMap,
}

/// Type names and function namespaces.
pub const BUILT_IN: &[&str] = &[
    "bool",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "list",
    "map",
    "null_type",
    "type",
    "dyn",
    "cel",
    "optional",
    "optional_type",
    "sets",
    "base64",
    "strings",
    "format",
    "jsonpatch",
    "math",
    "google",
    "Object",
    "JSONPatch",
    "ip",
    "cidr",
];

impl Node {
    pub fn new(expr: Expr, at: usize) -> Self {
        let mut node = Self { expr, at, nested: 0 };
        node.nested = 1 + node.children().iter().map(|child| child.nested).max().unwrap_or_default();
        node
    }

    fn children(&self) -> Vec<&Self> {
        match &self.expr {
            Expr::Literal(_) | Expr::Ident(_) => Vec::new(),
            Expr::Select { of, .. } | Expr::Not(of) | Expr::Negate(of) => vec![of],
            Expr::Index { of, key, .. } => vec![of, key],
            Expr::Call { of, args, .. } => of.iter().map(AsRef::as_ref).chain(args).collect(),
            Expr::List(items) => items.iter().map(|(item, _)| item).collect(),
            Expr::Map(entries) => entries.iter().flat_map(|(key, value, _)| [key, value]).collect(),
            Expr::Struct { fields, .. } => fields.iter().map(|(_, value, _)| value).collect(),
            Expr::And(a, b) | Expr::Or(a, b) | Expr::Binary(_, a, b) => vec![a, b],
            Expr::Choice(a, b, c) => vec![a, b, c],
            Expr::Each { of, bodies, .. } => std::iter::once(of.as_ref()).chain(bodies).collect(),
            Expr::Bind { value, body, .. } => vec![value, body],
        }
    }

    pub fn refers_to(&self, name: &str) -> bool {
        matches!(&self.expr, Expr::Ident(own) if own == name)
            || self.children().iter().any(|child| child.refers_to(name))
    }

    /// Fails on the first undeclared name.
    pub fn check_names(&self, source: &str, known: &mut Vec<String>) -> Result<(), String> {
        match &self.expr {
            Expr::Ident(name) if !known.contains(name) && !BUILT_IN.contains(&name.as_str()) => {
                let message = format!("undeclared reference to '{name}' (in container '')");
                Err(super::parse::format_error(source, self.at, &message))
            }
            Expr::Call { of: None, name, .. } if !super::functions::is_known(name) => {
                let message = format!("undeclared reference to '{name}' (in container '')");
                // Upstream points to the parenthesis.
                Err(super::parse::format_error(source, self.at + name.len(), &message))
            }
            Expr::Each { of, vars, bodies, .. } => {
                of.check_names(source, known)?;
                let before = known.len();
                known.extend(vars.iter().cloned());
                let checked = bodies.iter().try_for_each(|body| body.check_names(source, known));
                known.truncate(before);
                checked
            }
            Expr::Bind { var, value, body, .. } => {
                value.check_names(source, known)?;
                known.push(var.clone());
                let checked = body.check_names(source, known);
                known.pop();
                checked
            }
            _ => self.children().iter().try_for_each(|child| child.check_names(source, known)),
        }
    }
}

impl Node {
    /// Collects errors for invalid regex, duration and timestamp literals.
    pub fn check_literals(&self, found: &mut Vec<(usize, String)>) {
        if let Expr::Call { name, args, .. } = &self.expr
            && let Some(Self { expr: Expr::Literal(Value::String(text)), at, .. }) = args.first()
        {
            let is_valid = match name.as_str() {
                "matches" => regexp::check(text).is_ok(),
                "duration" => time::duration(text).is_some(),
                "timestamp" => time::timestamp(text).is_some(),
                _ => true,
            };
            if !is_valid {
                found.push((*at, format!("invalid {name} argument")));
            }
        }
        self.children().iter().for_each(|child| child.check_literals(found));
    }

    /// The names of a chain such as `self.spec.name`, outermost first; `None` for anything else.
    fn chain(&self) -> Option<Vec<&str>> {
        match &self.expr {
            Expr::Ident(name) => Some(vec![name]),
            Expr::Select { of, field, .. } => {
                let mut chain = of.chain()?;
                chain.push(field);
                Some(chain)
            }
            _ => None,
        }
    }

    /// Finds the fields under the variable `root` whose path `is_known` rejects. Does not descend into them.
    pub(crate) fn undefined_fields(
        &self,
        root: &str,
        is_known: &dyn Fn(&[&str]) -> bool,
        found: &mut Vec<(usize, String)>,
    ) {
        self.children().iter().for_each(|child| child.undefined_fields(root, is_known, found));
        if let Expr::Select { field, test, .. } = &self.expr
            && let Some([of, path @ ..]) = self.chain().as_deref()
            && let [parents @ .., _] = path
            && *of == root
            && !is_known(path)
            && (parents.is_empty() || is_known(parents))
        {
            let at = self.at + if *test { "has".len() } else { 0 };
            found.push((at, format!("undefined field '{field}'")));
        }
    }
}
