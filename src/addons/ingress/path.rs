//! Request paths: normalization, matching and rewriting.

use std::borrow::Cow;
use std::sync::Arc;

use crate::expression::{Budget, Expression, has_start};
use crate::spelling::may_ascend;
use skiff_base::escape::{self, decode_query};

#[derive(Clone)]
pub enum PathMatch {
    Exact(Arc<str>),
    /// Whole segments; stored without a trailing slash.
    Prefix(Arc<str>),
    /// All paths that start with this text, also within a segment.
    Text(Arc<str>),
    Regex(Arc<Expression>),
    /// All that an invalid expression could match: the paths that have its literal start.
    Start(Arc<str>),
}

/// A replacement for the path of a request.
#[derive(Clone)]
pub enum PathRewrite {
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
    /// Replaces the path; `$1` to `$9` are the groups of the matched expression.
    Template(Arc<str>),
}

impl PathMatch {
    pub(crate) fn exact(path: &str) -> Self {
        Self::Exact(normalize(path).as_deref().unwrap_or(path).into())
    }

    pub fn prefix(path: &str) -> Self {
        Self::Prefix(normalize(path).as_deref().unwrap_or(path).trim_end_matches('/').into())
    }

    pub fn text(path: &str) -> Self {
        Self::Text(normalize(path).as_deref().unwrap_or(path).into())
    }

    /// 0 for an expression.
    pub(crate) fn literal_len(&self) -> usize {
        match self {
            Self::Exact(path) | Self::Prefix(path) | Self::Text(path) => path.len(),
            Self::Regex(_) | Self::Start(_) => 0,
        }
    }

    /// Whether all paths that it matches begin with more than `/`.
    pub(crate) fn is_below_root(&self) -> bool {
        self.start().len() > 1
    }

    /// Returns the text with which all paths that it matches begin.
    pub fn start(&self) -> &str {
        match self {
            Self::Exact(path) | Self::Prefix(path) | Self::Text(path) | Self::Start(path) => path,
            Self::Regex(regex) => regex.start(),
        }
    }

    /// The groups of an expression for a path as the client sent it. Its escapes are kept, unless they hide the match.
    pub fn groups(&self, path: &str) -> Vec<String> {
        let Self::Regex(regex) = self else { return Vec::new() };
        let of = |path: &str| Some(regex.groups(path)?.into_iter().map(str::to_owned).collect());
        of(path).or_else(|| of(&normalize(path)?)).unwrap_or_default()
    }

    pub fn matches(&self, path: &str, budget: &mut Budget) -> bool {
        match self {
            Self::Exact(exact) => path == &**exact,
            Self::Prefix(prefix) => has_prefix(path, prefix),
            Self::Text(text) => path.starts_with(&**text),
            Self::Regex(regex) => regex.matches(path, budget),
            Self::Start(start) => has_start(path, start),
        }
    }
}

impl PathRewrite {
    /// Whether it sends `path` to the root, although that goes on below its prefix.
    ///
    /// Before ingress-nginx 0.22, the target `/` took off only the prefix. Many examples still expect that.
    pub(crate) fn drops_rest_of(&self, matched: &PathMatch, path: &str) -> bool {
        if !matches!(self, Self::Template(target) if &**target == "/") {
            return false;
        }
        // An expression does not tell where its prefix ends, but it matches the folder above such a path too.
        let folder = path.trim_end_matches('/').trim_end_matches(|it| it != '/');
        let mut budget = Budget::SHARED_THREAD;
        matched.matches(folder, &mut budget) && !matched.matches("/", &mut budget)
    }

    /// The new path. `None` if it would contain dot segments.
    pub fn apply(&self, matched: &PathMatch, path: &str) -> Option<String> {
        // The client's escapes are kept, unless they hide the match.
        let mut new = match (self, matched) {
            (Self::Prefix(to), PathMatch::Prefix(from)) => {
                let path = if has_prefix(path, from) { Cow::Borrowed(path) } else { normalize(path)? };
                format!("{}{}", to.trim_end_matches('/'), path.strip_prefix(&**from).unwrap_or(&path))
            }
            (Self::Template(to), _) => expand(to, &matched.groups(path)),
            (Self::Full(to) | Self::Prefix(to), _) => to.clone(),
        };
        if !new.starts_with('/') {
            new.insert(0, '/');
        }
        normalize(&new).is_some().then(|| escape_non_ascii(new))
    }
}

/// Whether `path` starts with the whole segments of `prefix`, which has no trailing slash.
pub fn has_prefix(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The path with its `.` and `..` segments resolved as in RFC 3986. `None` if it has none.
pub fn without_dots(path: &str) -> Option<String> {
    let dots = |segment: &str| match (segment.len() <= "%2e%2e".len()).then(|| decode(segment)).as_deref() {
        Some(".") => 1,
        Some("..") => 2,
        _ => 0,
    };
    let may_have_dots = path.as_bytes().windows(2).any(|pair| matches!(pair, [b'/', b'.' | b'%']));
    if !may_have_dots || path.split('/').all(|segment| dots(segment) == 0) {
        return None;
    }

    let mut kept = Vec::new();
    let mut is_directory = false;
    for segment in path.split('/').skip(1) {
        let count = dots(segment);
        match count {
            0 => kept.push(segment),
            1 => (),
            _ => _ = kept.pop(),
        }
        is_directory = count > 0;
    }
    kept.extend(is_directory.then_some(""));
    Some(format!("/{}", kept.join("/")))
}

/// The form in which paths are matched: slashes and characters that are unreserved or not ASCII are decoded, and
/// repeated slashes merged.
///
/// `None` if the path may have a `.` or `..` segment. Backends differ in where they see those, so it cannot be matched.
pub fn normalize(path: &str) -> Option<Cow<'_, str>> {
    if !path.as_bytes().windows(2).any(|pair| matches!(pair, [b'%' | b'\\', _] | [b'/', b'/' | b'.'])) {
        return Some(Cow::Borrowed(path));
    }
    let (mut normal, mut rest) = (String::with_capacity(path.len()), path);
    while let Some(first) = rest.chars().next() {
        let decoded = escape(rest.as_bytes()).filter(|byte| byte.is_ascii_alphanumeric() || b"-._~/".contains(byte));
        let decoded = decoded.map(|byte| (char::from(byte), 3)).or_else(|| escaped_non_ascii(rest.as_bytes()));
        let (next, len) = decoded.unwrap_or((first, first.len_utf8()));
        if next != '/' || !normal.ends_with('/') {
            normal.push(next);
        }
        rest = &rest[len..];
    }
    // Servlet containers ignore parameters after a semicolon.
    let has_dots = normal.split('/').any(|segment| matches!(segment.split(';').next(), Some("." | "..")));
    (!has_dots && !may_ascend(&normal)).then_some(Cow::Owned(normal))
}

/// The decoded first value of a query parameter.
pub fn query_value(query: &str, name: &str) -> Option<String> {
    let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(key, _)| decode_query(key) == name).map(|(_, value)| decode_query(value))
}

/// Decodes all escapes.
pub fn decode(text: &str) -> String {
    escape::decode(text).into_owned()
}

/// The byte that a leading `%XX` stands for.
fn escape(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = text else { return None };
    u8::try_from(char::from(*high).to_digit(16)? * 16 + char::from(*low).to_digit(16)?).ok()
}

/// The character that leading escapes stand for in UTF-8, and their length.
fn escaped_non_ascii(text: &[u8]) -> Option<(char, usize)> {
    let len = escape(text).filter(|first| matches!(first, 0xc2..=0xf4))?.leading_ones() as usize;
    let bytes: Vec<u8> = (0..len).map(|index| escape(text.get(3 * index..)?)).collect::<Option<_>>()?;
    Some((str::from_utf8(&bytes).ok()?.chars().next()?, 3 * len))
}

/// For a URL that is made of a normalized path.
pub fn escape_non_ascii(text: String) -> String {
    if text.is_ascii() { text } else { escape::encode_unless(&text, |_| true) }
}

fn expand(template: &str, groups: &[String]) -> String {
    let mut pieces = template.split('$');
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.chars().next().and_then(|c| c.to_digit(10)) {
            Some(number) => text.extend([groups.get(number as usize).map_or("", String::as_str), &piece[1..]]),
            None => text.extend(["$", piece]),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::expression::Anchor;

    #[test]
    fn spellings_of_a_path_have_one_normal_form() {
        for path in ["/admin/x", "//admin//x", "/%61dmin%2Fx"] {
            assert_eq!(normalize(path).unwrap(), "/admin/x");
        }
        assert_eq!(normalize("/.well-known/ü%20%").unwrap(), "/.well-known/ü%20%");
        assert_eq!(normalize("/caf%c3%A9%c3%ff").unwrap(), "/café%c3%ff");
        for path in [
            "/a/../b",
            "/a/%2e%2E/b",
            "/a/..%2fb",
            "/a/..;/b",
            "/.",
            "/a/b\\..\\c",
            "/a/..%5cb",
            "/a/%252e%252e/b",
            "/a/..%20/b",
        ] {
            assert_eq!(normalize(path), None, "{path}");
        }
    }

    #[test]
    fn dot_segments_are_resolved_and_never_leave_the_root() {
        for (path, expected) in
            [("/a/./b/%2E%2e/c%2Fd", "/a/c%2Fd"), ("/a/b/..", "/a/"), ("/../../a", "/a"), ("/.", "/")]
        {
            assert_eq!(without_dots(path).unwrap(), expected);
        }
        for path in ["/.well-known/...", "/a/..%2fb", "/a/..;/b"] {
            assert_eq!(without_dots(path), None, "{path}");
        }
    }

    #[test]
    fn prefixes_are_replaced_without_doubling_slashes() {
        for (path, from, to, expected) in [
            ("/a/b", "/a/", "/x/", "/x/b"),
            ("/a", "/a", "/", "/"),
            ("/a/", "/a", "/x", "/x/"),
            ("/a/b%2Fc", "/a", "", "/b%2Fc"),
            ("/%61/b", "/a", "/x", "/x/b"),
        ] {
            assert_eq!(PathRewrite::Prefix(to.into()).apply(&PathMatch::prefix(from), path).unwrap(), expected);
        }
    }

    #[test]
    fn a_rewrite_cannot_leave_its_target() {
        let matched = PathMatch::Regex(Arc::new(Expression::compile("/app(.*)", Anchor::Start).unwrap()));
        assert_eq!(PathRewrite::Template("/public/$1".into()).apply(&matched, "/app../private"), None);
    }
}
