//! Resources of flowcontrol.apiserver.k8s.io.

pub mod flow_schema;
pub mod priority_level_configuration;

use std::collections::BTreeSet;

use crate::check::Field;
use crate::internal_types;
use skiff_object::field::FieldErrors;
use skiff_object::tree::Tree;

fn check_conditions(conditions: &Field, errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for condition in conditions.items() {
        let kind = condition.child("type");
        kind.unique(errors, &mut seen);
        kind.nonempty(errors, "");
    }
}

/// Validates that a field of a mandatory object has the required value.
fn check_fixed(kind: &str, spec: &Tree, fixed: &Tree, what: &str, errors: &mut FieldErrors) {
    let shown = internal_types::compact(kind, spec);
    if shown != internal_types::compact(kind, fixed) {
        errors.invalid_shown("spec", &shown, format!("{what} must equal the fixed value"));
    }
}
