//! What the snippets of ingress-nginx do to a request: headers, redirects, rewrites and fixed answers.
//!
//! Running them decides and changes nothing, so that it can be repeated with a larger budget.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode};

use crate::expression::{Budget, Expression};
use crate::path::{PathMatch, escape_non_ascii};
use crate::rule::HeaderEdit;
use crate::spelling::{LooseMatch, Readings};
use crate::table::TextMatch;
use crate::template::{Template, Values};

/// Each rewrite can multiply the length.
const TARGET_BYTES_MAX: usize = 64 << 10;

/// The snippets of one rule.
#[derive(Clone, Default)]
pub struct Snippets {
    /// The `server-snippet` of any Ingress with the same namespace and host.
    pub of_host: Option<Arc<Snippet>>,
    /// The `configuration-snippet`.
    pub of_path: Option<Arc<Snippet>>,
}

pub struct Snippet {
    pub block: Block,
    pub locations: Vec<Location>,
}

#[derive(Default)]
pub struct Block {
    pub headers: Vec<Header>,
    pub steps: Vec<Step>,
}

/// Paths that the proxy answers itself.
pub struct Location {
    pub path: PathMatch,
    /// Whether, as the longest prefix, it wins over expressions.
    pub is_final: bool,
    /// Where else it refuses requests. `None` if it refuses none.
    pub loose_path: Option<LooseMatch>,
    pub block: Block,
}

pub struct Header {
    pub change: HeaderChange,
    pub name: HeaderName,
    /// Without it, or if it is empty, nothing is added, and what would be replaced is removed.
    pub value: Option<Template>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum HeaderChange {
    SetInRequest,
    SetInResponse,
    AddToResponse,
    /// Only below status 400, so that no error is cached.
    AddToSuccess,
}

pub enum Step {
    If(Test, Block),
    Rewrite(Arc<Expression>, Template, AfterRewrite),
    Redirect(StatusCode, Template),
    Respond(StatusCode, Bytes),
}

impl Step {
    /// Whether it answers every request. An expression is judged by two paths that have nothing in common.
    pub(crate) fn answers_all(&self) -> bool {
        match self {
            Self::Redirect(..) | Self::Respond(..) => true,
            Self::Rewrite(paths, _, AfterRewrite::Redirect(_)) => {
                let mut budget = Budget::SHARED_THREAD;
                ["/", "/any/path.html"].iter().all(|path| paths.matches(path, &mut budget))
            }
            Self::Rewrite(..) | Self::If(..) => false,
        }
    }
}

pub struct Test {
    pub subject: Template,
    /// Without it, the subject has to be neither empty nor `0`.
    pub expected: Option<TextMatch>,
    pub is_negated: bool,
}

/// The flag of a rewrite.
#[derive(Clone, Copy)]
pub enum AfterRewrite {
    Continue,
    Last,
    Break,
    Redirect(StatusCode),
}

/// Whether a rewrite has led to this rule. The steps of a host run only once.
#[derive(Clone, Copy, PartialEq)]
pub enum Pass {
    First,
    Later,
}

pub struct Outcome {
    pub verdict: Verdict,
    pub edits: Edits,
}

pub enum Verdict {
    Forward,
    /// Send this path and query to the same backend.
    ForwardAs(String),
    /// Choose the rule for this path and query.
    Reroute(String),
    Redirect(StatusCode, String),
    Respond(StatusCode, Bytes),
}

#[derive(Default)]
pub struct Edits {
    pub request: Vec<HeaderEdit>,
    pub response: Vec<HeaderEdit>,
    pub success: Vec<HeaderEdit>,
}

/// How the steps of a block have ended.
enum Flow {
    /// All have run.
    Next,
    Last,
    Break,
    Answer(Verdict),
}

/// The state of one request.
struct Run<'a> {
    original: Values<'a>,
    /// Path and query.
    rewritten: Option<String>,
    groups: Vec<String>,
    edits: Edits,
    budget: &'a mut Budget,
}

impl Snippets {
    pub fn is_empty(&self) -> bool {
        self.of_host.is_none() && self.of_path.is_none()
    }

    /// `matched` is the path of the route. Worthless if the budget is exceeded afterwards.
    pub fn run(&self, pass: Pass, matched: &PathMatch, values: Values<'_>, budget: &mut Budget) -> Outcome {
        let mut run = Run { original: values, rewritten: None, groups: Vec::new(), edits: Edits::default(), budget };
        let verdict = self.of_host.as_deref().and_then(|snippet| run.host(snippet, pass, matched));
        let verdict = verdict.or_else(|| Some(run.path(self.of_path.as_deref()?)));
        Outcome { verdict: verdict.unwrap_or(Verdict::Forward), edits: run.edits }
    }
}

impl Snippet {
    /// Whether it matters for requests that no path of an Ingress matches.
    pub(crate) fn may_answer(&self) -> bool {
        !self.block.steps.is_empty() || !self.locations.is_empty()
    }

    pub(crate) fn refuses_paths(&self) -> bool {
        self.locations.iter().any(|location| location.loose_path.is_some())
    }
}

impl Run<'_> {
    /// `None` if the request is left to the path.
    fn host(&mut self, snippet: &Snippet, pass: Pass, matched: &PathMatch) -> Option<Verdict> {
        self.headers(&snippet.block.headers);
        if pass == Pass::First
            && let Flow::Answer(verdict) = self.steps(&snippet.block.steps)
        {
            return Some(verdict);
        }
        if let Some(target) = self.rewritten.take() {
            return Some(Verdict::Reroute(target));
        }

        let location = self.location(&snippet.locations, matched)?;
        if let PathMatch::Regex(expression) = &location.path {
            self.capture(expression, self.original.path);
        }
        Some(match (self.block(&location.block), self.rewritten.take()) {
            (Flow::Answer(verdict), _) => verdict,
            (Flow::Next | Flow::Last, Some(target)) => Verdict::Reroute(target),
            // A location has no backend: nginx would look for a file.
            _ => Verdict::Respond(StatusCode::NOT_FOUND, Bytes::new()),
        })
    }

    fn path(&mut self, snippet: &Snippet) -> Verdict {
        match (self.block(&snippet.block), self.rewritten.take()) {
            (Flow::Answer(verdict), _) => verdict,
            (_, None) => Verdict::Forward,
            (Flow::Break, Some(target)) => Verdict::ForwardAs(target),
            (Flow::Next | Flow::Last, Some(target)) => Verdict::Reroute(target),
        }
    }

    /// As nginx chooses: an exact path, then the first expression, then the longest prefix.
    fn location<'s>(&mut self, all: &'s [Location], matched: &PathMatch) -> Option<&'s Location> {
        // A shorter prefix loses to the path of the Ingress.
        let competes =
            |it: &&Location| !matches!(&it.path, PathMatch::Text(text) if text.len() < matched.literal_len());
        let candidates = all.iter().filter(competes);
        let path = self.original.path;
        let matching: Vec<&Location> = candidates.clone().filter(|it| it.path.matches(path, self.budget)).collect();

        let exact = matching.iter().find(|it| matches!(it.path, PathMatch::Exact(_)));
        let expression = matching.iter().find(|it| matches!(it.path, PathMatch::Regex(_)));
        let prefixes = matching.iter().filter(|it| matches!(it.path, PathMatch::Text(_)));
        let prefix = prefixes.max_by_key(|it| it.path.literal_len());
        let chosen = exact.or(prefix.filter(|it| it.is_final)).or(expression).or(prefix).copied();

        chosen.or_else(|| {
            let readings = Readings::of(self.original.head.uri.path());
            let mut candidates = candidates;
            candidates.find(|it| it.loose_path.as_ref().is_some_and(|loose| loose.matches(&readings, self.budget)))
        })
    }

    fn block(&mut self, block: &Block) -> Flow {
        self.headers(&block.headers);
        self.steps(&block.steps)
    }

    fn headers(&mut self, headers: &[Header]) {
        for Header { change, name, value } in headers {
            let text = value.as_ref().map(|value| value.expand(&self.values())).filter(|text| !text.is_empty());
            let value = text.and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok());
            let name = name.clone();
            let Edits { request, response, success } = &mut self.edits;
            match (change, value) {
                (HeaderChange::SetInRequest, Some(value)) => request.push(HeaderEdit::Set(name, value)),
                (HeaderChange::SetInRequest, None) => request.push(HeaderEdit::Remove(name)),
                (HeaderChange::SetInResponse, Some(value)) => response.push(HeaderEdit::Set(name, value)),
                // It is meant for the backend's header, wherever it stands.
                (HeaderChange::SetInResponse, None) => response.insert(0, HeaderEdit::Remove(name)),
                (HeaderChange::AddToResponse, Some(value)) => response.push(HeaderEdit::Add(name, value)),
                (HeaderChange::AddToSuccess, Some(value)) => success.push(HeaderEdit::Add(name, value)),
                (HeaderChange::AddToResponse | HeaderChange::AddToSuccess, None) => (),
            }
        }
    }

    fn steps(&mut self, steps: &[Step]) -> Flow {
        for step in steps {
            let flow = match step {
                Step::If(test, block) if self.holds(test) => self.block(block),
                Step::If(..) => Flow::Next,
                Step::Rewrite(expression, to, after) => self.rewrite(expression, to, *after),
                Step::Redirect(status, to) => Flow::Answer(Verdict::Redirect(*status, to.location(&self.values()))),
                Step::Respond(status, body) => Flow::Answer(Verdict::Respond(*status, body.clone())),
            };
            if !matches!(flow, Flow::Next) {
                return flow;
            }
        }
        Flow::Next
    }

    fn rewrite(&mut self, expression: &Expression, to: &Template, after: AfterRewrite) -> Flow {
        let path = self.values().path.to_owned();
        if !self.capture(expression, &path) {
            return Flow::Next;
        }

        let flow = match after {
            AfterRewrite::Continue => Flow::Next,
            AfterRewrite::Last => Flow::Last,
            AfterRewrite::Break => Flow::Break,
            AfterRewrite::Redirect(status) => {
                return Flow::Answer(Verdict::Redirect(status, to.location(&self.values())));
            }
        };
        let mut target = escape_non_ascii(to.expand(&self.values()));
        if target.len() > TARGET_BYTES_MAX {
            return Flow::Answer(Verdict::Respond(StatusCode::URI_TOO_LONG, Bytes::new()));
        }
        if !target.starts_with('/') {
            target.insert(0, '/');
        }
        self.rewritten = Some(target);
        flow
    }

    fn holds(&mut self, test: &Test) -> bool {
        let subject = test.subject.expand(&self.values());
        let is_met = match &test.expected {
            None => !matches!(subject.as_str(), "" | "0"),
            Some(TextMatch::Exact(expected)) => subject == *expected,
            Some(TextMatch::Regex(expression)) => self.capture(expression, &subject),
        };
        is_met != test.is_negated
    }

    /// Returns whether the expression matches, and then keeps its groups.
    fn capture(&mut self, expression: &Expression, text: &str) -> bool {
        let is_match = expression.matches(text, self.budget) && self.budget.spend(expression.cost(text));
        if is_match {
            self.groups = expression.groups(text).into_iter().flatten().map(str::to_owned).collect();
        }
        is_match
    }

    fn values(&self) -> Values<'_> {
        let (path, query) = match &self.rewritten {
            Some(target) => target.split_once('?').unwrap_or((target, "")),
            None => (self.original.path, self.original.query),
        };
        Values { path, query, groups: &self.groups, ..self.original }
    }
}
