//! Gives the matchers of a rule their meaning, in Traefik 2 and 3.
//!
//! The same file serves on both versions of k3s, and rarely says which it is for. So a rule may use the forms of both.
//! They contradict each other only in a few places, where [`Syntax`] decides.

use std::sync::Arc;

use super::fields::{Field, Read};
use crate::expression::{Anchor, Expression};
use crate::path::PathMatch;
use crate::rule::Source;
use crate::settings::networks;
use crate::table::TextMatch;
use crate::traefik::OLD_GROUP;
use crate::traefik::matcher::Matcher;
use crate::traefik::syntax::{self, Term};
use crate::translate::Translator;

#[derive(Clone, Copy, PartialEq)]
enum Syntax {
    V2,
    V3,
    Either,
}

#[derive(Clone, Copy)]
struct Context<'a> {
    source: &'a Source,
    syntax: Syntax,
    has_guards: bool,
}

/// A part of a pattern of Traefik 2, such as `/users/{id:[0-9]+}`.
enum Part<'a> {
    Text(&'a str),
    Variable(Option<&'a str>),
}

impl Translator<'_> {
    /// `route` has the fields `match` and `syntax`.
    pub(super) fn matcher(&mut self, source: &Source, route: &Field<'_>, has_guards: bool) -> Read<Matcher> {
        let syntax = match route.at("syntax").text()? {
            "v2" => Syntax::V2,
            "v3" => Syntax::V3,
            "" | "default" if source.kind.group == OLD_GROUP => Syntax::V2,
            "" | "default" => Syntax::Either,
            _ => return Err(route.at("syntax").invalid("v2 or v3")),
        };
        let rule = route.at("match");
        let term = syntax::parse(rule.long_text()).map_err(|error| rule.failed(error))?;
        self.term(Context { source, syntax, has_guards }, &term).map_err(|why| rule.failed(why))
    }

    fn term(&mut self, cx: Context<'_>, term: &Term) -> Result<Matcher, String> {
        let (name, arguments) = match term {
            Term::All(terms) => {
                return terms.iter().map(|it| self.term(cx, it)).collect::<Result<_, _>>().map(Matcher::All);
            }
            Term::Any(terms) => {
                return terms.iter().map(|it| self.term(cx, it)).collect::<Result<_, _>>().map(Matcher::Any);
            }
            Term::Not(term) => return Ok(Matcher::Not(Box::new(self.term(cx, term)?))),
            Term::Call(name, arguments) => (name.as_str(), arguments),
        };

        match name {
            "header" | "headers" | "headerregexp" | "headersregexp" => self.headers_match(cx, name, arguments),
            "query" | "queryregexp" => self.query_match(cx, name, arguments),
            _ => match &arguments[..] {
                [only] => self.single(cx, name, only),
                all => all.iter().map(|it| self.single(cx, name, it)).collect::<Result<_, _>>().map(Matcher::Any),
            },
        }
    }

    fn single(&mut self, cx: Context<'_>, name: &str, argument: &str) -> Result<Matcher, String> {
        let parts = parts(argument).filter(|_| cx.syntax != Syntax::V3);
        let strict = match (name, parts) {
            ("host" | "hostheader", _) if argument == "*" => return Ok(Matcher::All(Vec::new())),
            ("host" | "hostheader", _) => return host(argument).map(Matcher::Host),
            ("hostregexp", None) if cx.syntax == Syntax::V2 => return host(argument).map(Matcher::Host),
            ("hostregexp", parts) => {
                let text =
                    parts.map_or_else(|| argument.to_owned(), |parts| format!("(?i)^{}$", pattern(&parts, "[^.]+")));
                return self.regex(cx, &text).map(Matcher::HostRegex);
            }
            ("method", _) => {
                let method = argument.to_ascii_uppercase().parse();
                return method.map(Matcher::Method).map_err(|_| format!("{argument:?} is no method"));
            }
            ("clientip", _) => match networks(argument).as_deref() {
                Ok([network]) => return Ok(Matcher::Peer(*network)),
                _ => return Err(format!("{argument:?} is no IP address or CIDR")),
            },
            ("path" | "pathprefix", _) if !argument.starts_with('/') => {
                return Err(format!("{argument:?} does not start with /"));
            }
            ("path", None) => PathMatch::Exact(argument.into()),
            ("pathprefix", None) if argument == "/" => return Ok(Matcher::All(Vec::new())),
            ("pathprefix", None) => PathMatch::Text(argument.into()),
            ("path", Some(parts)) => PathMatch::Regex(self.regex(cx, &format!("^{}$", pattern(&parts, "[^/]+")))?),
            ("pathprefix", Some(parts)) => PathMatch::Regex(self.regex(cx, &format!("^{}", pattern(&parts, "[^/]+")))?),
            ("pathregexp", _) => PathMatch::Regex(self.regex(cx, argument)?),
            _ => return Err(format!("the matcher {name} is not supported")),
        };
        let loose = cx.has_guards.then(|| self.loose_match(cx.source, &strict));
        Ok(Matcher::Path(strict, loose))
    }

    fn headers_match(&mut self, cx: Context<'_>, matcher: &str, arguments: &[String]) -> Result<Matcher, String> {
        let mut all = Vec::new();
        for pair in arguments.chunks(2) {
            let [name, value] = pair else { return Err(format!("{matcher} needs a name and a value")) };
            let name = name.parse().map_err(|_| format!("{name:?} is no name of a header"))?;
            all.push(Matcher::Header(name, self.value_match(cx, matcher, value)?));
        }
        Ok(Matcher::All(all))
    }

    fn query_match(&mut self, cx: Context<'_>, matcher: &str, arguments: &[String]) -> Result<Matcher, String> {
        let pairs: Option<Vec<_>> = arguments.iter().map(|pair| pair.split_once('=')).collect();
        if let Some(pairs) = pairs.filter(|_| matcher == "query" && cx.syntax != Syntax::V3) {
            let mut all = Vec::new();
            for (name, value) in pairs {
                let expected = match parts(value) {
                    Some(parts) => TextMatch::Regex(self.regex(cx, &format!("^{}$", pattern(&parts, ".*")))?),
                    None if value.is_empty() => TextMatch::Regex(self.regex(cx, "")?),
                    None => TextMatch::Exact(value.to_owned()),
                };
                all.push(Matcher::Query(name.to_owned(), expected));
            }
            return Ok(Matcher::All(all));
        }

        match arguments {
            [name] => Ok(Matcher::Query(name.clone(), TextMatch::Exact(String::new()))),
            [name, value] => Ok(Matcher::Query(name.clone(), self.value_match(cx, matcher, value)?)),
            _ => Err(format!("{matcher} takes a name and a value")),
        }
    }

    fn value_match(&mut self, cx: Context<'_>, matcher: &str, value: &str) -> Result<TextMatch, String> {
        if matcher.ends_with("regexp") {
            self.regex(cx, value).map(TextMatch::Regex)
        } else {
            Ok(TextMatch::Exact(value.to_owned()))
        }
    }

    fn regex(&mut self, cx: Context<'_>, text: &str) -> Result<Arc<Expression>, String> {
        self.expression(cx.source, text, Anchor::Anywhere)
    }
}

/// Returns the name as the table has it. Anything else would never match, or would be taken for a wildcard.
pub fn host(argument: &str) -> Result<String, String> {
    let host = argument.trim_end_matches('.').to_ascii_lowercase();
    let name = host.strip_prefix("*.").unwrap_or(&host);
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_.:[]".contains(it);
    let is_valid = (1..=253).contains(&name.len()) && !name.starts_with('.') && name.chars().all(is_allowed);
    if is_valid { Ok(host) } else { Err(format!("{argument:?} is no host name")) }
}

/// Returns `None` if the text has no variable. The `{2,3}` and `\p{Greek}` of an expression are none.
fn parts(text: &str) -> Option<Vec<Part<'_>>> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        let mut depth = 1;
        let end = after.find(|it| {
            depth += i32::from(it == '{') - i32::from(it == '}');
            depth == 0
        })?;
        let (name, pattern) = after[..end].split_once(':').map_or((&after[..end], None), |(name, it)| (name, Some(it)));
        if !name.starts_with(|it: char| it.is_ascii_alphabetic() || it == '_') || before.ends_with("\\p") {
            return None;
        }
        parts.extend([Part::Text(before), Part::Variable(pattern)]);
        rest = &after[end + 1..];
    }
    parts.push(Part::Text(rest));
    Some(parts).filter(|parts| parts.len() > 1)
}

fn pattern(parts: &[Part<'_>], default: &str) -> String {
    let piece = |part: &Part<'_>| match part {
        Part::Text(text) => regex_syntax::escape(text),
        Part::Variable(pattern) => format!("(?:{})", pattern.unwrap_or(default)),
    };
    parts.iter().map(piece).collect()
}
