//! Cost limits of a definition's CEL rules: each rule's estimated cost times its maximum number of evaluations
//! for one object, and the sum of all rules.

use super::schema_checks::TYPES;
use crate::check::Field;
use skiff_object::cel::Decl;
use skiff_object::field::FieldErrors;

/// Upstream's limit for one expression.
const RULE_MAX: u64 = 10_000_000;
/// Upstream's limit for all rules of a schema.
const TOTAL_MAX: u64 = 100_000_000;
/// Number of the most expensive rules that the error about the total cost lists.
const NAMED_MAX: usize = 4;

/// Position of a schema within the whole, as far as it affects the cost and the validation of its rules.
#[derive(Clone)]
pub struct SchemaContext {
    /// Maximum number of values of this schema in one object; `None` if only the request size limits it.
    count_max: Option<u64>,
    /// Path of the outermost schema below which old values cannot be correlated.
    pub uncorrelated: Option<String>,
    /// Whether an enclosing schema has rules.
    is_below_rules: bool,
    /// Whether an enclosing schema that rules can see has no CEL type.
    pub is_untyped: bool,
}

/// A step from a schema to a nested one.
#[derive(Clone, Copy, PartialEq)]
pub enum Step {
    Field,
    Values,
    Items,
}

impl SchemaContext {
    pub fn root() -> Self {
        Self { count_max: Some(1), uncorrelated: None, is_below_rules: false, is_untyped: false }
    }

    pub fn below(&self, schema: &Field, step: Step) -> Self {
        let limit = |field: &str| schema.child(field).int().map(|max| u64::try_from(max).unwrap_or_default());
        let factor = match schema.text("type") {
            "array" => limit("maxItems"),
            "object" if schema.has("additionalProperties") => limit("maxProperties"),
            _ => Some(1),
        };
        let count_max = self.count_max.zip(factor).map(|(count, factor)| count.saturating_mul(factor));
        let is_lost = match step {
            Step::Field => !matches!(schema.text("x-kubernetes-map-type"), "" | "granular"),
            Step::Items => schema.text("x-kubernetes-list-type") != "map",
            Step::Values => false,
        };
        let uncorrelated = self.uncorrelated.clone().or_else(|| is_lost.then(|| schema.path.to_string()));
        let is_below_rules = self.is_below_rules || !schema.child("x-kubernetes-validations").is_empty();
        let has_type = TYPES.contains(&schema.text("type")) || schema.child("x-kubernetes-int-or-string").flag();
        Self { count_max, uncorrelated, is_below_rules, is_untyped: self.is_untyped || (is_below_rules && !has_type) }
    }

    pub(crate) fn count_max(&self, decl: &Decl) -> u64 {
        self.count_max.unwrap_or_else(|| decl.count_max())
    }
}

/// Errors and costs of the rules of a schema, in addition to the errors of the schema itself.
#[derive(Default)]
pub struct CostTotal {
    pub errors: FieldErrors,
    cost: u64,
    /// The most expensive expressions, in descending order.
    worst: Vec<(u64, String)>,
}

impl CostTotal {
    /// Adds the cost of an expression, and an error if it alone exceeds the limit.
    pub fn add(&mut self, what: &str, place: String, cost: u64) {
        if cost > RULE_MAX {
            self.errors.forbidden(place.as_str(), exceeds(what, cost, RULE_MAX));
        }
        self.cost = self.cost.saturating_add(cost);
        if cost >= TOTAL_MAX / 100 {
            let at = self.worst.iter().position(|(known, _)| *known < cost).unwrap_or(self.worst.len());
            self.worst.insert(at, (cost, place));
            self.worst.truncate(NAMED_MAX);
        }
    }

    /// Returns all errors; the one about the total cost comes last.
    pub fn finish(self, schema: &Field, errors: &mut FieldErrors) {
        errors.append(self.errors);
        if self.cost <= TOTAL_MAX {
            return;
        }
        for (_, place) in self.worst {
            let detail = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errors.forbidden(place, detail);
        }
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errors.forbidden(&*schema.path, exceeds(what, self.cost, TOTAL_MAX));
    }
}

fn exceeds(what: &str, cost: u64, max: u64) -> String {
    let factor = cost as f64 / max as f64;
    let factor = match factor {
        _ if factor > 100.0 => "more than 100x".to_owned(),
        _ if factor < 1.5 => format!("{factor:.6}x"),
        _ => format!("{factor:.1}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}
