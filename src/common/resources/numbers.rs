//! Validation of int-or-percent values and of replica counts in a status.

use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

use super::check::Field;
use skiff_object::names;

/// Validates a non-negative number or percentage.
pub(crate) fn check_int_or_percent(value: &Field, errors: &mut FieldErrors) {
    match value.value {
        Tree::String(text) => value.format(errors, names::is_percent(text)),
        Tree::Number(_) => value.nonnegative(errors),
        _ => (),
    }
}

pub(crate) fn check_at_most_100_percent(value: &Field, errors: &mut FieldErrors) {
    if percent(value.value).is_some_and(|percent| percent > 100) {
        value.invalid(errors, "must not be greater than 100%");
    }
}

fn percent(value: &Tree) -> Option<i64> {
    value.as_str()?.strip_suffix('%')?.parse().ok()
}

/// The number, the number in a string, or the number before the percent sign.
pub(crate) fn amount_or_percent(value: &Tree) -> i64 {
    let written = || value.as_str().and_then(|text| text.parse().ok());
    percent(value).or(value.as_i64()).or_else(written).unwrap_or(0)
}

/// Validates that none of the counts in a status is negative.
pub(crate) fn check_counts(status: &Field, counts: &[&str], errors: &mut FieldErrors) {
    counts.iter().for_each(|count| status.child(count).nonnegative(errors));
}

/// Validates that `part` does not exceed `whole`; the error message calls the latter `name`.
pub(crate) fn check_part(status: &Field, part: &str, whole: &str, name: &str, errors: &mut FieldErrors) {
    let number = |field: &str| status.value.int(field).unwrap_or(0);
    if number(part) > number(whole) {
        errors.invalid(status.path_to(part), number(part), format!("cannot be greater than {name}"));
    }
}

/// Validates that `collisionCount` is not decremented.
pub(crate) fn check_collisions(new: &Field, old: &Tree, errors: &mut FieldErrors) {
    let count = new.child("collisionCount");
    let before = old.int("status.collisionCount");
    if before.is_some_and(|before| count.int().is_none_or(|count| count < before)) {
        errors.invalid(&*count.path, count.int().unwrap_or(0), "cannot be decremented");
    }
}
