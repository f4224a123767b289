//! A field of an object with its path, for validation.

use std::collections::BTreeSet;

use super::internal_types;
use super::path::Path;
use skiff_object::field::{ErrorType, FieldErrors, path_key};
use skiff_object::names::{is_dns1123_subdomain, regex};
use skiff_object::tree::{Tree, TreePath};

static MISSING: Tree = Tree::Null;

/// A field: its value, `null` if it is missing, and its path. Cheap to create.
#[derive(Clone, Debug)]
pub struct Field<'t> {
    pub value: &'t Tree,
    /// The path in error messages: `spec.containers[0].name`.
    pub path: Path,
}

impl<'t> Field<'t> {
    pub fn root(value: &'t Tree) -> Self {
        Self { value, path: Path::default() }
    }

    pub fn new(value: &'t Tree, path: impl Into<Path>) -> Self {
        Self { value, path: path.into() }
    }

    /// A nested field; `steps` may be dotted.
    pub fn child(&self, steps: &str) -> Self {
        Self { value: self.value.at(steps).unwrap_or(&MISSING), path: self.path.child(steps) }
    }

    /// The value of a map key, which may contain dots: `labels[a.b/c]`.
    pub fn key(&self, key: &str) -> Self {
        Self { value: self.value.get(key).unwrap_or(&MISSING), path: self.path.then(&["[", &path_key(key), "]"]) }
    }

    pub fn index(&self, at: usize) -> Self {
        Self { value: self.value.get(at).unwrap_or(&MISSING), path: self.path.index(at) }
    }

    /// The path of a nested field.
    pub(crate) fn path_to(&self, steps: &str) -> String {
        self.path.child(steps).to_string()
    }

    /// The elements of a list; none if the value is not a list.
    pub fn items(&self) -> impl ExactSizeIterator<Item = Field<'t>> + DoubleEndedIterator + use<'t> {
        let path = self.path.clone();
        let items = self.value.as_array().map_or(&[][..], Vec::as_slice);
        items.iter().enumerate().map(move |(at, value)| Field { value, path: path.index(at) })
    }

    /// The entries of a map, in the order of their keys.
    pub fn entries(&self) -> impl Iterator<Item = (&'t str, Field<'t>)> + use<'t> {
        let path = self.path.clone();
        let map = self.value.as_object();
        map.into_iter()
            .flatten()
            .map(move |(key, value)| (key.as_str(), Field { value, path: path.then(&["[", &path_key(key), "]"]) }))
    }

    pub fn len(&self) -> usize {
        match self.value {
            Tree::Array(items) => items.len(),
            Tree::Object(map) => map.len(),
            Tree::String(text) => text.len(),
            _ => 0,
        }
    }

    /// Missing, `null`, `""`, `[]` or `{}`.
    pub fn is_empty(&self) -> bool {
        match self.value {
            Tree::Null => true,
            Tree::Bool(_) | Tree::Number(_) => false,
            _ => self.len() == 0,
        }
    }

    pub fn exists(&self) -> bool {
        !self.value.is_null()
    }

    /// The string, or `""`.
    pub fn str(&self) -> &'t str {
        self.value.as_str().unwrap_or_default()
    }

    pub fn text(&self, steps: &str) -> &'t str {
        self.value.text(steps)
    }

    pub fn int(&self) -> Option<i64> {
        self.value.as_i64()
    }

    pub fn flag(&self) -> bool {
        self.value.as_bool().unwrap_or(false)
    }

    pub fn has(&self, steps: &str) -> bool {
        self.value.has(steps)
    }

    pub fn required(&self, errors: &mut FieldErrors, detail: &str) {
        errors.required(&*self.path, detail);
    }

    pub fn forbidden(&self, errors: &mut FieldErrors, detail: impl std::fmt::Display) {
        errors.forbidden(&*self.path, detail);
    }

    /// Adds an error about the value. A missing one is shown as `null`: see [`Field::invalid_text`].
    pub fn invalid(&self, errors: &mut FieldErrors, detail: impl std::fmt::Display) {
        errors.lazily(|errors| errors.invalid(&*self.path, self.value.clone(), detail));
    }

    /// Like [`Field::invalid`], with the value shown as upstream's internal type `kind` (see [`internal_types`]).
    pub(crate) fn invalid_as(&self, kind: &str, errors: &mut FieldErrors, detail: impl std::fmt::Display) {
        errors.lazily(|errors| errors.invalid_shown(&*self.path, &internal_types::compact(kind, self.value), detail));
    }

    /// Like [`Field::not_supported`], with the value shown as in [`Field::invalid_as`].
    pub(crate) fn not_supported_as(&self, kind: &str, errors: &mut FieldErrors, supported: &[&str]) {
        errors.not_supported_shown(&*self.path, &internal_types::compact(kind, self.value), supported);
    }

    /// Like [`Field::invalid`], for strings: a missing one is shown as `""`.
    pub(crate) fn invalid_text(&self, errors: &mut FieldErrors, detail: impl std::fmt::Display) {
        errors.lazily(|errors| errors.invalid(&*self.path, self.str(), detail));
    }

    pub fn not_supported(&self, errors: &mut FieldErrors, supported: &[&str]) {
        let value = if self.exists() { self.value.clone() } else { "".into() };
        errors.not_supported(&*self.path, value, supported);
    }

    pub fn duplicate(&self, errors: &mut FieldErrors) {
        errors.duplicate(&*self.path, self.value.clone());
    }

    pub fn not_found(&self, errors: &mut FieldErrors) {
        errors.not_found(&*self.path, self.value.clone());
    }

    /// Adds an error for each message about the string.
    pub fn format(&self, errors: &mut FieldErrors, messages: Vec<String>) {
        for message in messages {
            self.invalid_text(errors, message);
        }
    }

    /// Like [`Field::format`], for numbers.
    pub(crate) fn number_format(&self, errors: &mut FieldErrors, messages: Vec<String>) {
        for message in messages {
            errors.invalid(&*self.path, self.int().unwrap_or(0), message);
        }
    }

    /// Validates a required enum value.
    pub fn one_of(&self, errors: &mut FieldErrors, supported: &[&str]) {
        if self.str().is_empty() {
            self.required(errors, "");
        } else if !supported.contains(&self.str()) {
            self.not_supported(errors, supported);
        }
    }

    /// Validates an enum value; a missing one counts as `""`.
    pub(crate) fn among(&self, errors: &mut FieldErrors, supported: &[&str]) {
        if !supported.contains(&self.str()) {
            self.not_supported(errors, supported);
        }
    }

    /// Validates an enum value that may be missing.
    pub(crate) fn optional_one_of(&self, errors: &mut FieldErrors, supported: &[&str]) {
        if self.exists() {
            self.among(errors, supported);
        }
    }

    /// Validates the format of a required string.
    pub(crate) fn required_format(&self, errors: &mut FieldErrors, check: impl Fn(&str) -> Vec<String>) {
        if self.is_empty() {
            self.required(errors, "");
        } else {
            self.format(errors, check(self.str()));
        }
    }

    /// Validates the format of a string that may be missing. `""` is checked.
    pub(crate) fn optional_format(&self, errors: &mut FieldErrors, check: impl Fn(&str) -> Vec<String>) {
        if self.exists() {
            self.format(errors, check(self.str()));
        }
    }

    /// Validates the format of a string that may be missing or `""`.
    pub(crate) fn format_unless_empty(&self, errors: &mut FieldErrors, check: impl Fn(&str) -> Vec<String>) {
        if !self.is_empty() {
            self.format(errors, check(self.str()));
        }
    }

    /// Validates that the string is not in `seen`, and adds it.
    pub(crate) fn unique(&self, errors: &mut FieldErrors, seen: &mut BTreeSet<&'t str>) {
        if !seen.insert(self.str()) {
            self.duplicate(errors);
        }
    }

    pub(crate) fn nonempty(&self, errors: &mut FieldErrors, detail: &str) {
        if self.is_empty() {
            self.required(errors, detail);
        }
    }

    /// Validates that the nested string is neither missing nor `""`.
    pub(crate) fn require_text(&self, errors: &mut FieldErrors, steps: &str, detail: &str) {
        if self.text(steps).is_empty() {
            self.child(steps).required(errors, detail);
        }
    }

    pub(crate) fn absent(&self, errors: &mut FieldErrors, detail: &str) {
        if self.exists() {
            self.forbidden(errors, detail);
        }
    }

    pub(crate) fn max_items(&self, errors: &mut FieldErrors, max: usize) {
        if self.len() > max {
            errors.too_many(&*self.path, self.len(), max);
        }
    }

    pub(crate) fn max_bytes(&self, errors: &mut FieldErrors, max: usize) {
        if self.len() > max {
            errors.too_long(&*self.path, max);
        }
    }

    /// Validates the lower bound of an optional number.
    pub(crate) fn at_least(&self, errors: &mut FieldErrors, min: i64, detail: &str) {
        if self.int().is_some_and(|number| number < min) {
            self.invalid(errors, detail);
        }
    }

    /// Validates that an optional number is not negative.
    pub(crate) fn nonnegative(&self, errors: &mut FieldErrors) {
        if self.int().is_some_and(|number| number < 0) {
            self.invalid(errors, "must be greater than or equal to 0");
        }
    }

    pub(crate) fn positive(&self, errors: &mut FieldErrors) {
        if self.int().is_some_and(|number| number <= 0) {
            self.invalid(errors, "must be greater than 0");
        }
    }

    /// Validates that the value did not change.
    pub(crate) fn immutable(&self, errors: &mut FieldErrors, old: &Tree) {
        if self.value != old {
            errors.push(ErrorType::Invalid, &*self.path, "field is immutable", Some(self.value.clone()));
        }
    }

    /// Like [`Field::immutable`], with the value shown as upstream's internal type `kind`.
    pub(crate) fn immutable_as(&self, kind: &str, errors: &mut FieldErrors, old: &Tree) {
        if self.value != old {
            self.invalid_as(kind, errors, "field is immutable");
        }
    }
}

/// The value at a path, or `null`.
pub fn at<'t>(tree: &'t Tree, path: &str) -> &'t Tree {
    tree.at(path).unwrap_or(&MISSING)
}

/// Validates that the value at `path` did not change.
pub(crate) fn immutable(errors: &mut FieldErrors, new: &Tree, old: &Tree, path: &str) {
    Field::root(new).child(path).immutable(errors, at(old, path));
}

/// Validates a domain-prefixed path such as `example.com/ingress-controller`.
pub(crate) fn check_prefixed_path(place: &Field, errors: &mut FieldErrors) {
    match place.str().split_once('/') {
        _ if place.is_empty() => place.required(errors, ""),
        Some((host, path)) if !host.is_empty() && !path.is_empty() => {
            for message in is_dns1123_subdomain(host) {
                errors.invalid(&*place.path, host, message);
            }
            let allowed = |c: u8| c.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&c);
            if !path.bytes().all(allowed) {
                errors.invalid(&*place.path, path, regex("Invalid path", r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+", &[]));
            }
        }
        _ => place.invalid(errors, "must be a domain-prefixed path (such as \"acme.io/foo\")"),
    }
}
