//! Text with the variables of nginx, such as `$scheme://$host/new$request_uri`.

use std::borrow::Cow;
use std::net::IpAddr;

use http::HeaderName;
use http::request::Parts;

use crate::path::escape_non_ascii;
use skiff_base::escape::escape;

/// Its start, then each variable with the text after it.
pub struct Template(String, Vec<(Variable, String)>);

enum Variable {
    Scheme,
    Host,
    /// Host and port.
    Authority,
    Port,
    Client,
    Method,
    /// Path and query.
    Target,
    EscapedTarget,
    Path,
    Query,
    /// This text if there is a query.
    BeforeQuery(&'static str),
    Header(HeaderName),
    /// Of the last expression that has matched.
    Group(usize),
}

/// What the variables stand for in one request.
#[derive(Clone, Copy)]
pub struct Values<'a> {
    pub head: &'a Parts,
    pub client: IpAddr,
    pub is_tls: bool,
    pub host: &'a str,
    pub port: u16,
    pub authority: &'a str,
    /// Before any rewrite, unlike `path` and `query`.
    pub target: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    pub groups: &'a [String],
}

impl Template {
    /// `None` if a variable is unknown.
    pub fn parse(text: &str) -> Option<Self> {
        let mut pieces = text.split('$');
        let start = pieces.next()?.to_owned();
        let variable = |piece| {
            let (name, after) = split_name(piece)?;
            Some((Variable::named(name)?, after.to_owned()))
        };
        Some(Self(start, pieces.map(variable).collect::<Option<_>>()?))
    }

    /// The replacement of a rewrite. It gets the query of the request, unless it ends with `?`.
    pub(crate) fn parse_replacement(text: &str) -> Option<Self> {
        if let Some(text) = text.strip_suffix('?') {
            return Self::parse(text);
        }

        let mut template = Self::parse(text)?;
        // nginx would repeat the query.
        if !template.1.iter().any(|(variable, _)| matches!(variable, Variable::Target | Variable::Query)) {
            let separator = if text.contains('?') { "&" } else { "?" };
            template.1.extend([Variable::BeforeQuery(separator), Variable::Query].map(|it| (it, String::new())));
        }
        Some(template)
    }

    pub(crate) fn has_groups(&self) -> bool {
        self.1.iter().any(|(variable, _)| matches!(variable, Variable::Group(_)))
    }

    pub(crate) fn expand(&self, values: &Values<'_>) -> String {
        let mut text = self.0.clone();
        for (variable, after) in &self.1 {
            text.push_str(&values.of(variable));
            text.push_str(after);
        }
        text
    }

    /// The value for `Location`. A path gets the scheme and host, so that `//` from a client cannot name another host.
    pub fn location(&self, values: &Values<'_>) -> String {
        let url = escape_non_ascii(self.expand(values));
        if url.starts_with('/') { format!("{}://{}{url}", values.scheme(), values.authority) } else { url }
    }
}

/// Whether nginx takes the replacement of a rewrite for a redirect.
pub fn is_url(text: &str) -> bool {
    ["http://", "https://", "$scheme"].iter().any(|start| text.starts_with(start))
}

/// The name at the start of what follows a `$`, and the rest.
fn split_name(piece: &str) -> Option<(&str, &str)> {
    if let Some(braced) = piece.strip_prefix('{') {
        return braced.split_once('}');
    }
    let is_group = piece.starts_with(|it: char| it.is_ascii_digit());
    let end = if is_group { Some(1) } else { piece.find(|it: char| !it.is_ascii_alphanumeric() && it != '_') };
    Some(piece.split_at(end.unwrap_or(piece.len())))
}

impl Variable {
    fn named(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "host" | "server_name" => Self::Host,
            "http_host" | "best_http_host" => Self::Authority,
            "server_port" | "pass_port" => Self::Port,
            "remote_addr" => Self::Client,
            "request_method" => Self::Method,
            "request_uri" => Self::Target,
            "escaped_request_uri" => Self::EscapedTarget,
            "uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "is_args" => Self::BeforeQuery("?"),
            // The proxy has already added the client to it.
            "proxy_add_x_forwarded_for" => Self::Header(HeaderName::from_static("x-forwarded-for")),
            other => match other.strip_prefix("http_") {
                Some(header) => Self::Header(header.replace('_', "-").parse().ok()?),
                None => Self::Group(other.parse().ok().filter(|number| (1..=9).contains(number))?),
            },
        })
    }
}

impl<'a> Values<'a> {
    pub fn scheme(&self) -> &'static str {
        if self.is_tls { "https" } else { "http" }
    }

    fn of(&self, variable: &Variable) -> Cow<'a, str> {
        match variable {
            Variable::Scheme => self.scheme().into(),
            Variable::Host => self.host.into(),
            Variable::Authority => self.authority.into(),
            Variable::Port => self.port.to_string().into(),
            Variable::Client => self.client.to_string().into(),
            Variable::Method => self.head.method.as_str().into(),
            Variable::Target => self.target.into(),
            Variable::EscapedTarget => escape(self.target).into(),
            Variable::Path => self.path.into(),
            Variable::Query => self.query.into(),
            Variable::BeforeQuery(_) if self.query.is_empty() => "".into(),
            Variable::BeforeQuery(text) => (*text).into(),
            Variable::Header(name) => {
                self.head.headers.get(name).map_or("".into(), |value| String::from_utf8_lossy(value.as_bytes()))
            }
            Variable::Group(number) => self.groups.get(*number).map_or("", String::as_str).into(),
        }
    }
}
