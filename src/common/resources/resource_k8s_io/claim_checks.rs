//! Validation of device claims.

use std::collections::BTreeSet;

use super::slice_checks::check_property_name;
use crate::check::Field;
use crate::podspec::sources::check_driver_name;
use skiff_object::cel::{Program, Scope, Type};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::Tree;

/// Maximum number of requests, constraints, configurations and selectors.
const LISTED_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
const MAX_EXPRESSION_BYTES: usize = 10 * 1024;
const PARAMETER_BYTES_MAX: usize = 10 * 1024;

pub fn check(devices: &Field, errors: &mut FieldErrors) {
    let known = request_names(devices);
    let name = |item: &Field| item.text("name").to_owned();
    check_set(&devices.child("requests"), LISTED_MAX, errors, check_request, name);
    check_list(&devices.child("constraints"), LISTED_MAX, errors, |constraint, errors| {
        check_references(&constraint.child("requests"), &known, errors);
        let (same, distinct) = (constraint.child("matchAttribute"), constraint.child("distinctAttribute"));
        match [same, distinct].into_iter().find(Field::exists) {
            Some(attribute) => check_attribute_name(&attribute, errors),
            None => constraint.required(
                errors,
                "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set",
            ),
        }
    });
    check_list(&devices.child("config"), LISTED_MAX, errors, |config, errors| {
        check_references(&config.child("requests"), &known, errors);
        check_configuration(config, errors);
    });
}

/// Validates the length of a list and each item.
fn check_list(list: &Field, most: usize, errors: &mut FieldErrors, mut check: impl FnMut(&Field, &mut FieldErrors)) {
    if list.len() > most {
        return errors.too_many(&*list.path, list.len(), most);
    }
    list.items().for_each(|item| check(&item, errors));
}

/// Like [`check_list`], with unique values of `key`.
fn check_set(
    list: &Field,
    most: usize,
    errors: &mut FieldErrors,
    check: impl FnMut(&Field, &mut FieldErrors),
    key: impl Fn(&Field) -> String,
) {
    check_list(list, most, errors, check);
    let mut seen = BTreeSet::new();
    for item in list.items().filter(|_| list.len() <= most) {
        let key = key(&item);
        if seen.contains(&key) {
            errors.duplicate(&*item.path, &*key);
        }
        seen.insert(key);
    }
}

/// `request`, and `request/alternative` for each of its alternatives.
fn request_names(devices: &Field) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for request in devices.child("requests").items() {
        let name = request.text("name");
        names.insert(name.to_owned());
        names.extend(request.child("firstAvailable").items().map(|option| format!("{name}/{}", option.text("name"))));
    }
    names
}

fn check_references(list: &Field, known: &BTreeSet<String>, errors: &mut FieldErrors) {
    const DETAIL: &str =
        "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
    let check = |name: &Field, errors: &mut FieldErrors| {
        if name.str().matches('/').count() > 1 {
            return name.invalid_text(errors, DETAIL);
        }
        for part in name.str().split('/') {
            for message in names::is_dns1123_label(part) {
                errors.invalid(&*name.path, part, message);
            }
        }
        if !known.contains(name.str()) {
            name.invalid_text(errors, DETAIL);
        }
    };
    check_set(list, LISTED_MAX, errors, check, |name| name.str().to_owned());
}

fn check_attribute_name(attribute: &Field, errors: &mut FieldErrors) {
    check_property_name(attribute.str(), attribute, errors);
    if !attribute.str().contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        attribute.invalid_text(errors, detail);
    }
}

/// Validates opaque driver configurations, in claims and in classes.
pub fn check_configuration(config: &Field, errors: &mut FieldErrors) {
    let opaque = config.child("opaque");
    if !opaque.exists() {
        return opaque.required(errors, "");
    }
    check_driver_name(&opaque.child("driver"), errors);
    let parameters = opaque.child("parameters");
    if !parameters.exists() {
        parameters.required(errors, "");
    } else if parameters.value.to_string().len() > PARAMETER_BYTES_MAX {
        errors.too_long(&*parameters.path, PARAMETER_BYTES_MAX);
    } else if !parameters.value.is_object() {
        errors.invalid(&*parameters.path, "<value omitted>", "must be a valid JSON object");
    }
}

pub fn check_configurations(list: &Field, errors: &mut FieldErrors) {
    check_list(list, LISTED_MAX, errors, check_configuration);
}

fn check_request(request: &Field, errors: &mut FieldErrors) {
    let name = request.child("name");
    name.format(errors, names::is_dns1123_label(name.str()));
    let (exactly, first) = (request.child("exactly"), request.child("firstAvailable"));
    match (exactly.exists(), first.is_empty()) {
        (true, true) => check_device(&exactly, errors),
        (false, false) => {
            let check = |option: &Field, errors: &mut FieldErrors| {
                let name = option.child("name");
                name.format(errors, names::is_dns1123_label(name.str()));
                check_device(option, errors);
            };
            check_set(&first, ALTERNATIVES_MAX, errors, check, |option| option.text("name").to_owned());
        }
        (true, false) => errors.invalid(
            &*request.path,
            Tree::Null,
            "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set",
        ),
        (false, true) => request.required(errors, "exactly one of `exactly` or `firstAvailable` is required"),
    }
}

fn check_device(device: &Field, errors: &mut FieldErrors) {
    device.child("deviceClassName").required_format(errors, names::is_dns1123_subdomain);
    check_selectors(&device.child("selectors"), errors);
    let count = device.child("count");
    let number = count.int().unwrap_or_default();
    match device.text("allocationMode") {
        "ExactCount" if number <= 0 => errors.invalid(&*count.path, number, "must be greater than zero"),
        "All" if number != 0 => count.invalid(errors, "must not be specified when allocationMode is 'All'"),
        "ExactCount" | "All" => {}
        _ => device.child("allocationMode").not_supported(errors, &["All", "ExactCount"]),
    }
    device.child("tolerations").items().for_each(|toleration| check_toleration(&toleration, errors));
}

fn check_toleration(toleration: &Field, errors: &mut FieldErrors) {
    let [key, operator, value, effect] = ["key", "operator", "value", "effect"].map(|field| toleration.child(field));
    key.format_unless_empty(errors, names::is_qualified_name);
    match operator.str() {
        "Exists" if !value.is_empty() => value.invalid(errors, "must be empty for operator `Exists`"),
        "Exists" => (),
        "Equal" => value.format(errors, names::is_label_value(value.str())),
        "" => operator.required(errors, ""),
        _ => operator.not_supported(errors, &["Equal", "Exists"]),
    }
    if !matches!(effect.str(), "" | "NoExecute" | "NoSchedule" | "None") {
        effect.not_supported(errors, &["NoExecute", "NoSchedule", "None"]);
    }
}

pub fn check_selectors(selectors: &Field, errors: &mut FieldErrors) {
    check_list(selectors, LISTED_MAX, errors, |selector, errors| {
        let expression = selector.child("cel.expression");
        if selector.has("cel") {
            check_selector(&expression, errors);
        } else {
            errors.required(selector.path_to("cel"), "");
        }
    });
}

/// Validates a CEL selector of devices: it has to compile and to return a boolean.
fn check_selector(expression: &Field, errors: &mut FieldErrors) {
    if expression.str().len() > MAX_EXPRESSION_BYTES {
        return errors.too_long(&*expression.path, MAX_EXPRESSION_BYTES);
    }
    let by_domain = |of: Type<'static>| Type::Map(Box::new(Type::String), Box::new(of));
    let device = [
        ("driver", Type::String),
        ("attributes", by_domain(by_domain(Type::Dyn))),
        ("capacity", by_domain(by_domain(Type::Dyn))),
        ("allowMultipleAllocations", Type::Bool),
    ];
    let device = Type::Names(device.into_iter().map(|(name, of)| (name.to_owned(), of)).collect());
    let scope = Scope { names: vec![("device".to_owned(), device)] };
    match Program::compile_typed(expression.str(), &scope) {
        Ok((_, of)) if of.is_unknown() || matches!(of, Type::Bool | Type::Dyn) => (),
        Ok((_, of)) => {
            let why = format!("must evaluate to bool or the unknown type, not {}", of.result_name());
            expression.invalid_text(errors, why);
        }
        Err(why) => expression.invalid_text(errors, format!("compilation failed: {why}")),
    }
}
