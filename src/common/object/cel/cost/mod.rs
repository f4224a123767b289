//! Static estimation of an expression's worst-case cost, from schemas.
//!
//! CRDs are rejected based on it, so the figures match upstream's exactly, including its quirks: a value's size is
//! looked up by its path from `self`, and the path restarts at a computed value (a filtered list, a literal).

mod decl;
mod library;
mod range;

use super::Program;
use super::ast::{Bind, Each, Expr, Node, Op};
use super::check::Type;
use super::value::Value;
use range::{Range, TRAVERSAL, UNKNOWN, just};

pub use decl::Decl;
use decl::{KEY, Kind};

const MAP: u64 = 30;
const STRUCT: u64 = 40;
const LIST: u64 = 10;

/// An expression's type, as far as it affects cost.
#[derive(Clone, Debug)]
enum ValueType<'d> {
    Dyn,
    Bool,
    Scalar,
    String,
    Bytes,
    List(Box<ValueType<'d>>),
    Map(Box<ValueType<'d>>),
    Declared(&'d Decl),
    /// A type of the library, such as `net.IP`.
    Opaque(&'static str),
}

impl<'d> ValueType<'d> {
    fn declared(decl: &'d Decl) -> Self {
        match &decl.kind {
            Kind::Dyn => Self::Dyn,
            Kind::Bool => Self::Bool,
            Kind::Scalar => Self::Scalar,
            Kind::String => Self::String,
            Kind::Bytes => Self::Bytes,
            Kind::List(items) => Self::list(Self::declared(items)),
            Kind::Map(values) => Self::Map(Box::new(Self::declared(values))),
            Kind::Object(_) => Self::Declared(decl),
        }
    }

    /// Converts a library function's result type.
    fn given(of: &Type<'_>) -> Self {
        match of {
            Type::Bool => Self::Bool,
            Type::Int | Type::Uint | Type::Double | Type::Duration | Type::Timestamp => Self::Scalar,
            Type::String => Self::String,
            Type::Bytes => Self::Bytes,
            Type::List(items) => Self::list(Self::given(items)),
            Type::Optional(inner) if Self::given(inner).is_scalar() => Self::Scalar,
            Type::Opaque(name) => Self::Opaque(name),
            _ => Self::Dyn,
        }
    }

    fn as_type(&self) -> Type<'static> {
        match self {
            Self::Dyn => Type::Dyn,
            Self::Bool => Type::Bool,
            Self::Scalar => Type::Int,
            Self::String => Type::String,
            Self::Bytes => Type::Bytes,
            Self::List(items) => Type::List(Box::new(items.as_type())),
            Self::Map(values) => Type::Map(Box::new(Type::String), Box::new(values.as_type())),
            Self::Declared(_) => Type::Names(Vec::new()),
            Self::Opaque(name) => Type::Opaque(name),
        }
    }

    fn list(items: Self) -> Self {
        Self::List(Box::new(items))
    }

    /// The type of the elements or values.
    fn items(&self) -> Self {
        match self {
            Self::List(items) | Self::Map(items) => (**items).clone(),
            _ => Self::Dyn,
        }
    }

    fn is_list(&self) -> bool {
        matches!(self, Self::List(_))
    }

    fn is_text(&self) -> bool {
        matches!(self, Self::String | Self::Bytes)
    }

    fn is_scalar(&self) -> bool {
        matches!(self, Self::Bool | Self::Scalar)
    }
}

/// A value's position in the schema, relative to `self`.
#[derive(Clone, Copy, Debug)]
enum SchemaPosition<'d> {
    /// Computed by the expression.
    Nowhere,
    At(&'d Decl),
    /// The path is not in the schema.
    Lost,
}

/// The estimate for an expression.
#[derive(Clone, Debug)]
struct Estimate<'d> {
    cost: Range,
    of: ValueType<'d>,
    place: SchemaPosition<'d>,
    size: Option<Range>,
    /// The size of a computed list's elements, or of a map's values.
    entries: Option<Range>,
    /// The value of an integer literal.
    count: Option<u64>,
}

impl Estimate<'_> {
    /// The size of a list element, from the schema if possible.
    fn element_size(&self) -> Range {
        match self.place {
            SchemaPosition::At(decl) => decl.items().map_or(UNKNOWN, |items| Range { min: 0, max: items.max }),
            _ if self.of.items().is_scalar() => just(1),
            _ => UNKNOWN,
        }
    }
}

impl Program {
    /// The worst-case cost, with `self` and `oldSelf` declared as `about`.
    pub fn cost_max(&self, about: &Decl) -> u64 {
        CostEstimator { root: about, locals: Vec::new() }.estimate(&self.root).cost.max
    }
}

/// A variable of a macro.
struct Local<'d> {
    name: String,
    of: ValueType<'d>,
    place: SchemaPosition<'d>,
    size: Option<Range>,
    entries: Option<Range>,
}

struct CostEstimator<'d> {
    root: &'d Decl,
    /// The innermost last.
    locals: Vec<Local<'d>>,
}

impl<'d> CostEstimator<'d> {
    fn estimate(&mut self, node: &Node) -> Estimate<'d> {
        match &node.expr {
            Expr::Literal(value) => self.made(just(0), literal(value), Some(just(literal_size(value)))).counted(value),
            Expr::Ident(name) => self.ident(name),
            Expr::Select { of, field, test, optional } => {
                let inner = self.estimate(of);
                if *test {
                    return self.made(inner.cost, ValueType::Bool, None);
                }
                if *optional {
                    return self.made(inner.cost.plus(just(1)), ValueType::Dyn, None);
                }
                self.select(inner, field)
            }
            Expr::Index { of, key, .. } => {
                let (of, key) = (self.estimate(of), self.estimate(key));
                let cost = just(1).plus(of.cost).plus(key.cost);
                let place = self.step(of.place, Decl::items);
                let placed = self.placed(place, of.of.items(), None);
                Estimate { cost, size: of.entries.or(placed.size), ..placed }
            }
            Expr::Call { of, name, args } => self.call(of.as_deref(), name, args),
            Expr::List(items) => {
                let items: Vec<Estimate<'d>> = items.iter().map(|(item, _)| self.estimate(item)).collect();
                let cost = items.iter().fold(just(LIST), |sum, item| sum.plus(item.cost));
                let of = ValueType::list(items.first().map_or(ValueType::Dyn, |item| item.of.clone()));
                let entries = items.iter().map(|item| item.size.unwrap_or(UNKNOWN)).reduce(Range::or);
                let size = just(items.len() as u64);
                Estimate { entries: Some(entries.unwrap_or(just(0))), ..self.made(cost, of, Some(size)) }
            }
            Expr::Map(entries) => {
                let (mut cost, mut values, mut of) = (just(MAP), None::<Range>, ValueType::Dyn);
                for (key, value, _) in entries {
                    let (key, value) = (self.estimate(key), self.estimate(value));
                    cost = cost.plus(key.cost).plus(value.cost);
                    let size = value.size.unwrap_or(UNKNOWN);
                    values = Some(values.map_or(size, |known| known.or(size)));
                    of = value.of;
                }
                let size = just(entries.len() as u64);
                let made = self.made(cost, ValueType::Map(Box::new(of)), Some(size));
                Estimate { entries: Some(values.unwrap_or(just(0))), ..made }
            }
            Expr::Struct { fields, .. } => {
                let cost = fields.iter().fold(just(STRUCT), |sum, (_, value, _)| sum.plus(self.estimate(value).cost));
                self.made(cost, ValueType::Dyn, None)
            }
            Expr::And(a, b) | Expr::Or(a, b) => {
                let (a, b) = (self.estimate(a), self.estimate(b));
                // The second operand may be short-circuited.
                let cost = Range { min: a.cost.min, max: a.cost.max.saturating_add(b.cost.max) };
                self.made(cost, ValueType::Bool, None)
            }
            Expr::Not(of) => {
                let cost = self.estimate(of).cost.plus(just(1));
                self.made(cost, ValueType::Bool, None)
            }
            Expr::Negate(of) if matches!(of.expr, Expr::Literal(_)) => {
                self.made(just(0), ValueType::Scalar, Some(just(1)))
            }
            Expr::Negate(of) => {
                let cost = self.estimate(of).cost.plus(just(1));
                self.made(cost, ValueType::Scalar, None)
            }
            Expr::Choice(condition, a, b) => {
                let [condition, a, b] = [condition, a, b].map(|node| self.estimate(node));
                let cost = condition.cost.plus(a.cost.or(b.cost));
                let size = a.size.unwrap_or(UNKNOWN).or(b.size.unwrap_or(UNKNOWN));
                let entries = a.entries.zip(b.entries).map(|(a, b)| a.or(b));
                Estimate { entries, ..self.made(cost, a.of, Some(size)) }
            }
            Expr::Binary(op, a, b) => {
                let (a, b) = (self.estimate(a), self.estimate(b));
                self.binary(*op, a, b)
            }
            Expr::Each { of, what, vars, bodies } => self.each(of, *what, vars, bodies),
            Expr::Bind { kind, var, value, body } => self.bind(*kind, var, value, body),
        }
    }

    /// A computed value.
    fn made(&self, cost: Range, of: ValueType<'d>, size: Option<Range>) -> Estimate<'d> {
        let size = size.or_else(|| of.is_scalar().then_some(just(1)));
        Estimate { cost, of, place: SchemaPosition::Nowhere, size, entries: None, count: None }
    }

    /// A value with a schema position. The schema's size takes precedence over `known`.
    fn placed(&self, place: SchemaPosition<'d>, of: ValueType<'d>, known: Option<Range>) -> Estimate<'d> {
        let declared = match place {
            SchemaPosition::At(decl) => Some(Range { min: 0, max: decl.max }),
            SchemaPosition::Nowhere | SchemaPosition::Lost => None,
        };
        let size = declared.or_else(|| of.is_scalar().then_some(just(1))).or(known);
        Estimate { cost: just(0), of, place, size, entries: None, count: None }
    }

    /// Descends one level. For a computed value the path restarts at the root.
    fn step(&self, place: SchemaPosition<'d>, down: impl Fn(&'d Decl) -> Option<&'d Decl>) -> SchemaPosition<'d> {
        match place {
            SchemaPosition::Nowhere => SchemaPosition::At(self.root),
            SchemaPosition::At(decl) => down(decl).map_or(SchemaPosition::Lost, SchemaPosition::At),
            SchemaPosition::Lost => SchemaPosition::Lost,
        }
    }

    fn ident(&self, name: &str) -> Estimate<'d> {
        match self.locals.iter().rev().find(|local| local.name == name) {
            Some(local) => Estimate {
                cost: just(1),
                entries: local.entries,
                ..self.placed(local.place, local.of.clone(), local.size)
            },
            None => Estimate {
                cost: just(1),
                ..self.placed(SchemaPosition::At(self.root), ValueType::declared(self.root), None)
            },
        }
    }

    fn select(&self, inner: Estimate<'d>, field: &str) -> Estimate<'d> {
        let name = super::unescape(field);
        let of = match &inner.of {
            ValueType::Declared(decl) => decl.field(&name).map_or(ValueType::Dyn, ValueType::declared),
            ValueType::Map(values) => (**values).clone(),
            _ => ValueType::Dyn,
        };
        let cost = if matches!(inner.of, ValueType::Declared(_) | ValueType::Map(_)) { just(1) } else { just(0) };
        let place = self.step(inner.place, |decl| decl.field(&name));
        Estimate { cost: inner.cost.plus(cost), ..self.placed(place, of, None) }
    }

    fn call(&mut self, target: Option<&Node>, name: &str, args: &[Node]) -> Estimate<'d> {
        let args: Vec<Estimate<'d>> = args.iter().map(|arg| self.estimate(arg)).collect();
        if let ("dyn", None, [of]) = (name, target, args.as_slice()) {
            return Estimate {
                cost: of.cost.plus(just(1)),
                of: ValueType::Dyn,
                place: SchemaPosition::Nowhere,
                ..of.clone()
            };
        }
        let target = target.map(|target| self.estimate(target));
        let called = library::call(name, target.as_ref(), &args);
        let cost = target.iter().chain(&args).fold(called.cost, |sum, part| sum.plus(part.cost));
        self.made(cost, called.of, called.size)
    }

    fn binary(&self, op: Op, a: Estimate<'d>, b: Estimate<'d>) -> Estimate<'d> {
        let sides = a.cost.plus(b.cost);
        let (left, right) = (a.size.unwrap_or(UNKNOWN), b.size.unwrap_or(UNKNOWN));
        let compared = || {
            let max = left.max.min(right.max);
            Range { min: u64::from(max > 0), max }.scaled(TRAVERSAL)
        };
        let is_open = matches!(a.of, ValueType::Dyn) && matches!(b.of, ValueType::Dyn);
        let is_text = a.of.is_text() || b.of.is_text();
        if op == Op::Eq
            && let Some(own) = library::equality(&a, &b)
        {
            return self.made(sides.plus(own), ValueType::Bool, None);
        }
        match op {
            Op::Eq | Op::Ne => self.made(sides.plus(compared()), ValueType::Bool, None),
            Op::Lt | Op::Le | Op::Gt | Op::Ge => {
                let own = if is_text {
                    compared()
                } else if is_open {
                    compared().or(just(1))
                } else {
                    just(1)
                };
                self.made(sides.plus(own), ValueType::Bool, None)
            }
            Op::In => {
                let own = match &b.of {
                    of if of.is_list() => right,
                    ValueType::Dyn => right.or(just(1)),
                    _ => just(1),
                };
                self.made(sides.plus(own), ValueType::Bool, None)
            }
            Op::Add => {
                let joined = left.plus(right);
                let entries = a.entries.zip(b.entries).map(|(a, b)| a.or(b));
                let is_list = a.of.is_list() || b.of.is_list();
                let (own, size) = match (is_text, is_list) {
                    (true, _) => (joined.scaled(TRAVERSAL), Some(joined)),
                    (false, true) => (just(1), Some(joined)),
                    _ if is_open => (joined.scaled(TRAVERSAL).or(just(1)), Some(joined)),
                    _ => (just(1), None),
                };
                let of = if matches!(a.of, ValueType::Dyn) { b.of } else { a.of };
                Estimate { entries, ..self.made(sides.plus(own), of, size) }
            }
            Op::Sub | Op::Mul | Op::Div | Op::Rem => self.made(sides.plus(just(1)), ValueType::Scalar, None),
        }
    }

    /// Each iteration of a comprehension costs its loop condition and its accumulator step.
    fn each(&mut self, of: &Node, what: Each, vars: &[String], bodies: &[Node]) -> Estimate<'d> {
        let over = self.estimate(of);
        let keys = Local {
            name: String::new(),
            of: ValueType::String,
            place: SchemaPosition::Nowhere,
            size: None,
            entries: None,
        };
        let is_list = over.of.is_list();
        let element = |name: &str| Local {
            name: name.to_owned(),
            of: over.of.items(),
            place: self.step(over.place, Decl::items),
            size: over.entries,
            ..keys.clone()
        };
        let key = |name: &str| {
            let to_key = |decl: &'d Decl| matches!(decl.kind, Kind::Map(_)).then_some(&KEY);
            let of = if is_list { ValueType::Scalar } else { ValueType::String };
            Local { name: name.to_owned(), of, place: self.step(over.place, to_key), ..keys.clone() }
        };
        let bound: Vec<Local<'d>> = match vars {
            [one] if is_list || matches!(over.of, ValueType::Dyn) => vec![element(one)],
            [one] => vec![key(one)],
            [first, second, ..] => vec![key(first), element(second)],
            [] => Vec::new(),
        };
        let before = self.locals.len();
        self.locals.extend(bound);
        let bodies: Vec<Estimate<'d>> = bodies.iter().map(|body| self.estimate(body)).collect();
        let variable = vars.first().map(|name| self.ident(name));
        self.locals.truncate(before);

        let count = over.size.unwrap_or(UNKNOWN);
        let last = bodies.last().map_or(just(0), |body| body.cost);
        let condition = bodies.first().map_or(just(0), |body| body.cost);
        let if_so = |does: Range| condition.plus(does.or(just(1)));
        let (own, step) = match what {
            Each::All => (1, Range { min: 1, max: last.max.saturating_add(1) }.plus(just(2))),
            Each::Exists => (1, Range { min: 1, max: last.max.saturating_add(1) }.plus(just(3))),
            Each::ExistsOne => (2, if_so(just(2))),
            Each::Filter => (LIST + 1, if_so(just(LIST + 3))),
            Each::Map | Each::TransformList if bodies.len() > 1 => (LIST + 1, if_so(last.plus(just(LIST + 2)))),
            Each::Map | Each::TransformList => (LIST + 1, last.plus(just(LIST + 2))),
            Each::TransformMap => (MAP + 1, last.plus(just(3))),
        };
        let cost = over.cost.plus(just(own)).plus(count.times(step));
        let made = |of: ValueType<'d>, from: Option<&Estimate<'d>>| {
            let entries = from.map(|from| just(0).or(from.size.unwrap_or(UNKNOWN)));
            Estimate { entries, ..self.made(cost, of, Some(count)) }
        };
        match what {
            Each::All | Each::Exists | Each::ExistsOne => self.made(cost, ValueType::Bool, Some(just(1))),
            Each::Filter => made(ValueType::list(over.of.items()), variable.as_ref()),
            Each::Map | Each::TransformList => {
                let of = bodies.last().map_or(ValueType::Dyn, |body| body.of.clone());
                made(ValueType::list(of), bodies.last())
            }
            Each::TransformMap => {
                let of = bodies.last().map_or(ValueType::Dyn, |body| body.of.clone());
                self.made(cost, ValueType::Map(Box::new(of)), Some(count))
            }
        }
    }

    fn bind(&mut self, kind: Bind, var: &str, value: &Node, body: &Node) -> Estimate<'d> {
        let value = self.estimate(value);
        let is_plain = kind == Bind::Value;
        self.locals.push(Local {
            name: var.to_owned(),
            of: if is_plain { value.of.clone() } else { ValueType::Dyn },
            place: if is_plain { value.place } else { SchemaPosition::Nowhere },
            size: value.size.filter(|_| is_plain),
            entries: value.entries.filter(|_| is_plain),
        });
        let inner = self.estimate(body);
        self.locals.pop();
        let cost = value.cost.plus(inner.cost).plus(just(LIST));
        if is_plain {
            return Estimate { cost, place: SchemaPosition::Nowhere, count: None, ..inner };
        }
        // The macro tests for a value, unwraps it and wraps the result.
        let wrapped = if kind == Bind::OptMap { 1 } else { 0 };
        let cost = value.cost.plus(just(1)).plus(just(1).or(cost.plus(just(1 + wrapped))));
        self.made(cost, ValueType::Dyn, None)
    }
}

impl Estimate<'_> {
    fn counted(mut self, value: &Value) -> Self {
        self.count = match value {
            Value::Int(number) => u64::try_from(*number).ok(),
            _ => None,
        };
        self
    }
}

impl Clone for Local<'_> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), of: self.of.clone(), ..*self }
    }
}

fn literal<'d>(value: &Value) -> ValueType<'d> {
    match value {
        Value::Bool(_) => ValueType::Bool,
        Value::String(_) => ValueType::String,
        Value::Bytes(_) => ValueType::Bytes,
        Value::Int(_) | Value::Uint(_) | Value::Double(_) => ValueType::Scalar,
        _ => ValueType::Dyn,
    }
}

fn literal_size(value: &Value) -> u64 {
    match value {
        Value::String(text) => text.chars().count() as u64,
        Value::Bytes(bytes) => bytes.len() as u64,
        _ => 1,
    }
}

#[cfg(test)]
mod tests;
