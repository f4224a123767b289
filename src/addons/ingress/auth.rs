//! How a route authenticates requests.

use std::collections::HashMap;
use std::sync::Arc;

use http::{HeaderName, HeaderValue, Method};

use super::rule::Upstream;
use super::template::Template;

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
