//! Translates the matches of Gateway routes, with their precedence.

use std::sync::Arc;

use super::super::expression::{Anchor, literal_start};
use super::super::path::PathMatch;
use super::super::rule::{Rule, Source};
use super::super::table::{Condition, Route, TextMatch};
use super::super::trust::{Fingerprint, fingerprint};
use super::Translator;
use super::filters::header_name;
use skiff_object::view::gateway::{GrpcMethod, MethodMatch, RouteMatch, TypedValue};

const REGEX: &str = "RegularExpression";

impl Translator<'_> {
    /// The route for a match. An invalid part is recorded in `invalid`, and replaced with one that matches more.
    pub(super) fn route_match(&mut self, spec: &RouteMatch, rule: Arc<Rule>, invalid: &mut Option<String>) -> Route {
        let mut conditions = Vec::new();
        for condition in self.conditions(&rule.source, spec) {
            match condition {
                Ok(condition) => conditions.push(condition),
                Err(why) => _ = invalid.get_or_insert(why),
            }
        }

        let (path, [kind, length, method]) = self.path_match(&rule.source, spec).unwrap_or_else(|why| {
            invalid.get_or_insert(why);
            let start = literal_start(&spec.path.value, Anchor::Whole);
            // Without guards, there is no reason to take requests from the longer paths that work.
            let rank = match rule.has_guards() {
                true => [1, spec.path.value.len(), 1],
                false => [0, start.trim_end_matches('/').len(), 0],
            };
            (PathMatch::Start(start.into()), rank)
        });

        let precedence = [kind, length, method, spec.headers.len(), spec.query_params.len()];
        Route { path, conditions: conditions.into(), precedence, ..Route::fallback(rule) }
    }

    fn conditions(&mut self, source: &Source, spec: &RouteMatch) -> Vec<Result<Condition, String>> {
        let mut conditions = Vec::new();
        if let Some(MethodMatch::Http(method)) = &spec.method {
            conditions.push(method.parse().map(Condition::Method).map_err(|_| format!("invalid method {method:?}")));
        }
        for header in &spec.headers {
            let value = self.text_match(source, header);
            conditions.push(header_name(&header.name).and_then(|name| Ok(Condition::Header(name, value?))));
        }
        for parameter in &spec.query_params {
            let value = self.text_match(source, parameter);
            conditions.push(value.map(|value| Condition::Query(parameter.name.clone(), value)));
        }
        conditions
    }

    /// The path, and the start of the precedence.
    fn path_match(&mut self, source: &Source, spec: &RouteMatch) -> Result<(PathMatch, [usize; 3]), String> {
        let text = &spec.path.value;
        let method = usize::from(spec.method.is_some());
        Ok(match (&spec.method, spec.path.kind.as_str()) {
            (Some(MethodMatch::Grpc(grpc)), _) => {
                (self.grpc_path(source, grpc)?, [0, grpc.service.len(), grpc.method.len()])
            }
            (_, REGEX) => (PathMatch::Regex(self.expression(source, text, Anchor::Whole)?), [1, text.len(), method]),
            _ if !text.is_empty() && !text.starts_with('/') => return Err(format!("path {text:?} must start with /")),
            (_, "Exact") => (PathMatch::exact(text), [2, 0, method]),
            _ => (PathMatch::prefix(text), [0, text.trim_end_matches('/').len(), method]),
        })
    }

    fn text_match(&mut self, source: &Source, spec: &TypedValue) -> Result<TextMatch, String> {
        match spec.kind.as_str() {
            REGEX => self.expression(source, &spec.value, Anchor::Whole).map(TextMatch::Regex),
            _ => Ok(TextMatch::Exact(spec.value.clone())),
        }
    }

    fn grpc_path(
        &mut self,
        source: &Source,
        GrpcMethod { kind, service, method }: &GrpcMethod,
    ) -> Result<PathMatch, String> {
        if kind != REGEX && !service.is_empty() {
            let path = format!("/{service}/{method}");
            return Ok(if method.is_empty() { PathMatch::prefix(&path) } else { PathMatch::exact(&path) });
        }
        let pattern = |text: &str| match text {
            "" => "[^/]+".to_owned(),
            _ if kind == REGEX => text.to_owned(),
            _ => regex_syntax::escape(text),
        };
        let text = format!("/(?:{})/(?:{})", pattern(service), pattern(method));
        self.expression(source, &text, Anchor::Whole).map(PathMatch::Regex)
    }
}

impl Route {
    /// Equal for routes of the same `place`, of which the oldest takes all requests. `None` if there are conditions.
    pub(super) fn match_id(&self, place: &str) -> Option<Fingerprint> {
        let path = match &self.path {
            PathMatch::Exact(path) => format!("exact {path}"),
            PathMatch::Prefix(path) => format!("prefix {path}"),
            PathMatch::Text(text) => format!("text {text}"),
            PathMatch::Regex(shared) => format!("expression {:p}", Arc::as_ptr(shared)),
            PathMatch::Start(start) => format!("start {start}"),
        };
        self.conditions.is_empty().then(|| fingerprint([place, &path]))
    }
}
