//! JSONPath for kubectl and the columns of custom resources: templates with ranges; paths with wildcards, recursion,
//! slices, unions and filters.

macro_rules! error {
    ($($format:tt)*) => { $crate::jsonpath::Error(format!($($format)*)) };
}

macro_rules! ensure {
    ($condition:expr, $($format:tt)*) => { $condition.then_some(()).ok_or_else(|| error!($($format)*))? };
}

pub mod syntax;

use super::Tree;
use syntax::{NESTING_MAX, compare, find_outside, unquote};

/// Values that one search can visit. Each union or recursion in a path multiplies them.
const VISITS_MAX: usize = 100_000_000;
/// The same for a column, which the server evaluates for each row.
const COLUMN_VISITS_MAX: usize = 100_000;

const OPERATORS: [(&str, &str); 6] = [("==", "eq"), ("!=", "ne"), ("<=", "le"), (">=", "ge"), ("<", "lt"), (">", "gt")];

/// An invalid path, or one that does not fit the value.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

type Result<T, E = Error> = std::result::Result<T, E>;

pub struct Template(Vec<Node>);

enum Node {
    Text(String),
    Value(Path),
    Range(Path, Template),
}

pub struct Path(Vec<Step>);

enum Step {
    Literal(Tree),
    Field(String),
    /// `['a.b']`: the field with this name, or else the path.
    Quoted(String, Path),
    Children,
    /// The value and all maps and lists below it.
    Descendants,
    Index(i64),
    Slice(Option<i64>, Option<i64>, usize),
    Union(Vec<Path>),
    /// Without a comparison, the path must exist.
    Filter(Path, Option<(&'static str, Path)>),
}

impl Template {
    pub fn parse(mut text: &str) -> Result<Self> {
        Self::block(&mut text, 0)
    }

    fn block(rest: &mut &str, depth: usize) -> Result<Self> {
        ensure!(depth < NESTING_MAX, "ranges are nested too deeply");
        let mut nodes = Vec::new();
        while let Some((text, after)) = rest.split_once('{') {
            nodes.push(Node::Text(text.into()));
            let end = find_outside(after, "}").ok_or_else(|| error!("unclosed action"))?;
            let action = after[..end].trim();
            *rest = &after[end + 1..];
            if action == "end" {
                ensure!(depth > 0, "not in range, nothing to end");
                return Ok(Self(nodes));
            }
            nodes.push(match action.strip_prefix("range") {
                Some(path) => Node::Range(Path::parse(path)?, Self::block(rest, depth + 1)?),
                None => Node::Value(Path::parse(action)?),
            });
        }
        nodes.push(Node::Text(std::mem::take(rest).into()));
        Ok(Self(nodes))
    }

    /// `show` formats the results of one path.
    pub fn render(&self, value: &Tree, is_strict: bool, show: fn(&[&Tree]) -> String) -> Result<String> {
        let mut out = String::new();
        for node in &self.0 {
            match node {
                Node::Text(text) => out += text,
                Node::Value(path) => out += &show(&path.find(value, is_strict)?),
                Node::Range(path, body) => {
                    for item in path.find(value, is_strict)? {
                        out += &body.render(item, is_strict, show)?;
                    }
                }
            }
        }
        Ok(out)
    }
}

impl Path {
    /// Parses a path whose braces and first dot are optional.
    pub fn relaxed(text: &str) -> Result<Self> {
        let text = text.strip_prefix('{').and_then(|text| text.strip_suffix('}')).unwrap_or(text);
        Self::parse(&format!(".{}", text.strip_prefix('.').unwrap_or(text)))
    }

    pub fn parse(text: &str) -> Result<Self> {
        let text = text.trim();
        ensure!(text.matches('[').count() < NESTING_MAX, "the path is too long");
        if text.starts_with(['"', '\'']) {
            return Ok(Self(vec![Step::Literal(unquote(text)?.into())]));
        }
        if let Ok(literal @ (Tree::Number(_) | Tree::Bool(_))) = serde_json::from_str(text) {
            return Ok(Self(vec![Step::Literal(literal)]));
        }
        let (mut rest, mut steps) = (text.trim_start_matches(['$', '@']), Vec::new());
        while !rest.is_empty() {
            if let Some(inner) = rest.strip_prefix('[') {
                let end = find_outside(inner, "]").ok_or_else(|| error!("unterminated array"))?;
                steps.push(Step::subscript(inner[..end].trim())?);
                rest = &inner[end + 1..];
                continue;
            }
            rest = rest.strip_prefix('.').ok_or_else(|| error!("unrecognized identifier {rest}"))?;
            if rest.starts_with('.') {
                steps.push(Step::Descendants);
                continue;
            }
            let end = rest.match_indices(['.', '[', ' ']).map(|(at, _)| at).find(|at| !rest[..*at].ends_with('\\'));
            let (name, after) = rest.split_at(end.unwrap_or(rest.len()));
            match name {
                "" => (),
                "*" => steps.push(Step::Children),
                _ => steps.push(Step::Field(name.replace('\\', ""))),
            }
            rest = after.trim_start();
        }
        Ok(Self(steps))
    }

    /// The first value at this path that is not `null`.
    pub fn first<'a>(&'a self, root: &'a Tree) -> Option<&'a Tree> {
        let mut budget = COLUMN_VISITS_MAX;
        self.find_from(vec![root], false, &mut budget).ok()?.into_iter().find(|value| !value.is_null())
    }

    /// The plain fields with which the path begins. It looks at nothing outside the value that they lead to.
    pub fn leading_fields(&self) -> impl Iterator<Item = &String> {
        self.0.iter().map_while(|step| if let Step::Field(name) = step { Some(name) } else { None })
    }

    /// With `is_strict`, a missing field is an error.
    pub fn find<'a>(&'a self, root: &'a Tree, is_strict: bool) -> Result<Vec<&'a Tree>> {
        let mut budget = VISITS_MAX;
        self.find_from(vec![root], is_strict, &mut budget)
    }

    fn find_from<'a>(
        &'a self,
        mut values: Vec<&'a Tree>,
        is_strict: bool,
        budget: &mut usize,
    ) -> Result<Vec<&'a Tree>> {
        for step in &self.0 {
            let found = step.apply(&values, is_strict, budget)?;
            if let Step::Field(name) = step {
                ensure!(!is_strict || values.is_empty() || !found.is_empty(), "{name} is not found");
            }
            values = found;
        }
        Ok(values)
    }
}

impl Step {
    fn subscript(mut text: &str) -> Result<Self> {
        if let Some(filter) = text.strip_prefix("?(") {
            let filter = filter.strip_suffix(')').ok_or_else(|| error!("unterminated filter"))?;
            ensure!(
                find_outside(filter, "&&").or(find_outside(filter, "||")).is_none(),
                "a filter can have only one comparison"
            );
            for (symbol, name) in OPERATORS {
                if let Some(at) = find_outside(filter, symbol) {
                    return Ok(Self::Filter(
                        Path::parse(&filter[..at])?,
                        Some((name, Path::parse(&filter[at + symbol.len()..])?)),
                    ));
                }
            }
            ensure!(!filter.contains('='), "unrecognized filter operator in {filter}");
            return Ok(Self::Filter(Path::parse(filter)?, None));
        }
        let mut members = Vec::new();
        while let Some(comma) = find_outside(text, ",") {
            members.push(Self::member(text[..comma].trim())?);
            text = &text[comma + 1..];
        }
        members.push(Self::member(text.trim())?);
        Ok(Self::Union(members))
    }

    fn member(text: &str) -> Result<Path> {
        if text.starts_with(['"', '\'']) {
            let name = text.trim_matches(['"', '\'']);
            let path = Path::parse(&format!(".{name}")).unwrap_or_else(|_| Path(vec![Self::Field(name.into())]));
            return Ok(Path(vec![Self::Quoted(name.into(), path)]));
        }
        if text == "*" {
            return Ok(Path(vec![Self::Children]));
        }
        let bounds: Result<Vec<Option<i64>>, _> =
            text.split(':').map(|part| (!part.is_empty()).then(|| part.parse()).transpose()).collect();
        Ok(Path(vec![match bounds.unwrap_or_default()[..] {
            [index] => Self::Index(index.unwrap_or(0)),
            [start, end] | [start, end, None] => Self::Slice(start, end, 1),
            [start, end, Some(step @ 1..)] => Self::Slice(start, end, step as usize),
            _ => return Err(error!("invalid array index {text}")),
        }]))
    }

    fn apply<'a>(&'a self, values: &[&'a Tree], is_strict: bool, budget: &mut usize) -> Result<Vec<&'a Tree>> {
        let mut found = Vec::new();
        let lists = values
            .iter()
            .filter(|value| !value.is_null())
            .map(|value| value.as_array().ok_or_else(|| error!("the value is not an array")));
        let place = |index: i64, len: usize, limit: usize| {
            let at = usize::try_from(if index < 0 { index + len as i64 } else { index }).ok();
            at.filter(|at| *at < limit).ok_or_else(|| error!("array index out of bounds: index {index}, length {len}"))
        };
        match self {
            Self::Literal(value) => found.push(value),
            Self::Field(name) => found.extend(values.iter().filter_map(|value| value.get(name))),
            Self::Quoted(name, path) => {
                found.extend(values.iter().filter_map(|value| value.get(name)));
                if found.is_empty() {
                    found = path.find_from(values.to_vec(), is_strict, budget)?;
                }
            }
            Self::Children => {
                for value in values {
                    found.extend(children(value));
                    remaining(*budget, found.len())?;
                }
            }
            Self::Descendants => {
                for value in values.iter().filter(|value| value.is_array() || value.is_object()) {
                    found.push(*value);
                    found.extend(self.apply(&children(value), is_strict, budget)?);
                }
            }
            Self::Union(members) => {
                for member in members {
                    found.extend(member.find_from(values.to_vec(), is_strict, budget)?);
                }
            }
            Self::Index(index) => {
                for list in lists {
                    let list = list?;
                    found.push(&list[place(*index, list.len(), list.len())?]);
                }
            }
            Self::Slice(start, end, step) => {
                for list in lists {
                    let list = list?;
                    let [start, end] = [start.unwrap_or(0), end.unwrap_or(list.len() as i64)]
                        .map(|index| place(index, list.len(), list.len() + 1));
                    found.extend(
                        list.get(start?..end?)
                            .ok_or_else(|| error!("the starting index is greater than the ending index"))?
                            .iter()
                            .step_by(*step),
                    );
                    remaining(*budget, found.len())?;
                }
            }
            Self::Filter(left, comparison) => {
                for item in values.iter().flat_map(|value| children(value)) {
                    *budget = remaining(*budget, 1)?;
                    let Some(left) = left.find_from(vec![item], false, budget)?.pop() else { continue };
                    let matches = match comparison {
                        Some((operator, right)) => right
                            .find_from(vec![item], false, budget)?
                            .pop()
                            .map_or(Ok(false), |right| compare(operator, left, right))?,
                        None => true,
                    };
                    found.extend(matches.then_some(item));
                }
            }
        }
        *budget = remaining(*budget, found.len().max(values.len()))?;
        Ok(found)
    }
}

fn children(value: &Tree) -> Vec<&Tree> {
    match value {
        Tree::Array(items) => items.iter().collect(),
        Tree::Object(map) => map.values().collect(),
        _ => Vec::new(),
    }
}

fn remaining(budget: usize, visits: usize) -> Result<usize> {
    budget.checked_sub(visits).ok_or_else(|| error!("the path matches too many values"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::json;

    fn first(path: &str, tree: &Tree) -> Option<Tree> {
        Path::parse(path).ok()?.first(tree).cloned()
    }

    #[test]
    fn fields_indexes_escapes_and_filters_are_found() {
        let tree = json!({
            "metadata": {"annotations": {"example.com/x": "y"}},
            "status": {"conditions": [{"type": "A", "status": "no"}, {"type": "Ready", "status": "True"}]},
        });
        let find = |path: &str| first(path, &tree).unwrap_or_default();
        assert_eq!(find(r".metadata.annotations.example\.com/x"), json!("y"));
        assert_eq!(find(".metadata.annotations['example.com/x']"), json!("y"));
        assert_eq!(find(".status.conditions[0].type"), json!("A"));
        assert_eq!(find(r#".status.conditions[?(@.type=="Ready")].status"#), json!("True"));
        assert_eq!(find(".status.conditions[*].type"), json!("A"));
        assert_eq!(find(".status.nothing"), Tree::Null);
        assert_eq!(find(".status.conditions[-1:].type"), json!("Ready"));
        assert_eq!(find(".status.conditions[?(@.type!='A')].status"), json!("True"));
        assert_eq!(find("..type"), json!("A"));
        assert!(find("x").is_null() && find(".a[b").is_null());
    }

    #[test]
    fn a_column_with_too_many_matches_is_empty() {
        let find = |depth: usize| first(&"[0,0]".repeat(depth), &(0..depth).fold(json!(1), |inner, _| json!([inner])));
        assert_eq!([find(5), find(60)], [Some(json!(1)), None]);
    }
}
