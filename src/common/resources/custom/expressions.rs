//! Evaluation of CEL rules (`x-kubernetes-validations`) on custom objects.
//!
//! The rules of a schema see the value as `self` and the old value as `oldSelf`. A rule that uses `oldSelf` is only
//! evaluated if there is an old value. Ratcheting: an unchanged value that violates a rule causes a warning instead of
//! an error.

use std::collections::BTreeMap;
use std::sync::Arc;

use skiff_object::Quoted;
use skiff_object::cel::{Budget, Env, OVER_BUDGET, OVER_LIMIT, Program, Value};
use skiff_object::field::{ErrorType, FieldErrors, path_key};
use skiff_object::schema::custom::{OldItems, Props, Rule, is_unchanged};
use skiff_object::tree::{Map, Tree, TreePath};

const MESSAGE_BYTES_MAX: usize = 5 * 1024;

/// Evaluates every rule of `schema` on `value`.
pub fn check(value: &Tree, old: Option<&Tree>, schema: &Props, errors: &mut FieldErrors) {
    evaluate(value, old, schema, true, errors);
}

/// Like [`check`], for a part of an object.
pub fn check_part(value: &Tree, old: Option<&Tree>, schema: &Props, errors: &mut FieldErrors) {
    evaluate(value, old, schema, false, errors);
}

fn evaluate(value: &Tree, old: Option<&Tree>, schema: &Props, is_root: bool, errors: &mut FieldErrors) {
    let mut checking = Evaluator { budget: Budget::new(Budget::PER_OBJECT), errors, exhausted: false };
    let nearest = old.map(|old| (old, value, schema));
    checking.walk(Correlated { value, old, nearest }, schema, "", is_root);
}

/// A value and its old value.
#[derive(Clone, Copy)]
struct Correlated<'t> {
    value: &'t Tree,
    old: Option<&'t Tree>,
    /// The innermost enclosing value that has an old value: the value itself if it has one.
    nearest: Option<(&'t Tree, &'t Tree, &'t Props)>,
}

impl<'t> Correlated<'t> {
    fn inner(self, value: &'t Tree, old: Option<&'t Tree>, schema: &'t Props) -> Self {
        Self { value, old, nearest: old.map(|old| (old, value, schema)).or(self.nearest) }
    }

    /// Whether the value is unchanged.
    fn is_unchanged(self) -> bool {
        self.nearest.is_some_and(|(old, value, schema)| is_unchanged(value, old, schema))
    }
}

struct Evaluator<'e> {
    budget: Budget,
    errors: &'e mut FieldErrors,
    exhausted: bool,
}

impl Evaluator<'_> {
    fn walk<'t>(&mut self, spot: Correlated<'t>, schema: &'t Props, path: &str, is_root: bool) {
        let Correlated { value, old, .. } = spot;
        if value.is_null() || self.exhausted || self.errors.is_full() {
            return;
        }
        if !schema.validations.is_empty() {
            self.rules(spot, schema, path, is_root);
        }
        match value {
            Tree::Object(map) => {
                for (key, inner) in map {
                    let Some(child) = schema.child(key).filter(|child| child.any(&has_rules)) else { continue };
                    let here = match (schema.properties.contains_key(key.as_str()), path) {
                        (true, "") => key.to_string(),
                        (true, path) => format!("{path}.{key}"),
                        (false, path) => format!("{path}[{}]", path_key(key)),
                    };
                    let mut below = spot.inner(inner, old.and_then(|old| old.get(key)), child);
                    if is_root && matches!(key.as_str(), "apiVersion" | "kind") {
                        below.nearest = None; // both are converted to one version
                    }
                    self.walk(below, child, &here, false);
                }
            }
            Tree::Array(list) => {
                let Some(items) = schema.items.as_deref().filter(|items| items.any(&has_rules)) else { return };
                let old_items = OldItems::of(old, schema);
                for (at, item) in list.iter().enumerate() {
                    let before = old_items.find(item);
                    self.walk(spot.inner(item, before, items), items, &format!("{path}[{at}]"), false);
                }
            }
            _ => (),
        }
    }

    fn rules(&mut self, spot: Correlated<'_>, schema: &Props, path: &str, is_root: bool) {
        let typed = |tree: &Tree| Value::typed(&if is_root { visible(tree, schema) } else { tree.clone() }, schema);
        let (own, before) = (typed(spot.value), spot.old.map(typed));
        for rule in &schema.validations {
            if self.exhausted {
                return;
            }
            self.rule(rule, spot, (&own, before.as_ref()), schema, path);
        }
    }

    fn rule(
        &mut self,
        rule: &Rule,
        spot: Correlated<'_>,
        (own, before): (&Value, Option<&Value>),
        schema: &Props,
        path: &str,
    ) {
        let place = if path.is_empty() { "<nil>".to_owned() } else { path.to_owned() };
        let kind = schema.r#type.as_str();
        let compiled = rule.compiled();
        let program = match &compiled.rule {
            Ok(program) => program,
            Err(error) => return self.errors.invalid(place, kind, format!("rule compile error: {error}")),
        };
        let is_optional = rule.optional_old_self == Some(true);
        let uses_old = program.refers_to("oldSelf");
        if uses_old && before.is_none() && !is_optional {
            return;
        }
        let mut vars = BTreeMap::from([("self".to_owned(), own.clone())]);
        match (before, is_optional) {
            (before, true) => drop(vars.insert("oldSelf".into(), Value::Optional(before.cloned().map(Arc::new)))),
            (Some(before), false) => drop(vars.insert("oldSelf".into(), before.clone())),
            (None, false) => (),
        }
        let env = Env { vars, ..Env::default() };
        match program.run(&env, &self.budget) {
            Ok(Value::Bool(true)) => return,
            Ok(_) => (),
            Err(error) => return self.failed(&error, rule, place, kind),
        }
        let broken = self.broken(rule, compiled.message.as_ref(), &env, spot.value, schema, path);
        if !uses_old && spot.is_unchanged() {
            self.errors.tolerate(broken);
        } else {
            self.errors.append(broken);
        }
    }

    /// The error for a violated rule, with the reason, message and field path from the schema.
    fn broken(
        &mut self,
        rule: &Rule,
        message: Option<&Program>,
        env: &Env<'_>,
        value: &Tree,
        schema: &Props,
        path: &str,
    ) -> FieldErrors {
        let mut broken = FieldErrors::default();
        let kind = schema.r#type.as_str();
        let error_message = match message.map(|message| self.message(message, rule, env)) {
            None => Ok(None),
            Some(error_message) => error_message,
        };
        let place = match (path, rule.field_path.as_str()) {
            ("", "") => "<nil>".to_owned(),
            (path, "") => path.to_owned(),
            ("", below) => below.trim_start_matches('.').to_owned(),
            (path, below) => format!("{path}.{}", below.trim_start_matches('.')),
        };
        let detail = match error_message {
            Ok(error_message) => error_message.unwrap_or_else(|| match rule.message.trim() {
                "" => format!("failed rule: {}", rule.rule.trim()),
                message => message.to_owned(),
            }),
            Err(why) => {
                self.exhausted = true;
                broken.invalid(place, kind, why);
                return broken;
            }
        };
        let shown = (!matches!(kind, "object" | "array")).then(|| value.clone());
        match rule.reason.as_deref() {
            Some("FieldValueForbidden") => broken.forbidden(place, detail),
            Some("FieldValueRequired") => broken.required(place, detail),
            Some("FieldValueDuplicate") => broken.push(ErrorType::Duplicate, place, "", shown),
            _ => broken.push(ErrorType::Invalid, place, detail, shown),
        }
        broken
    }

    fn failed(&mut self, error: &str, rule: &Rule, place: String, kind: &str) {
        let error_message = if rule.message.is_empty() { rule.rule.trim() } else { rule.message.trim() };
        self.exhausted = error == OVER_BUDGET || error == OVER_LIMIT;
        let detail = match error {
            OVER_BUDGET => OVER_BUDGET.to_owned(),
            OVER_LIMIT => format!(
                "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {error_message}"
            ),
            _ if error.starts_with("no such overload") => format!(
                "'{error}': call arguments did not match a supported operator, function or macro signature for rule: {error_message}"
            ),
            _ => format!("{error} evaluating rule: {error_message}"),
        };
        self.errors.invalid(place, kind, detail);
    }

    /// The result of `messageExpression` if it is a valid message. Exceeding the cost limit is an error.
    fn message(&self, program: &Program, rule: &Rule, env: &Env<'_>) -> Result<Option<String>, String> {
        let value = match program.run(env, &self.budget) {
            Ok(value) => value,
            Err(why) if why == OVER_BUDGET => {
                return Err(OVER_BUDGET.replacen("validation", "messageExpression evaluation", 1));
            }
            Err(why) if why == OVER_LIMIT => {
                return Err(format!(
                    "no further validation rules will be run due to call cost exceeds limit for messageExpression: {}",
                    Quoted(&rule.message_expression)
                ));
            }
            Err(_) => return Ok(None),
        };
        let text = value.str().unwrap_or_default().trim();
        let is_fit = !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
        Ok(is_fit.then(|| text.to_owned()))
    }
}

fn has_rules(schema: &Props) -> bool {
    !schema.validations.is_empty()
}

/// Rules see only `name` and `generateName` of an object's metadata.
fn visible(tree: &Tree, schema: &Props) -> Tree {
    let mut seen = tree.clone();
    if !schema.properties.contains_key("metadata") || tree.has("metadata") {
        let mut meta = Map::new();
        for name in ["name", "generateName"] {
            if let Some(value) = tree.at(&format!("metadata.{name}")) {
                meta.insert(name.into(), value.clone());
            }
        }
        seen.set("metadata", Tree::Object(meta));
    }
    seen
}

#[cfg(test)]
#[path = "expressions_tests.rs"]
mod tests;
