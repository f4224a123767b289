//! Validation of the CEL rules of one schema: they have to compile and to stay within the cost limits.

use super::costs::{CostTotal, SchemaContext};
use crate::check::Field;
use crate::internal_types;
use skiff_object::cel::{Decl, Program, Scope, Type, unescape};
use skiff_object::field::ErrorType;
use skiff_object::schema::custom::{Props, Rule};

/// Validates the rules of a schema without other errors.
pub fn check(schema: &Field, around: &SchemaContext, is_root: bool, total: &mut CostTotal) {
    if schema.child("x-kubernetes-validations").is_empty() {
        return;
    }
    let Some(props) = Props::read(schema.value) else { return };
    let is_resource = is_root || props.embedded;
    let Some(decl) = Decl::of(&props, is_resource).filter(|_| !around.is_untyped) else {
        let detail = "internal error: failed to construct type information for x-kubernetes-validations rules: \
                      unable to convert structural schema to CEL declarations";
        return total.errors.push(ErrorType::InternalError, schema.path_to("x-kubernetes-validations"), detail, None);
    };
    for (at, rule) in props.validations.iter().enumerate().filter(|(_, rule)| !rule.rule.trim().is_empty()) {
        let place = |field: &str| format!("{}.x-kubernetes-validations[{at}].{field}", schema.path);
        let wrong = |total: &mut CostTotal, field: &str, why: String| {
            let shown = schema.child("x-kubernetes-validations").index(at);
            total.errors.invalid_shown(place(field), &internal_types::compact("ValidationRule", shown.value), why);
        };
        let program = match compiled(rule, &props, is_root) {
            Ok(program) => program,
            Err(why) => {
                wrong(total, "rule", format!("compilation failed: {why}"));
                continue;
            }
        };
        if !comes_to(program, &rule.rule, &scope(rule, &props, is_resource), "bool") {
            wrong(total, "rule", "cel expression must evaluate to a bool".into());
            continue;
        }
        let cost = program.cost_max(&decl).saturating_mul(around.count_max(&decl));
        total.add("estimated rule cost", place("rule"), cost);
        if !rule.message_expression.is_empty() {
            match Program::compile(&rule.message_expression, &["self", "oldSelf"]) {
                Ok(message)
                    if !comes_to(&message, &rule.message_expression, &scope(rule, &props, is_resource), "string") =>
                {
                    wrong(total, "messageExpression", "messageExpression must evaluate to a string".into());
                }
                Ok(message) => {
                    total.add("estimated messageExpression cost", place("messageExpression"), message.cost_max(&decl));
                }
                Err(why) => {
                    wrong(total, "messageExpression", format!("messageExpression compilation failed: {why}"));
                }
            }
        }
        if program.refers_to("oldSelf") {
            if let Some(where_not) = &around.uncorrelated {
                let detail =
                    format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {where_not}");
                total.errors.invalid(place("rule"), rule.rule.as_str(), detail);
            }
        } else if let Some(flag) = rule.optional_old_self {
            let detail = "may not be set if oldSelf is not used in rule";
            total.errors.invalid(place("optionalOldSelf"), flag, detail);
        }
    }
}

/// Variables that a rule may use.
fn scope(rule: &Rule, props: &Props, is_resource: bool) -> Scope<'static> {
    let mut own = Type::declared(props);
    if let (Type::Names(fields), true) = (&mut own, is_resource) {
        let absent = ["apiVersion", "kind"].into_iter().filter(|name| !props.properties.contains_key(*name));
        fields.extend(absent.map(|name| (name.to_owned(), Type::String)));
    }
    let before = if rule.optional_old_self == Some(true) { Type::Optional(Box::new(own.clone())) } else { own.clone() };
    Scope { names: vec![("self".into(), own), ("oldSelf".into(), before)] }
}

/// Whether an expression has a type, as far as it can be determined statically.
fn comes_to(program: &Program, source: &str, scope: &Scope<'static>, wanted: &str) -> bool {
    let (of, _) = program.check(source, scope);
    of.is_unknown() || of.result_name() == wanted
}

fn compiled<'r>(rule: &'r Rule, props: &Props, is_root: bool) -> Result<&'r Program, String> {
    let program = rule.compiled().rule.as_ref().map_err(Clone::clone)?;
    program.check_literals(&rule.rule)?;
    program.check_fields(&rule.rule, "self", &|path| is_field(props, path, is_root))?;
    program.check_fields(&rule.rule, "oldSelf", &|path| {
        rule.optional_old_self == Some(true) || is_field(props, path, is_root)
    })?;
    Ok(program)
}

/// Whether values of a schema may have a field at `path`. Fields that the schema does not specify may exist.
fn is_field(schema: &Props, path: &[&str], is_root: bool) -> bool {
    let Some((first, rest)) = path.split_first() else { return true };
    let name = unescape(first);
    if is_root && matches!(name.as_str(), "apiVersion" | "kind" | "metadata") {
        return !matches!(rest, [field, ..] if name == "metadata" && !matches!(*field, "name" | "generateName"));
    }
    if schema.r#type != "object" || schema.embedded {
        return schema.r#type.is_empty() || schema.embedded;
    }
    match schema.properties.get(name.as_str()).or_else(|| schema.properties.get(*first)).or_else(|| schema.values()) {
        Some(child) => is_field(child, rest, false),
        None => schema.additional_properties.is_some(),
    }
}
