//! Translates the snippets of ingress-nginx. A directive that is not listed here may restrict access, and closes them.

use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderName, HeaderValue, StatusCode};

use super::annotations::{CONFIGURATION_SNIPPET, Options, PREFIX, SERVER_SNIPPET};
use super::directives::{self, Directive, SyntaxError};
use super::{Problem, Translator, guards};
use crate::expression::{Anchor, Expression};
use crate::path::PathMatch;
use crate::rule::{Filter, Source};
use crate::snippet::{AfterRewrite, Block, Header, HeaderChange, Location, Snippet, Step, Test};
use crate::table::TextMatch;
use crate::template::{self, Template};
use skiff_object::view::Ingress;

/// As for the annotations. A much longer one would overflow the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(u32::MAX as u64);
/// What the proxy does anyway.
const IMPLIED: &[&str] = &[
    "allow all",
    "log_not_found off",
    "proxy_buffering off",
    "proxy_cache off",
    "proxy_http_version 1.1",
    "proxy_redirect off",
    "proxy_request_buffering off",
    "proxy_ssl_verify off",
    "client_max_body_size 0",
    "server_tokens off",
    "underscores_in_headers on",
];
/// Starts of names that only tune nginx. They cause an event.
const TUNING: &[&str] = &[
    "access_log",
    "brotli",
    "charset",
    "chunked_transfer_encoding",
    "client_body_",
    "client_header_",
    "client_max_body_size",
    "default_type",
    "error_log",
    "etag",
    "expires",
    "grpc_buffer_size",
    "grpc_connect_timeout",
    "grpc_socket_keepalive",
    "gzip",
    "http2_",
    "ignore_invalid_headers",
    "keepalive_",
    "large_client_header_buffers",
    "proxy_buffer",
    "proxy_busy_buffers_size",
    "proxy_cache_bypass",
    "proxy_connect_timeout",
    "proxy_headers_hash_",
    "proxy_http_version",
    "proxy_max_temp_file_size",
    "proxy_no_cache",
    "proxy_pass_header",
    "proxy_redirect",
    "proxy_request_buffering",
    "proxy_socket_keepalive",
    "proxy_ssl_name",
    "proxy_ssl_server_name",
    "resolver",
    "send_timeout",
    "sendfile",
    "tcp_no",
];
/// The proxy's own: they frame messages, or stop loops.
const RESERVED_HEADERS: &[&str] = &[
    "cdn-loop",
    "connection",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The `server-snippet` of a host.
pub struct HostSnippet {
    pub source: Source,
    pub snippet: Arc<Snippet>,
    pub idle_timeout: Duration,
    text: Arc<str>,
}

#[derive(Debug, thiserror::Error)]
enum SnippetError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error("`{0:.200}` is not supported")]
    Unsupported(String),
    #[error("{0:.200}: {1:.400}")]
    Expression(String, String),
}

/// Where a directive stands.
#[derive(Clone, Copy, PartialEq)]
enum Context {
    Server,
    /// Directly in a `location`.
    Location,
    Other,
}

struct Reader<'t, 'a> {
    translator: &'t mut Translator<'a>,
    source: &'t Source,
    /// Of the annotation.
    name: &'static str,
    locations: Vec<Location>,
    idle_timeout: Duration,
}

impl Translator<'_> {
    /// Has to precede the paths of all Ingresses: a `server-snippet` also applies to those of others.
    pub(super) fn read_snippets(&mut self, source: &Source, options: &mut Options) {
        if let Some(text) = options.configuration_snippet.clone() {
            match self.snippet(source, CONFIGURATION_SNIPPET, &text, Context::Other) {
                Some((snippet, idle_timeout)) => {
                    options.policy.snippets.of_path = Some(snippet);
                    options.policy.idle_timeout = options.policy.idle_timeout.max(idle_timeout);
                }
                None => options.filters = vec![Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)],
            }
        }

        let Some(text) = options.server_snippet.clone() else { return };
        let key = format!("{PREFIX}{SERVER_SNIPPET}");
        let Some((snippet, idle_timeout)) = self.snippet(source, SERVER_SNIPPET, &text, Context::Server) else {
            options.filters = vec![Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)];
            return self.close_whole_hosts(source, &key);
        };

        // Charts repeat one snippet in all their Ingresses. Of different ones, ingress-nginx takes the oldest.
        let mut older = None;
        for rule in &source.object.view::<Ingress>().spec.rules {
            match self.host_snippets.entry((source.namespace().to_owned(), rule.host.clone())) {
                Entry::Occupied(known) if known.get().text != text => older = Some(known.get().source.clone()),
                Entry::Occupied(_) => (),
                Entry::Vacant(place) => {
                    let snippet = snippet.clone();
                    place.insert(HostSnippet { source: source.clone(), snippet, idle_timeout, text: text.clone() });
                }
            }
        }
        if let Some(older) = older {
            self.warn(
                source,
                Problem("Conflict", format!("{key} has no effect on the hosts that {older} has one for")),
            );
            if snippet.refuses_paths() {
                self.close_whole_hosts(source, &key);
            }
        }
    }

    /// With the longest timeout in it. Warns and returns `None` if it cannot be applied.
    fn snippet(
        &mut self,
        source: &Source,
        name: &'static str,
        text: &str,
        context: Context,
    ) -> Option<(Arc<Snippet>, Duration)> {
        let mut reader = Reader { translator: self, source, name, locations: Vec::new(), idle_timeout: Duration::ZERO };
        let block = directives::parse(text).map_err(SnippetError::from).and_then(|all| reader.block(&all, context));
        let Reader { locations, idle_timeout, .. } = reader;
        match block {
            Ok(block) => Some((Arc::new(Snippet { block, locations }), idle_timeout)),
            Err(error) => {
                let message = format!("{PREFIX}{name}: {error}; {}", guards::CONSEQUENCE);
                self.warn(source, Problem("UnsupportedAnnotation", message));
                None
            }
        }
    }
}

impl Reader<'_, '_> {
    fn block(&mut self, directives: &[Directive], context: Context) -> Result<Block, SnippetError> {
        let mut block = Block::default();
        for directive in directives {
            let arguments: Vec<&str> = directive.arguments.iter().map(String::as_str).collect();
            let shown = [&[directive.name.as_str()], &arguments[..]].concat().join(" ");
            let unsupported = || SnippetError::Unsupported(shown.clone());

            match (directive.name.as_str(), &directive.block) {
                ("location", Some(inner)) if context == Context::Server => {
                    let location = self.location(&arguments, inner)?.ok_or_else(unsupported)?;
                    self.locations.push(location);
                }
                ("if", Some(inner)) => {
                    let test = self.test(&arguments)?.ok_or_else(unsupported)?;
                    block.steps.push(Step::If(test, self.block(inner, Context::Other)?));
                }
                (_, Some(_)) => return Err(unsupported()),
                ("rewrite", None) => block.steps.push(self.rewrite(&arguments)?.ok_or_else(unsupported)?),
                ("return", None) => block.steps.push(answer(&arguments, context).ok_or_else(unsupported)?),
                ("deny", None) if shown == "deny all" && context == Context::Location => {
                    block.steps.push(Step::Respond(StatusCode::FORBIDDEN, Bytes::new()));
                }
                ("proxy_read_timeout" | "proxy_send_timeout" | "grpc_read_timeout" | "grpc_send_timeout", None) => {
                    self.idle_timeout = self.idle_timeout.max(duration(&arguments).ok_or_else(unsupported)?);
                }
                _ if IMPLIED.contains(&shown.as_str()) => (),
                (name, None) if TUNING.iter().any(|start| name.starts_with(start)) => {
                    self.warn(format!("{name:.200} has no effect"));
                }
                (name, None) => {
                    for (change, name, value) in header_changes(name, &arguments).ok_or_else(unsupported)? {
                        self.header(change, name, value, &mut block).ok_or_else(unsupported)?;
                    }
                }
            }
        }
        Ok(block)
    }

    fn location(&mut self, arguments: &[&str], inner: &[Directive]) -> Result<Option<Location>, SnippetError> {
        let (modifier, text) = match *arguments {
            [modifier, text] => (modifier, text),
            [word] => {
                let joined = ["=", "~*", "~"].into_iter().find_map(|it| Some((it, word.strip_prefix(it)?)));
                joined.unwrap_or(("", word))
            }
            _ => return Ok(None),
        };
        let path = match modifier {
            "=" => PathMatch::exact(text),
            "~" | "~*" => PathMatch::Regex(self.expression(modifier, text)?),
            "" | "^~" if text.starts_with('/') => PathMatch::text(text),
            _ => return Ok(None),
        };

        let block = self.block(inner, Context::Location)?;
        let refuses = block.steps.iter().any(|step| matches!(step, Step::Respond(status, _) if !status.is_success()));
        let loose_path = refuses.then(|| self.translator.loose_match(self.source, &path));
        Ok(Some(Location { path, is_final: modifier == "^~", loose_path, block }))
    }

    fn test(&mut self, arguments: &[&str]) -> Result<Option<Test>, SnippetError> {
        let Some(words) = without_parentheses(arguments) else { return Ok(None) };
        let Some(subject) = words.first().filter(|it| it.starts_with('$')).and_then(|it| Template::parse(it)) else {
            return Ok(None);
        };
        let (expected, is_negated) = match words[1..] {
            [] => (None, false),
            [operator @ ("=" | "!="), text] if !text.contains('$') => {
                (Some(TextMatch::Exact(text.into())), operator == "!=")
            }
            [operator @ ("~" | "~*" | "!~" | "!~*"), text] => {
                (Some(TextMatch::Regex(self.expression(operator, text)?)), operator.starts_with('!'))
            }
            _ => return Ok(None),
        };
        Ok(Some(Test { subject, expected, is_negated }))
    }

    fn rewrite(&mut self, arguments: &[&str]) -> Result<Option<Step>, SnippetError> {
        let [pattern, to, flag @ ..] = arguments else { return Ok(None) };
        let after = match flag {
            ["permanent"] => AfterRewrite::Redirect(StatusCode::MOVED_PERMANENTLY),
            ["redirect"] => AfterRewrite::Redirect(StatusCode::FOUND),
            [] | ["last" | "break"] if template::is_url(to) => AfterRewrite::Redirect(StatusCode::FOUND),
            [] => AfterRewrite::Continue,
            ["last"] => AfterRewrite::Last,
            ["break"] => AfterRewrite::Break,
            _ => return Ok(None),
        };
        let expression = self.expression("~", pattern)?;
        Ok(Template::parse_replacement(to).map(|to| Step::Rewrite(expression, to, after)))
    }

    /// `None` if the change is not supported.
    fn header(&mut self, change: HeaderChange, name: &str, text: &str, block: &mut Block) -> Option<()> {
        let name: HeaderName = name.parse().ok().filter(|_| !name.contains('*'))?;
        let is_for_websockets = name == CONNECTION || (name == UPGRADE && !text.is_empty());
        if change == HeaderChange::SetInRequest && is_for_websockets {
            return Some(());
        }

        // Charts break long values over several lines.
        let text = text.lines().map(str::trim).collect::<Vec<_>>().join(" ");
        if RESERVED_HEADERS.contains(&name.as_str()) || HeaderValue::from_bytes(text.as_bytes()).is_err() {
            return None;
        }
        let value = Template::parse(text.trim());
        if value.is_none() {
            self.warn(format!("{name} is not set, because {text:.200} has an unknown variable"));
            // In a request it is removed, or clients could choose what the backend takes for the proxy's word.
            if change != HeaderChange::SetInRequest {
                return Some(());
            }
        }

        // Answers of the proxy itself already have a type.
        let is_type = name == CONTENT_TYPE && change != HeaderChange::SetInRequest;
        block.headers.push(Header { change: if is_type { HeaderChange::SetInResponse } else { change }, name, value });
        Some(())
    }

    /// An operator that ends with `*` ignores case.
    fn expression(&mut self, operator: &str, text: &str) -> Result<Arc<Expression>, SnippetError> {
        let flags = if operator.ends_with('*') { "(?i)" } else { "" };
        let compiled = self.translator.expression(self.source, &format!("{flags}{text}"), Anchor::Anywhere);
        compiled.map_err(|why| SnippetError::Expression(text.into(), why))
    }

    fn warn(&mut self, message: String) {
        let problem = Problem("IgnoredDirective", format!("{PREFIX}{}: {message}", self.name));
        self.translator.warn(self.source, problem);
    }
}

/// The step for `return`. Only a location may refuse requests, because it says which.
fn answer(arguments: &[&str], context: Context) -> Option<Step> {
    let (status, text): (StatusCode, &str) = match *arguments {
        [url] if template::is_url(url) => (StatusCode::FOUND, url),
        [status] => (status.parse().ok()?, ""),
        [status, text] => (status.parse().ok()?, text),
        _ => return None,
    };
    match status.as_u16() {
        301 | 302 | 303 | 307 | 308 if !text.is_empty() => Some(Step::Redirect(status, Template::parse(text)?)),
        200 if !text.contains('$') => Some(Step::Respond(status, Bytes::copy_from_slice(text.as_bytes()))),
        204 => Some(Step::Respond(status, Bytes::new())),
        // nginx's own code, for closing the connection.
        444 if context == Context::Location => Some(Step::Respond(StatusCode::FORBIDDEN, Bytes::new())),
        400..=599 if context == Context::Location => Some(Step::Respond(status, Bytes::new())),
        _ => None,
    }
}

/// The names and values that a directive sets. `None` if it is not one for headers.
fn header_changes<'d>(directive: &str, arguments: &[&'d str]) -> Option<Vec<(HeaderChange, &'d str, &'d str)>> {
    use HeaderChange::{AddToResponse, AddToSuccess, SetInRequest, SetInResponse};
    let lines = |change: HeaderChange, has_values: bool| {
        let entry = |line: &&'d str| {
            let (name, value) = line.split_once(':').unwrap_or((line, ""));
            (change, name.trim(), if has_values { value } else { "" })
        };
        // Options make the change depend on the status or the type.
        (!arguments.iter().any(|it| it.starts_with('-'))).then(|| arguments.iter().map(entry).collect())
    };
    match (directive, arguments) {
        ("proxy_set_header" | "grpc_set_header", &[name, value]) => Some(vec![(SetInRequest, name, value)]),
        ("add_header", &[name, value]) => Some(vec![(AddToSuccess, name, value)]),
        ("add_header", &[name, value, "always"]) => Some(vec![(AddToResponse, name, value)]),
        ("proxy_hide_header" | "grpc_hide_header", &[name]) => Some(vec![(SetInResponse, name, "")]),
        ("more_set_headers", _) => lines(SetInResponse, true),
        ("more_clear_headers", _) => lines(SetInResponse, false),
        ("more_set_input_headers", _) => lines(SetInRequest, true),
        ("more_clear_input_headers", _) => lines(SetInRequest, false),
        _ => None,
    }
}

/// The words of a condition. Its parentheses may be words of their own.
fn without_parentheses<'d>(arguments: &[&'d str]) -> Option<Vec<&'d str>> {
    let mut words = arguments.to_vec();
    match words.pop()?.strip_suffix(')')? {
        "" => (),
        last => words.push(last),
    }
    match words.first().copied()?.strip_prefix('(')? {
        "" => _ = words.remove(0),
        first => words[0] = first,
    }
    Some(words)
}

fn duration(arguments: &[&str]) -> Option<Duration> {
    let [text] = arguments else { return None };
    let units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("", 1000)];
    let millis = |(unit, millis): (&str, u64)| Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * millis);
    units.into_iter().find_map(millis).map(|millis| Duration::from_millis(millis).min(TIMEOUT_MAX))
}
