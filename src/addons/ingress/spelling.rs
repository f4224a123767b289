//! Other spellings of a protected path.
//!
//! Routes match a path strictly, as the APIs specify. Backends are lenient, each in its own way: they ignore case,
//! `;parameters` and trailing dots, take `\` for `/`, or decode twice. `/Admin;x` thus misses the route of `/admin` and
//! still reaches the same page through the route of `/`. So the guards of a route also apply where it matches loosely.

use std::borrow::Cow;
use std::sync::Arc;

use crate::expression::{Budget, Expression, has_start};
use crate::path::{self, has_prefix};

/// How often escapes are decoded: by the backend, and by proxies or frameworks before it.
const DECODINGS_MAX: usize = 3;

/// The paths that some backend may take for those of a route.
#[derive(Clone)]
pub enum LooseMatch {
    /// Without a trailing slash, like the next.
    Exact(Arc<str>),
    Prefix(Arc<str>),
    /// Not only whole segments.
    Start(Arc<str>),
    /// As `Start`, but a dot is only a dot. In lower case.
    Text(Arc<str>),
    /// Ignores case.
    Regex(Arc<Expression>),
}

/// What backends may make of the path of one request.
pub enum Readings<'a> {
    /// All agree, which is the usual case.
    Plain([Cow<'a, str>; 1]),
    Several(Vec<Cow<'a, str>>),
}

impl LooseMatch {
    pub(crate) fn exact(path: &str) -> Self {
        Self::Exact(loosen(path).trim_end_matches('/').into())
    }

    pub fn prefix(path: &str) -> Self {
        Self::Prefix(loosen(path).trim_end_matches('/').into())
    }

    pub fn text(text: &str) -> Self {
        Self::Text(path::decode(text).to_lowercase().into())
    }

    /// For the literal start of an expression. Keeps what is the same in every reading.
    pub fn start(start: &str) -> Self {
        let end = start.find(['%', ';', '\\', '?', '#', ' ']).into_iter().chain(start.find("//")).min();
        Self::Start(start[..end.unwrap_or(start.len())].into())
    }

    pub fn matches(&self, readings: &Readings<'_>, budget: &mut Budget) -> bool {
        let paths = match readings {
            Readings::Plain(path) => &path[..],
            Readings::Several(paths) => paths,
        };
        paths.iter().any(|path| match self {
            Self::Exact(exact) => path.trim_end_matches('/') == &**exact,
            Self::Prefix(prefix) => has_prefix(path, prefix),
            Self::Start(start) => has_start(path, start),
            Self::Text(text) => path.starts_with(&**text),
            Self::Regex(regex) => {
                regex.matches(path, budget) || path.strip_suffix('/').is_some_and(|path| regex.matches(path, budget))
            }
        })
    }
}

impl<'a> Readings<'a> {
    /// `path` is as the client sent it.
    pub fn of(path: &'a str) -> Self {
        let is_plain_byte = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'/' | b'-' | b'_' | b'.');
        if path.bytes().all(is_plain_byte) && !path.contains("//") && !path.contains("./") && !path.ends_with('.') {
            return Self::Plain([path.into()]);
        }

        // Servlet containers remove parameters before they decode, so an escaped slash in one separates nothing.
        let segments = path.split('/').map(|segment| segment.split(';').next().unwrap_or(segment));
        let without_parameters = segments.collect::<Vec<_>>().join("/");

        let mut paths =
            vec![path.into(), path::decode(path).into(), loosen(path).into(), loosen(&without_parameters).into()];
        paths.dedup();
        Self::Several(paths)
    }
}

/// Whether some backend may find a `..` segment in `path`.
pub fn may_ascend(path: &str) -> bool {
    decode_repeatedly(path).split(['/', '\\']).any(|segment| name_of(segment) == "..")
}

/// The path as the most lenient backend reads it.
fn loosen(path: &str) -> String {
    // Upper case first: some file systems take `ſ` for `s`.
    let decoded = decode_repeatedly(path).to_uppercase().to_lowercase();
    let path = decoded.split(['?', '#', '\0']).next().unwrap_or(&decoded);

    let mut loose = String::with_capacity(path.len());
    for segment in path.split(['/', '\\']) {
        if !loose.ends_with('/') {
            loose.push('/');
        }
        loose.push_str(name_of(segment).trim_end_matches(['.', ' ']));
    }
    loose
}

/// A segment without parameters and surrounding blanks.
fn name_of(segment: &str) -> &str {
    segment.split([';', '\0']).next().unwrap_or(segment).trim_matches(|it: char| it.is_whitespace() || it.is_control())
}

fn decode_repeatedly(path: &str) -> Cow<'_, str> {
    let mut path = Cow::Borrowed(path);
    for _ in 0..DECODINGS_MAX {
        if path.contains('%') {
            path = path::decode(&path).into();
        }
    }
    path
}
