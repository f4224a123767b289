//! Compares a request with the rule of a router.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use http::request::Parts;
use http::{HeaderName, Method};
use ipnet::IpNet;

use crate::expression::{Budget, Expression};
use crate::path::PathMatch;
use crate::spelling::{LooseMatch, Readings};
use crate::table::TextMatch;
use skiff_base::escape::{decode, decode_query};

/// Traefik matches a path with these characters still escaped.
const RESERVED: &str = ":/?#[]@!$&'()*+,;=%";

pub enum Matcher {
    All(Vec<Matcher>),
    Any(Vec<Matcher>),
    Not(Box<Matcher>),
    /// A name or `*.suffix`, in lower case.
    Host(String),
    HostRegex(Arc<Expression>),
    /// The second value says where else guards apply. It is `None` if the route has no guards.
    Path(PathMatch, Option<LooseMatch>),
    Method(Method),
    Header(HeaderName, TextMatch),
    Query(String, TextMatch),
    Peer(IpNet),
}

#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub host: &'a str,
    /// This is the result of [`routing_path`].
    pub path: &'a str,
    /// With these, a path also matches if some backend could take it for the one in the rule.
    pub readings: Option<&'a Readings<'a>>,
    pub head: &'a Parts,
    pub peer: IpAddr,
}

impl Matcher {
    /// The result is worthless if the budget is exceeded afterwards.
    pub fn matches(&self, request: Request<'_>, budget: &mut Budget) -> bool {
        match self {
            Self::All(all) => all.iter().all(|matcher| matcher.matches(request, budget)),
            Self::Any(any) => any.iter().any(|matcher| matcher.matches(request, budget)),
            // An exception from a guard holds only for the exact spelling.
            Self::Not(matcher) => !matcher.matches(Request { readings: None, ..request }, budget),
            Self::Host(pattern) => match pattern.strip_prefix("*.") {
                Some(parent) => request.host.split_once('.').is_some_and(|(_, rest)| rest == parent),
                None => pattern == request.host,
            },
            Self::HostRegex(expression) => expression.matches(request.host, budget),
            Self::Path(strict, loose) => {
                strict.matches(request.path, budget)
                    || loose.as_ref().zip(request.readings).is_some_and(|(loose, all)| loose.matches(all, budget))
            }
            Self::Method(method) => request.head.method == method,
            Self::Header(name, expected) => request.head.headers.get_all(name).iter().any(|value| {
                budget.spend(value.len() as u64) && expected.matches(&String::from_utf8_lossy(value.as_bytes()), budget)
            }),
            Self::Query(name, expected) => {
                let query = request.head.uri.query().filter(|query| budget.spend(query.len() as u64));
                // Go's parser drops a pair that has a semicolon.
                let pairs = query.unwrap_or_default().split('&').filter(|pair| !pair.contains(';'));
                pairs
                    .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
                    .any(|(key, value)| decode_query(key) == *name && expected.matches(&decode_query(value), budget))
            }
            Self::Peer(network) => network.contains(&request.peer),
        }
    }

    pub(crate) fn reads_path(&self) -> bool {
        match self {
            Self::All(matchers) | Self::Any(matchers) => matchers.iter().any(Self::reads_path),
            Self::Not(matcher) => matcher.reads_path(),
            other => matches!(other, Self::Path(..)),
        }
    }

    /// Returns the only hosts that can match, or `None` if the rule does not list them.
    pub fn hosts(&self) -> Option<Vec<&str>> {
        match self {
            Self::All(all) => all.iter().find_map(Self::hosts),
            Self::Any(any) => Some(any.iter().map(Self::hosts).collect::<Option<Vec<_>>>()?.concat()),
            Self::Host(host) => Some(vec![host]),
            _ => None,
        }
    }

    /// Returns whether an expression for the host rules out every request for `host`.
    pub fn excludes_host(&self, host: &str) -> bool {
        match self {
            Self::All(all) => all.iter().any(|matcher| matcher.excludes_host(host)),
            Self::Any(any) => any.iter().all(|matcher| matcher.excludes_host(host)),
            Self::HostRegex(expression) => {
                let mut budget = Budget::SHARED_THREAD;
                !expression.matches(host, &mut budget) && !budget.is_exceeded()
            }
            _ => false,
        }
    }

    /// Returns the number of comparisons.
    pub fn size(&self) -> usize {
        match self {
            Self::All(matchers) | Self::Any(matchers) => matchers.iter().map(Self::size).sum(),
            Self::Not(matcher) => matcher.size(),
            _ => 1,
        }
    }
}

/// Returns the path as Traefik matches it. Unlike in an Ingress, `/public%2Fx` is not below `/public/`.
pub fn routing_path(sent: &str) -> Cow<'_, str> {
    let path = merge_slashes(sent);
    if !path.contains('%') {
        return path;
    }

    let mut protected = String::with_capacity(path.len());
    for (number, piece) in path.split('%').enumerate() {
        let byte = piece.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match byte.filter(|byte| RESERVED.contains(char::from(*byte))) {
            _ if number == 0 => protected.push_str(piece),
            Some(byte) => protected.extend([format!("%25{byte:02X}").as_str(), &piece[2..]]),
            None => protected.extend(["%", piece]),
        }
    }
    decode(&protected).into_owned().into()
}

/// Returns the path that Traefik's middlewares get, or `None` if that is the path as it was sent. Otherwise `/%61dmin`
/// would get past a redirect for `/admin`.
pub fn cleaned_path(sent: &str) -> Option<String> {
    if !sent.contains('%') && !sent.contains("//") {
        return None;
    }
    let merged = merge_slashes(sent);
    let segments = merged.split('/').map(|segment| with_plain_letters(segment).unwrap_or_else(|| segment.to_owned()));
    Some(Vec::from_iter(segments).join("/"))
}

/// Returns `None` if decoding would give the segment another meaning: with a broken escape, or as a dot segment.
fn with_plain_letters(segment: &str) -> Option<String> {
    let mut pieces = segment.split('%');
    let mut plain = pieces.next()?.to_owned();
    for piece in pieces {
        let digits = piece.get(..2).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
        match u8::from_str_radix(digits, 16).ok().map(char::from)? {
            letter if letter.is_ascii_alphanumeric() || "-._~".contains(letter) => plain.push(letter),
            _ => plain.extend(["%", digits]),
        }
        plain.push_str(&piece[2..]);
    }
    Some(plain).filter(|plain| plain != "." && !plain.starts_with(".."))
}

fn merge_slashes(path: &str) -> Cow<'_, str> {
    if !path.contains("//") {
        return path.into();
    }
    let mut merged = String::with_capacity(path.len());
    for next in path.chars() {
        if next != '/' || !merged.ends_with('/') {
            merged.push(next);
        }
    }
    merged.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_characters_without_a_meaning_are_decoded() {
        assert_eq!(routing_path("//%61%20b//caf%C3%A9%2fc%2561%"), "/a b/café%2Fc%2561%");
    }

    #[test]
    fn middlewares_get_plain_letters_but_no_new_escapes_or_dot_segments() {
        assert_eq!(cleaned_path("//%61%2eb%2f%20/%2e%2e/%%361").as_deref(), Some("/a.b%2f%20/%2e%2e/%%361"));
    }
}
