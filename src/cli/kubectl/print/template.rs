//! Go templates: pipelines, variables, `if`, `with` and `range`. Named templates are not supported.

use super::functions;
use crate::fields::go_value;
use crate::prelude::*;
use skiff_object::jsonpath::syntax::{NESTING_MAX, find_outside, find_where, unquote};
use skiff_object::schema::is_empty;

pub struct Template(Vec<Node>);

enum Node {
    Text(String),
    Action(Pipeline),
    Block { keyword: String, pipeline: Pipeline, body: Vec<Node>, otherwise: Vec<Node> },
}

struct Pipeline {
    variables: Vec<String>,
    /// `=` instead of `:=`.
    reassigns: bool,
    value: Expression,
}

enum Expression {
    Literal(Tree),
    /// A variable, or the dot if the name is empty, and a chain of fields.
    Variable(String, String),
    Fields(Box<Expression>, String),
    Call(String, Vec<Expression>),
}

struct Renderer {
    out: String,
    variables: Vec<(String, Tree)>,
    is_strict: bool,
}

impl Template {
    pub fn parse(mut text: &str) -> Result<Self> {
        let (nodes, terminator) = nodes(&mut text, 0)?;
        ensure!(terminator.is_empty(), "unexpected {{{{{terminator}}}}}");
        Ok(Self(nodes))
    }

    /// With `is_strict`, a missing field is an error.
    pub fn render(&self, object: &Tree, is_strict: bool) -> Result<String> {
        let mut renderer = Renderer { out: String::new(), variables: vec![("$".into(), object.clone())], is_strict };
        renderer.render(&self.0, object)?;
        Ok(renderer.out)
    }
}

/// Parses up to `end`, `else` or the end of the text. Returns that action with the nodes.
fn nodes<'a>(rest: &mut &'a str, depth: usize) -> Result<(Vec<Node>, &'a str)> {
    ensure!(depth < NESTING_MAX, "blocks are nested too deeply");
    let mut nodes = Vec::new();
    while let Some((text, after)) = rest.split_once("{{") {
        let trimmed = after.strip_prefix('-').filter(|after| after.starts_with(char::is_whitespace));
        let (text, after) = trimmed.map_or((text, after), |after| (text.trim_end(), after));
        nodes.push(Node::Text(text.into()));
        let is_comment = after.trim_start().starts_with("/*");
        let after = if is_comment { after.split_once("*/").context("unclosed comment")?.1 } else { after };
        let (action, after) = after.split_at(find_outside(after, "}}").context("unclosed action")?);
        *rest = if action.ends_with('-') { after[2..].trim_start() } else { &after[2..] };
        let action = action.trim_end_matches('-').trim();
        match keyword(action).0 {
            _ if is_comment => (),
            "end" | "else" => return Ok((nodes, action)),
            "if" | "with" | "range" => nodes.push(block(action, rest, depth + 1)?),
            _ => nodes.push(Node::Action(pipeline(action)?)),
        }
    }
    nodes.push(Node::Text(std::mem::take(rest).into()));
    Ok((nodes, ""))
}

fn keyword(action: &str) -> (&str, &str) {
    action.split_at(action.find(|c: char| !c.is_alphanumeric()).unwrap_or(action.len()))
}

fn block(action: &str, rest: &mut &str, depth: usize) -> Result<Node> {
    let (name, condition) = keyword(action);
    ensure!(matches!(name, "if" | "with" | "range"), "unexpected {name:?} after else");
    let (body, terminator) = nodes(rest, depth)?;
    let (otherwise, terminator) = match keyword(terminator) {
        ("else", "") => nodes(rest, depth)?,
        ("else", chained) => (vec![block(chained.trim(), rest, depth + 1)?], "end"),
        _ => (Vec::new(), terminator),
    };
    ensure!(terminator == "end", "{name} has no end");
    Ok(Node::Block { keyword: name.into(), pipeline: pipeline(condition)?, body, otherwise })
}

fn pipeline(text: &str) -> Result<Pipeline> {
    ensure!(text.matches(['(', '|']).count() < NESTING_MAX, "the pipeline is too long");
    let (names, value) = find_outside(text, "=").map_or(("", text), |at| (&text[..at], &text[at + 1..]));
    let variables = names.trim_end_matches(':').split_terminator(',').map(|name| name.trim().to_owned()).collect();
    Ok(Pipeline { variables, reassigns: !names.ends_with(':'), value: expression(value, None)? })
}

/// Parses commands that are separated by `|`. `piped` is the last argument of the first.
fn expression(text: &str, piped: Option<Expression>) -> Result<Expression> {
    if let Some(at) = find_outside(text, "|") {
        return expression(&text[at + 1..], Some(expression(&text[..at], piped)?));
    }
    let (mut rest, mut operands) = (text.trim(), Vec::new());
    while !rest.is_empty() {
        let (word, after) =
            rest.split_at(find_where(rest, &|rest| rest.starts_with(char::is_whitespace)).unwrap_or(rest.len()));
        operands.push(operand(word)?);
        rest = after.trim_start();
    }
    ensure!(!operands.is_empty(), "missing value for command");
    operands.extend(piped);
    match operands.remove(0) {
        Expression::Call(name, _) => Ok(Expression::Call(name, operands)),
        value if operands.is_empty() => Ok(value),
        _ => bail!("can't give argument to non-function {}", text.trim()),
    }
}

fn operand(word: &str) -> Result<Expression> {
    Ok(match word.as_bytes()[0] {
        b'"' | b'`' => Expression::Literal(unquote(word)?.into()),
        b'(' => {
            let (inner, fields) = word[1..].rsplit_once(')').context("unclosed left paren")?;
            Expression::Fields(Box::new(expression(inner, None)?), fields.into())
        }
        b'.' | b'$' => {
            let (name, fields) = word.split_once('.').unwrap_or((word, ""));
            Expression::Variable(name.into(), fields.into())
        }
        _ if word == "nil" => Expression::Literal(Tree::Null),
        _ if functions::NAMES.contains(&word) => Expression::Call(word.into(), Vec::new()),
        _ => Expression::Literal(serde_json::from_str(word).map_err(|_| anyhow!("function {word:?} not defined"))?),
    })
}

impl Renderer {
    fn render(&mut self, nodes: &[Node], dot: &Tree) -> Result<()> {
        for node in nodes {
            match node {
                Node::Text(text) => self.out += text,
                Node::Action(pipeline) => match self.evaluate(&pipeline.value, dot)? {
                    value if !pipeline.variables.is_empty() => self.bind(pipeline, &[&value])?,
                    Tree::Null => self.out += "<no value>",
                    value => self.out += &go_value(&value),
                },
                Node::Block { keyword, pipeline, body, otherwise } => {
                    let (scope, value) = (self.variables.len(), self.evaluate(&pipeline.value, dot)?);
                    self.bind(pipeline, &[&value])?;
                    match keyword.as_str() {
                        _ if is_empty(&value) => self.render(otherwise, dot)?,
                        "if" => self.render(body, dot)?,
                        "with" => self.render(body, &value)?,
                        _ => self.range(pipeline, body, &value)?,
                    }
                    self.variables.truncate(scope);
                }
            }
        }
        Ok(())
    }

    fn range(&mut self, pipeline: &Pipeline, body: &[Node], value: &Tree) -> Result<()> {
        let entries: Vec<(Tree, &Tree)> = match value {
            Tree::Array(items) => items.iter().enumerate().map(|(at, item)| (at.into(), item)).collect(),
            Tree::Object(map) => map.iter().map(|(key, item)| (key.as_str().into(), item)).collect(),
            _ => bail!("range can't iterate over {value}"),
        };
        let scope = self.variables.len();
        for (key, item) in entries {
            self.bind(pipeline, &[&key, item])?;
            self.render(body, item)?;
            self.variables.truncate(scope);
        }
        Ok(())
    }

    /// Assigns the last of `values` to the pipeline's variables.
    fn bind(&mut self, pipeline: &Pipeline, values: &[&Tree]) -> Result<()> {
        for (name, value) in pipeline.variables.iter().rev().zip(values.iter().rev()) {
            if !pipeline.reassigns {
                self.variables.push((name.clone(), Tree::Null));
            }
            let at = self.variable(name)?;
            self.variables[at].1 = (*value).clone();
        }
        Ok(())
    }

    fn variable(&self, name: &str) -> Result<usize> {
        self.variables
            .iter()
            .rposition(|(other, _)| other == name)
            .ok_or_else(|| anyhow!("undefined variable {name:?}"))
    }

    fn evaluate(&self, expression: &Expression, dot: &Tree) -> Result<Tree> {
        match expression {
            Expression::Literal(value) => Ok(value.clone()),
            Expression::Variable(name, fields) if name.is_empty() => self.fields(dot, fields),
            Expression::Variable(name, fields) => self.fields(&self.variables[self.variable(name)?].1, fields),
            Expression::Fields(inner, fields) => self.fields(&self.evaluate(inner, dot)?, fields),
            Expression::Call(name, args) if name == "and" || name == "or" => {
                let mut value = Tree::Null;
                for arg in args {
                    value = self.evaluate(arg, dot)?;
                    if is_empty(&value) != (name == "or") {
                        break;
                    }
                }
                Ok(value)
            }
            Expression::Call(name, args) => {
                functions::call(name, &args.iter().map(|arg| self.evaluate(arg, dot)).collect::<Result<Vec<_>>>()?)
            }
        }
    }

    fn fields(&self, mut value: &Tree, fields: &str) -> Result<Tree> {
        for field in fields.split('.').filter(|field| !field.is_empty()) {
            ensure!(value.is_object() || value.is_null(), "can't evaluate field {field}: the value is not a map");
            ensure!(!self.is_strict || value.get(field).is_some(), "map has no entry for key {field:?}");
            value = &value[field];
        }
        Ok(value.clone())
    }
}
