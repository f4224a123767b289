//! Media types in headers, read as upstream's libraries read them.

/// Further clauses of an `Accept` header are ignored: sorting them takes quadratic time.
const CLAUSES_MAX: usize = 100;

/// One clause of an `Accept` header.
#[derive(Debug, PartialEq)]
pub struct Clause<'a> {
    pub kind: &'a str,
    pub subtype: &'a str,
    weight: f64,
    params: Vec<(&'a str, &'a str)>,
}

impl Clause<'_> {
    /// Whether a representation is one that the clause allows.
    pub fn matches(&self, kind: &str, subtype: &str) -> bool {
        (self.kind == "*" || self.kind == kind)
            && (self.subtype == "*" || self.subtype == subtype)
            && (self.kind != "*" || self.subtype == "*")
    }

    /// The last parameter of this name, or an empty text.
    pub fn param(&self, name: &str) -> &str {
        self.params.iter().rev().find(|(key, _)| *key == name).map_or("", |(_, value)| value)
    }

    pub fn has_param(&self, name: &str) -> bool {
        self.params.iter().any(|(key, _)| *key == name)
    }

    /// Whether the client prefers this clause to `other`.
    fn precedes(&self, other: &Self) -> bool {
        self.weight > other.weight
            || self.kind != "*" && other.kind == "*"
            || self.subtype != "*" && other.subtype == "*"
    }
}

/// The clauses of an `Accept` header, the preferred one first.
pub fn clauses(header: &str) -> Vec<Clause<'_>> {
    let mut clauses: Vec<Clause<'_>> = header.split(',').filter_map(clause).take(CLAUSES_MAX).collect();
    // Insertion sort, because upstream's comparison is not a total order: whether a wildcard precedes a clause with a
    // lower weight depends on their positions.
    for end in 1..clauses.len() {
        let mut at = end;
        while at > 0 && clauses[at].precedes(&clauses[at - 1]) {
            clauses.swap(at, at - 1);
            at -= 1;
        }
    }
    clauses
}

fn clause(text: &str) -> Option<Clause<'_>> {
    let (media, params) = text.trim_matches(' ').split_once(';').unwrap_or((text.trim_matches(' '), ""));
    let (kind, subtype) = media.split_once('/').unwrap_or((media, ""));
    let (kind, subtype) = (kind.trim_matches(' '), subtype.trim_matches(' '));
    let subtype = match (kind, subtype) {
        ("*", "") => "*",
        (_, "") => return None,
        (_, subtype) if subtype.contains('/') => return None,
        (_, subtype) => subtype,
    };
    let mut clause = Clause { kind, subtype, weight: 1.0, params: Vec::new() };
    for param in params.split(';') {
        match param.split_once('=') {
            Some((name, value)) if !value.is_empty() && !value.contains('=') => match name.trim_matches(' ') {
                "q" => clause.weight = value.parse().unwrap_or(0.0),
                name => clause.params.push((name, value.trim_matches(' '))),
            },
            _ => (),
        }
    }
    Some(clause)
}

/// The media type of a `Content-Type` header, in lower case; none if the header is malformed.
pub fn content_type(header: &str) -> Option<String> {
    let (media, mut rest) = header.split_at(header.find(';').unwrap_or(header.len()));
    let media = media.trim().to_lowercase();
    let (kind, subtype) = media.split_once('/').map_or((&*media, None), |(kind, subtype)| (kind, Some(subtype)));
    if !is_token(kind) || !subtype.is_none_or(is_token) {
        return None;
    }
    while !matches!(rest.trim(), "" | ";") {
        rest = after_param(rest)?;
    }
    Some(media)
}

/// Skips one `; name=value`.
fn after_param(text: &str) -> Option<&str> {
    let text = text.trim_start().strip_prefix(';')?.trim_start();
    let (name, value) = text.split_once('=')?;
    if !is_token(name.trim_end()) {
        return None;
    }
    let value = value.trim_start();
    if let Some(quoted) = value.strip_prefix('"') {
        let mut escaped = false;
        let end = quoted.find(|c| {
            let ends = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            ends
        })?;
        return Some(&quoted[end + 1..]);
    }
    let end = value.find(|c| !is_token_char(c)).unwrap_or(value.len());
    (end > 0).then(|| &value[end..])
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_token_char)
}

fn is_token_char(c: char) -> bool {
    c.is_ascii_graphic() && !"()<>@,;:\\\"/[]?=".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clauses_are_sorted_by_weight_with_wildcards_last() {
        let sorted = |header: &'static str| -> Vec<String> {
            clauses(header).iter().map(|clause| format!("{}/{}", clause.kind, clause.subtype)).collect()
        };
        assert_eq!(sorted("a/b;q=0.5, c/d"), ["c/d", "a/b"]);
        assert_eq!(sorted("*/*, a/*, a/b;q=0.1"), ["a/b", "a/*", "*/*"]);
        assert_eq!(sorted("*, garbage, a/b/c, a/b"), ["a/b", "*/*"]);
        let clause = &clauses("a/b; as=Table;v=v1; x;q=0.3")[0];
        assert_eq!((clause.param("as"), clause.param("v"), clause.has_param("x")), ("Table", "v1", false));
    }

    #[test]
    fn malformed_content_types_are_none() {
        for (header, media) in [
            ("application/json", Some("application/json")),
            (" Application/JSON ; charset=utf-8", Some("application/json")),
            ("application/json;", Some("application/json")),
            ("application/json; a=\"b;\\\"c\" ; d=e", Some("application/json")),
            ("application/json;x", None),
            ("application/json, text/plain", None),
            ("application/json;a=;b=c", None),
            ("/json", None),
        ] {
            assert_eq!(content_type(header).as_deref(), media, "{header}");
        }
    }
}
