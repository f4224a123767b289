//! Validation errors by field, with upstream's messages (`field.ErrorList`).
//!
//! An object can have an error in each of its values, and each error can quote the whole object. So only the first
//! errors are kept, and long ones are cut.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use super::gvk::Gvk;
use super::quote::Quoted;
use super::status::{Cause, Details, Reason, Status};
use super::tree::Tree;
use skiff_base::text::abbreviate;

/// Errors beyond this number, or beyond this total length, are only counted.
const ERRORS_MAX: usize = 1000;
const ERRORS_BYTES_MAX: usize = 128 * 1024;
/// Maximum length of an error's path, of its value and of its detail. Some errors quote the schema of a CRD.
const PART_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a map key in a path. It exceeds that of a qualified name.
const KEY_BYTES_MAX: usize = 512;

/// A map key for use in a path, which is copied for each value below the key.
pub fn path_key(key: &str) -> Cow<'_, str> {
    abbreviate(key, KEY_BYTES_MAX)
}

/// The error type, which determines the cause reason and the message prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorType {
    NotFound,
    Required,
    Duplicate,
    Invalid,
    NotSupported,
    Forbidden,
    TooLong,
    TooMany,
    InternalError,
    TypeInvalid,
}

impl ErrorType {
    pub fn reason(self) -> &'static str {
        match self {
            Self::NotFound => "FieldValueNotFound",
            Self::Required => "FieldValueRequired",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::InternalError => "InternalError",
            Self::TypeInvalid => "FieldValueTypeInvalid",
        }
    }

    pub fn words(self) -> &'static str {
        match self {
            Self::NotFound => "Not found",
            Self::Required => "Required value",
            Self::Duplicate => "Duplicate value",
            Self::Invalid | Self::TypeInvalid => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Forbidden => "Forbidden",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::InternalError => "Internal error",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    pub error_type: ErrorType,
    pub field: String,
    /// Everything after `field: `.
    pub body: String,
}

/// Errors in the order found. Empty means valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldErrors {
    /// The errors that were kept. Add to it only through the methods.
    pub list: Vec<FieldError>,
    /// The length of the kept errors.
    bytes: usize,
    omitted: usize,
    /// Ratcheted errors, as warnings.
    tolerated: Vec<String>,
}

impl FieldErrors {
    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// The number of errors, including those that were not kept.
    pub fn count(&self) -> usize {
        self.list.len() + self.omitted
    }

    /// Whether further errors are only counted.
    pub fn is_full(&self) -> bool {
        self.list.len() >= ERRORS_MAX || self.bytes >= ERRORS_BYTES_MAX
    }

    /// Runs `add`, which adds one error that is expensive to build, unless that error would only be counted.
    pub fn lazily(&mut self, add: impl FnOnce(&mut Self)) {
        if self.is_full() {
            self.omitted += 1;
        } else {
            add(self);
        }
    }

    pub fn add(&mut self, error: FieldError) {
        self.lazily(|errors| {
            errors.bytes += error.field.len() + error.body.len();
            errors.list.push(error);
        });
    }

    pub fn append(&mut self, other: Self) {
        self.omitted += other.omitted;
        other.list.into_iter().for_each(|error| self.add(error));
    }

    pub fn required(&mut self, field: impl Into<String>, detail: impl fmt::Display) {
        self.push(ErrorType::Required, field, detail, None);
    }

    pub fn forbidden(&mut self, field: impl Into<String>, detail: impl fmt::Display) {
        self.push(ErrorType::Forbidden, field, detail, None);
    }

    pub fn invalid(&mut self, field: impl Into<String>, value: impl Into<Tree>, detail: impl fmt::Display) {
        self.push(ErrorType::Invalid, field, detail, Some(value.into()));
    }

    /// Ratchets errors: turns them into warnings, because the old object had them too.
    pub fn tolerate(&mut self, ratcheted: Self) {
        let room = ERRORS_MAX.saturating_sub(self.tolerated.len());
        let kept = ratcheted.list.into_iter().take(room);
        self.tolerated.extend(kept.map(|error| format!("{}: {}", error.field, error.body)));
    }

    /// Takes the warnings, which are sent whether or not there are errors.
    pub fn take_tolerated(&mut self) -> Vec<String> {
        std::mem::take(&mut self.tolerated)
    }

    /// As [`FieldErrors::invalid`], for a value that upstream shows in another form.
    pub fn invalid_shown(&mut self, field: impl Into<String>, shown: &str, detail: impl fmt::Display) {
        self.push_shown(ErrorType::Invalid, field, detail, Some(shown));
    }

    pub fn duplicate(&mut self, field: impl Into<String>, value: impl Into<Tree>) {
        self.push(ErrorType::Duplicate, field, "", Some(value.into()));
    }

    /// As [`FieldErrors::duplicate`], for a value that upstream shows in another form.
    pub fn duplicate_shown(&mut self, field: impl Into<String>, shown: &str, detail: &str) {
        self.push_shown(ErrorType::Duplicate, field, detail, Some(shown));
    }

    pub fn not_found(&mut self, field: impl Into<String>, value: impl Into<Tree>) {
        self.push(ErrorType::NotFound, field, "", Some(value.into()));
    }

    /// `supported` is shown in the order given.
    pub fn not_supported(&mut self, field: impl Into<String>, value: impl Into<Tree>, supported: &[&str]) {
        let names: Vec<String> = supported.iter().map(|name| format!("{name:?}")).collect();
        let detail = if names.is_empty() { String::new() } else { format!("supported values: {}", names.join(", ")) };
        self.push(ErrorType::NotSupported, field, detail, Some(value.into()));
    }

    /// As [`FieldErrors::not_supported`], for a value that upstream shows in another form.
    pub fn not_supported_shown(&mut self, field: impl Into<String>, shown: &str, supported: &[&str]) {
        let names: Vec<String> = supported.iter().map(|name| format!("{name:?}")).collect();
        let detail = format!("supported values: {}", names.join(", "));
        self.push_shown(ErrorType::NotSupported, field, detail, Some(shown));
    }

    /// An Invalid error that omits the value.
    pub fn invalid_without_value(&mut self, field: impl Into<String>, detail: impl fmt::Display) {
        self.push(ErrorType::Invalid, field, detail, None);
    }

    pub fn too_long(&mut self, field: impl Into<String>, max_bytes: usize) {
        self.push(ErrorType::TooLong, field, format!("may not be more than {max_bytes} bytes"), None);
    }

    pub fn too_many(&mut self, field: impl Into<String>, actual: usize, max: usize) {
        let detail = format!("must have at most {max} item{}", if max == 1 { "" } else { "s" });
        self.push(ErrorType::TooMany, field, detail, Some(actual.into()));
    }

    pub fn push(
        &mut self,
        error_type: ErrorType,
        field: impl Into<String>,
        detail: impl fmt::Display,
        value: Option<Tree>,
    ) {
        self.lazily(|errors| errors.push_shown(error_type, field, detail, value.as_ref().map(show).as_deref()));
    }

    fn push_shown(
        &mut self,
        error_type: ErrorType,
        field: impl Into<String>,
        detail: impl fmt::Display,
        shown: Option<&str>,
    ) {
        self.lazily(|errors| {
            let detail = detail.to_string();
            let detail = Some(detail.as_str()).filter(|detail| !detail.is_empty());

            let mut body = error_type.words().to_owned();
            for part in [shown, detail].into_iter().flatten() {
                body.push_str(": ");
                body.push_str(&abbreviate(part, PART_BYTES_MAX));
            }
            let field = abbreviate(&field.into(), PART_BYTES_MAX).into_owned();
            errors.add(FieldError { error_type, field, body });
        });
    }

    /// Joins all errors into one message, without duplicates.
    pub fn message(&self) -> String {
        let mut seen = HashSet::new();
        let distinct = self.list.iter().filter(|error| seen.insert((&error.field, &error.body)));
        let mut lines: Vec<String> = distinct.map(|error| format!("{}: {}", error.field, error.body)).collect();
        if self.omitted > 0 {
            lines.push("further errors were omitted".into());
        }

        match lines.as_slice() {
            [] => "unknown".into(),
            [one] => one.clone(),
            many => format!("[{}]", many.join(", ")),
        }
    }

    /// The 422 response for an object of `kind` named `name`.
    pub fn into_status(self, kind: &Gvk, name: &str) -> Status {
        let error_message = self.message();
        let group_kind =
            if kind.group.is_empty() { kind.kind.to_string() } else { format!("{}.{}", kind.kind, kind.group) };
        let causes = self.list.into_iter().map(|error| Cause {
            reason: error.error_type.reason().into(),
            message: error.body,
            field: error.field,
        });
        Status::new(Reason::Invalid, format!("{group_kind} {} is invalid: {error_message}", Quoted(name))).with_details(
            Details {
                name: name.into(),
                group: kind.group.to_string(),
                kind: kind.kind.to_string(),
                causes: causes.collect(),
                ..Details::default()
            },
        )
    }
}

/// A bad value as upstream prints it: strings quoted as Go does, numbers and booleans plain, the rest as JSON.
fn show(value: &Tree) -> String {
    match value {
        Tree::String(text) => Quoted(text).to_string(),
        Tree::Null => "null".into(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_beyond_the_limit_are_only_counted() {
        let mut errors = FieldErrors::default();
        (0..5000).for_each(|at| errors.required(format!("a[{at}]"), ""));

        assert_eq!((errors.list.len(), errors.count()), (ERRORS_MAX, 5000));
        assert!(errors.message().ends_with("a[999]: Required value, further errors were omitted]"));
    }

    #[test]
    fn long_values_are_cut_and_keep_their_detail() {
        let mut errors = FieldErrors::default();
        (0..100).for_each(|at| errors.invalid(format!("a[{at}]"), "ü".repeat(50_000), "too odd"));

        assert!(errors.list[0].body.ends_with("üü...: too odd"));
        assert!(errors.message().len() < 2 * ERRORS_BYTES_MAX);
    }
}
