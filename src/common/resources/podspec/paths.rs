//! Validation of file paths and modes.

use crate::check::Field;
use skiff_object::field::FieldErrors;

pub(crate) fn check_no_backsteps(path: &Field, errors: &mut FieldErrors) {
    if path.str().split('/').any(|part| part == "..") {
        path.invalid_text(errors, "must not contain '..'");
    }
}

/// Validates a relative path in a volume.
pub(crate) fn check_descending(path: &Field, errors: &mut FieldErrors) {
    if path.str().starts_with('/') {
        path.invalid_text(errors, "must be a relative path");
    }
    check_no_backsteps(path, errors);
}

/// Validates a file path in a volume that the kubelet writes: names with a leading `..` are reserved.
pub(crate) fn check_file(path: &Field, errors: &mut FieldErrors) {
    check_descending(path, errors);
    if path.str().starts_with("..") && !path.str().starts_with("../") {
        path.invalid_text(errors, "must not start with '..'");
    }
}

pub(crate) fn check_mode(mode: &Field, errors: &mut FieldErrors) {
    if mode.int().is_some_and(|mode| !(0..=0o777).contains(&mode)) {
        mode.invalid(errors, "must be a number between 0 and 0777 (octal), both inclusive");
    }
}
