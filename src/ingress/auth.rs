//! How a route authenticates requests.

use std::collections::HashMap;
use std::sync::Arc;

use http::{HeaderName, HeaderValue, Method};

use super::rule::Upstream;

/// The variables that a [`Template`] can have, as nginx names them.
const VARIABLES: [(&str, Variable); 7] = [
    ("scheme", Variable::Scheme),
    ("host", Variable::Host),
    ("http_host", Variable::Authority),
    ("best_http_host", Variable::Authority),
    ("request_method", Variable::Method),
    ("request_uri", Variable::Target),
    ("escaped_request_uri", Variable::EscapedTarget),
];

pub enum Auth {
    Basic(BasicAuth),
    External(Box<ExternalAuth>),
}

pub struct BasicAuth {
    /// The value of `WWW-Authenticate`.
    pub challenge: HeaderValue,
    /// That of the password file.
    pub namespace: String,
    /// Password hashes by user name.
    pub users: Arc<HashMap<String, String>>,
}

/// A service that gets the head of each request, and allows it with a status of 2xx.
pub struct ExternalAuth {
    pub upstream: Arc<Upstream>,
    pub method: Method,
    pub authority: HeaderValue,
    pub target: Arc<Template>,
    /// Where to redirect to after status 401.
    pub sign_in: Option<Arc<Template>>,
    /// The query parameter of `sign_in` for the URL to return to.
    pub return_parameter: Arc<str>,
    /// Copied from the service's response to the request.
    pub response_headers: Arc<[HeaderName]>,
}

/// Text with variables: its start, then each variable with the text after it.
pub struct Template(String, Vec<(Variable, String)>);

#[derive(Clone, Copy)]
pub enum Variable {
    Scheme,
    Host,
    /// Host and port.
    Authority,
    Method,
    /// Path and query.
    Target,
    EscapedTarget,
}

impl Template {
    /// `None` if a variable is unknown.
    pub fn parse(text: &str) -> Option<Self> {
        let variable = |piece: &str| {
            let end = piece.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(piece.len());
            let (_, variable) = VARIABLES.iter().find(|(name, _)| name.eq_ignore_ascii_case(&piece[..end]))?;
            Some((*variable, piece[end..].to_owned()))
        };
        let mut pieces = text.split('$');
        Some(Self(pieces.next()?.to_owned(), pieces.map(variable).collect::<Option<_>>()?))
    }

    pub fn expand(&self, value: impl Fn(Variable) -> String) -> String {
        self.1.iter().fold(self.0.clone(), |text, (variable, after)| text + &value(*variable) + after)
    }
}
