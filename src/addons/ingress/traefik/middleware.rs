//! What the middlewares of a route do. Unlike filters, they run strictly in their order, also around authentication.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode, Uri};
use ipnet::IpNet;

use crate::auth::BasicAuth;
use crate::expression::{Budget, Expression};
use crate::rule::{HeaderEdit, Upstream};
use crate::trust::Fingerprint;

pub enum Middleware {
    AllowList(AllowList),
    BasicAuth(Password),
    ForwardAuth(ForwardAuth),
    RateLimit(RateLimit),
    Redirect(Redirect),
    Path(PathChange),
    Headers(Headers),
    Compress(Arc<Compress>),
    Errors(Arc<ErrorPages>),
}

pub struct AllowList {
    pub networks: Vec<IpNet>,
    pub client: ClientAddress,
    pub status: StatusCode,
}

/// Where a middleware finds the address of the client.
pub enum ClientAddress {
    Peer,
    /// This counts from the right of `X-Forwarded-For`, beginning with 1.
    Depth(usize),
    /// The last address in `X-Forwarded-For` that is not in these networks.
    Excluding(Vec<IpNet>),
}

pub struct Password {
    pub auth: BasicAuth,
    /// The backend gets the user's name in this header.
    pub user_header: Option<HeaderName>,
    pub hides_password: bool,
}

pub struct ForwardAuth {
    pub upstream: Arc<Upstream>,
    pub url: Uri,
    /// The service gets what a trusted proxy in front has said about the request.
    pub trusts_forwarded: bool,
    /// If it is empty, the service gets all headers.
    pub request_headers: Vec<HeaderName>,
    pub response_headers: Vec<HeaderName>,
    pub response_header_pattern: Option<Arc<Expression>>,
    /// The client gets these cookies of the service also if it is admitted.
    pub cookies: Vec<String>,
    pub keeps_method: bool,
    pub keeps_location: bool,
    pub sign_in: Option<HeaderValue>,
}

pub struct RateLimit {
    /// It stays the same when the table is made anew, so that clients keep their counts.
    pub id: Fingerprint,
    /// This is the average time between two requests.
    pub interval: Duration,
    pub burst: u32,
    pub group: RateGroup,
}

/// Which requests count together.
pub enum RateGroup {
    /// The number is the length of the prefix for IPv6.
    Address(ClientAddress, u8),
    Header(HeaderName),
}

pub struct Redirect {
    pub target: RedirectTarget,
    pub is_permanent: bool,
}

pub enum RedirectTarget {
    /// The port is empty, or begins with a colon.
    Scheme {
        scheme: String,
        port: String,
    },
    Url(Replacement),
}

#[derive(Clone)]
pub enum PathChange {
    AddPrefix(String),
    StripPrefix(Vec<String>),
    StripPattern(Vec<Arc<Expression>>),
    Replace(String),
    ReplacePattern(Replacement),
}

/// Replaces all matches of an expression, as Go's `ReplaceAllString` does.
#[derive(Clone)]
pub struct Replacement {
    expression: Arc<Expression>,
    pieces: Arc<[Piece]>,
}

enum Piece {
    Text(String),
    Group(usize),
}

#[derive(Default)]
pub struct Headers {
    pub request: Vec<HeaderEdit>,
    pub response: Vec<HeaderEdit>,
    /// Only responses in HTTPS get this `Strict-Transport-Security`.
    pub strict_transport: Option<HeaderValue>,
    /// A request with one of these headers counts as HTTPS.
    pub signs_of_tls: Vec<(HeaderName, HeaderValue)>,
    /// If it is empty, all hosts are allowed.
    pub allowed_hosts: Vec<String>,
    pub cors: Option<Cors>,
}

pub struct Cors {
    pub origins: Vec<String>,
    pub origin_patterns: Vec<Arc<Expression>>,
    pub allows_credentials: bool,
    pub methods: Option<HeaderValue>,
    pub headers: Option<HeaderValue>,
    pub exposed: Option<HeaderValue>,
    pub max_age_secs: Option<u64>,
}

pub struct Compress {
    pub bytes_min: u64,
    /// If it is empty, all media types are included.
    pub included: Vec<String>,
    pub excluded: Vec<String>,
}

pub struct ErrorPages {
    pub statuses: Vec<RangeInclusive<u16>>,
    pub rewrites: Vec<(RangeInclusive<u16>, StatusCode)>,
    pub upstream: Arc<Upstream>,
    /// It can have the variables `{status}`, `{originalStatus}` and `{url}`.
    pub target: String,
}

impl Middleware {
    /// Returns whether it keeps some clients out.
    pub(crate) fn is_guard(&self) -> bool {
        match self {
            Self::AllowList(_) | Self::BasicAuth(_) | Self::ForwardAuth(_) => true,
            // It delays every client alike.
            Self::RateLimit(_) => false,
            Self::Redirect(_) | Self::Path(_) | Self::Headers(_) | Self::Compress(_) | Self::Errors(_) => false,
        }
    }

    pub(crate) fn authenticates(&self) -> bool {
        matches!(self, Self::BasicAuth(_) | Self::ForwardAuth(_))
    }
}

impl Replacement {
    /// Each group in a replacement can grow to the size of a request's head.
    const GROUPS_MAX: usize = 16;
    /// An expression records no further groups.
    const GROUP_NUMBER_MAX: usize = 9;

    /// Fails with what the template has to be instead.
    pub fn new(expression: Arc<Expression>, pattern: &str, template: &str) -> Result<Self, &'static str> {
        let mut pieces = Vec::new();
        let mut rest = template;
        while let Some((text, after)) = rest.split_once('$') {
            pieces.push(Piece::Text(text.to_owned()));
            let name;
            (name, rest) = split_name(after);
            match name.map(|name| (name, name.parse::<usize>())) {
                None => pieces.push(Piece::Text("$".into())),
                Some((_, Ok(number))) if number <= Self::GROUP_NUMBER_MAX => pieces.push(Piece::Group(number)),
                // Go takes `$1x` for a name, and a name that the expression lacks for an empty text.
                Some((name, Err(_))) if !pattern.contains(&format!("<{name}>")) => (),
                Some(_) => return Err("a text whose groups are ${1} to ${9}"),
            }
        }
        pieces.push(Piece::Text(rest.to_owned()));

        if pieces.iter().filter(|piece| matches!(piece, Piece::Group(_))).count() > Self::GROUPS_MAX {
            return Err("a text with at most 16 groups");
        }
        Ok(Self { expression, pieces: pieces.into() })
    }

    /// Returns `None` if nothing matches. The result is worthless if the budget is exceeded afterwards.
    pub fn apply(&self, text: &str, budget: &mut Budget) -> Option<String> {
        let mut replaced = None;
        let mut copied_bytes = 0;
        for (start, groups) in self.expression.all_groups(text, budget) {
            let out: &mut String = replaced.get_or_insert_default();
            out.push_str(text.get(copied_bytes..start).unwrap_or_default());
            out.extend(self.pieces.iter().map(|piece| match piece {
                Piece::Text(text) => text.as_str(),
                Piece::Group(number) => groups.get(*number).copied().unwrap_or_default(),
            }));
            copied_bytes = start + groups.first().map_or(0, |whole| whole.len());
        }
        Some(replaced? + &text[copied_bytes..])
    }
}

/// Splits what follows a `$` into a name and the rest. Without a name, the `$` stands for itself.
fn split_name(text: &str) -> (Option<&str>, &str) {
    let end_of_word = |text: &str| text.find(|it: char| !it.is_alphanumeric() && it != '_').unwrap_or(text.len());
    if let Some(rest) = text.strip_prefix('$') {
        return (None, rest);
    }
    if let Some(braced) = text.strip_prefix('{') {
        let (name, rest) = braced.split_at(end_of_word(braced));
        return rest.strip_prefix('}').filter(|_| !name.is_empty()).map_or((None, text), |rest| (Some(name), rest));
    }
    let (name, rest) = text.split_at(end_of_word(text));
    (Some(name).filter(|name| !name.is_empty()), rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::expression::Anchor;

    fn replacement(pattern: &str, template: &str) -> Result<Replacement, &'static str> {
        Replacement::new(Arc::new(Expression::compile(pattern, Anchor::Anywhere).unwrap()), pattern, template)
    }

    #[test]
    fn all_matches_are_replaced_as_in_go() {
        for (pattern, template, text, expected) in [
            ("^/a/(.*)", "/b/${1}x$1", "/a/c", Some("/b/cxc")),
            ("/(.)", "$1x$$${", "/a", Some("$${")),
            ("-(.)", "_$1", "/a-b-c/", Some("/a_b_c/")),
            ("(.*)", "$1/", "/a", Some("/a/")),
            ("^/b", "/", "/a/b", None),
        ] {
            let mut budget = Budget::SHARED_THREAD;
            assert_eq!(replacement(pattern, template).unwrap().apply(text, &mut budget).as_deref(), expected);
        }
    }

    #[test]
    fn a_group_that_is_not_recorded_is_refused() {
        assert!(replacement("(?P<rest>.*)", "/${rest}").is_err());
        assert!(replacement("(.*)", "${10}").is_err());
    }
}
