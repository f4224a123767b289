//! Field paths for error messages.

use std::cell::Cell;
use std::fmt;
use std::ops::Deref;

use skiff_object::field::FieldErrors;

/// Longer paths are allocated on the heap.
const SHORT_MAX: usize = 62;

thread_local! {
    /// Whether paths are not built ([`Text::Skipped`]).
    static SKIP_PATHS: Cell<bool> = const { Cell::new(false) };
    /// Whether a path that was not built was read.
    static PATH_READ: Cell<bool> = const { Cell::new(false) };
}

/// Runs `check` without building paths, and again with them if it returned errors and needed a path: nearly all objects
/// are valid, and paths are expensive. The result of `check` must not depend on the text of a path.
pub fn with_lazy_paths<T: Default + PartialEq>(check: impl Fn() -> T) -> T {
    struct BuildAgain(bool);
    impl Drop for BuildAgain {
        fn drop(&mut self) {
            SKIP_PATHS.set(self.0);
        }
    }
    PATH_READ.set(false);
    let found = {
        let _build_again = BuildAgain(SKIP_PATHS.replace(true));
        check()
    };
    if found == T::default() || !PATH_READ.get() { found } else { check() }
}

/// Like [`with_lazy_paths`], for checks that add to a list of errors.
pub fn collect_errors(check: impl Fn(&mut FieldErrors)) -> FieldErrors {
    with_lazy_paths(|| {
        let mut errors = FieldErrors::default();
        check(&mut errors);
        errors
    })
}

/// A field path as error messages show it. Short ones need no allocation.
#[derive(Clone)]
pub struct Path(Text);

#[derive(Clone)]
enum Text {
    /// Not built: the first run does not need it.
    Skipped,
    Short {
        len: u8,
        bytes: [u8; SHORT_MAX],
    },
    Long(String),
}

impl Path {
    pub fn then(&self, parts: &[&str]) -> Self {
        if let Text::Skipped = self.0 {
            return Self(Text::Skipped);
        }
        let added: usize = parts.iter().map(|part| part.len()).sum();
        match &self.0 {
            Text::Short { len, bytes } if usize::from(*len) + added <= SHORT_MAX => {
                let (mut at, mut bytes) = (usize::from(*len), *bytes);
                for part in parts {
                    bytes[at..at + part.len()].copy_from_slice(part.as_bytes());
                    at += part.len();
                }
                Self(Text::Short { len: at as u8, bytes })
            }
            _ => Self(Text::Long([&[&**self], parts].concat().concat())),
        }
    }

    pub fn child(&self, steps: &str) -> Self {
        if self.is_empty() { Self::from(steps) } else { self.then(&[".", steps]) }
    }

    pub fn index(&self, at: usize) -> Self {
        match "0123456789".get(at..=at) {
            Some(digit) => self.then(&["[", digit, "]"]),
            None if matches!(self.0, Text::Skipped) => self.clone(),
            None => self.then(&["[", &at.to_string(), "]"]),
        }
    }

    fn is_empty(&self) -> bool {
        matches!(self.0, Text::Short { len: 0, .. })
    }
}

impl Default for Path {
    fn default() -> Self {
        match SKIP_PATHS.get() {
            true => Self(Text::Skipped),
            false => Self(Text::Short { len: 0, bytes: [0; SHORT_MAX] }),
        }
    }
}

impl Deref for Path {
    type Target = str;

    fn deref(&self) -> &str {
        match &self.0 {
            Text::Skipped => {
                PATH_READ.set(true);
                ""
            }
            Text::Short { len, bytes } => std::str::from_utf8(&bytes[..usize::from(*len)]).unwrap_or_default(),
            Text::Long(text) => text,
        }
    }
}

impl From<&str> for Path {
    fn from(text: &str) -> Self {
        Self::default().then(&[text])
    }
}

impl From<String> for Path {
    fn from(text: String) -> Self {
        if text.len() <= SHORT_MAX || SKIP_PATHS.get() { Self::from(text.as_str()) } else { Self(Text::Long(text)) }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_paths_are_built_only_on_errors() {
        let runs = Cell::new(0);
        let check = |is_wrong: bool| {
            runs.set(0);
            let found = collect_errors(|errors| {
                runs.set(runs.get() + 1);
                let place = Path::from("spec").child("list").index(12).then(&["[", "key", "]"]);
                if is_wrong {
                    errors.required(&*place, "");
                }
            });
            (runs.get(), found.list.into_iter().map(|error| error.field).collect::<Vec<_>>())
        };
        assert_eq!(check(false), (1, vec![]));
        assert_eq!(check(true), (2, vec!["spec.list[12][key]".to_owned()]));
        let plain = |errors: &mut FieldErrors| {
            runs.set(runs.get() + 1);
            errors.required("plain", "");
        };
        runs.set(0);
        assert_eq!((collect_errors(plain).list.len(), runs.get()), (1, 1), "it needs no path");
        let panicked = std::panic::catch_unwind(|| collect_errors(|_| panic!("intentional panic")));
        assert!(panicked.is_err() && &*Path::from("x").child("y") == "x.y", "paths are built again after a panic");
    }
}
