//! Translates Middlewares, and resolves their chains.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::header::HOST;

use super::fields::{Field, Read};
use super::references::{not_permitted, within};
use crate::expression::{Anchor, Expression};
use crate::rule::{Filter, HeaderEdit, Policy, Source};
use crate::traefik::MIDDLEWARE;
use crate::traefik::middleware::{
    AllowList, ClientAddress, Compress, ErrorPages, Middleware, PathChange, RateGroup, RateLimit, Redirect,
    RedirectTarget, Replacement,
};
use crate::traefik::state::how_to_agree;
use crate::translate::{Problem, Translator};
use crate::trust::fingerprint;

/// A route has at most this many middlewares, with those of its chains.
const MIDDLEWARES_MAX: usize = 100;
const CHAIN_DEPTH_MAX: usize = 10;
/// This is Traefik's default.
const COMPRESSED_BYTES_MIN: u64 = 1024;
/// A request header with one of these words may carry a password of its namespace.
const SECRET_WORDS: [&str; 6] = ["auth", "cookie", "key", "pass", "secret", "token"];

/// Middlewares in their order.
#[derive(Clone, Default)]
pub struct Chain {
    pub filters: Vec<Filter>,
    body_bytes_max: Option<u64>,
}

impl Chain {
    pub fn add_to(self, filters: &mut Vec<Filter>, policy: &mut Policy) {
        filters.extend(self.filters);
        policy.body_bytes_max = policy.body_bytes_max.min(self.body_bytes_max.unwrap_or(u64::MAX));
        policy.cleans_path = true;
    }

    pub fn redirects(&self) -> bool {
        self.middlewares().any(|middleware| matches!(middleware, Middleware::Redirect(_)))
    }

    fn middlewares(&self) -> impl Iterator<Item = &Middleware> {
        self.filters.iter().filter_map(|filter| match filter {
            Filter::Middleware(middleware) => Some(&**middleware),
            _ => None,
        })
    }

    pub(super) fn of(filters: Vec<Filter>) -> Self {
        Self { filters, body_bytes_max: None }
    }

    pub(super) fn extend(&mut self, next: Self) -> Read<()> {
        self.filters.extend(next.filters);
        self.body_bytes_max = self.body_bytes_max.into_iter().chain(next.body_bytes_max).min();
        if self.filters.len() > MIDDLEWARES_MAX {
            return Err(Problem("LimitExceeded", format!("a route can have {MIDDLEWARES_MAX} middlewares")));
        }
        Ok(())
    }

    /// Returns whether a backend could learn a password from the chain.
    fn reveals_secret(&self) -> bool {
        let is_secret = |edit: &HeaderEdit| matches!(edit, HeaderEdit::Set(name, _) if SECRET_WORDS.iter().any(|word| name.as_str().contains(word)));
        self.middlewares().any(|it| matches!(it, Middleware::Headers(headers) if headers.request.iter().any(is_secret)))
    }
}

impl Translator<'_> {
    /// `names` are from an annotation or from the chart, and have the form `NAMESPACE-NAME@kubernetescrd`.
    pub fn named_chain(&mut self, source: &Source, names: &[String]) -> Read<Chain> {
        if !names.is_empty() && !self.routers.state.has_served {
            return Err(Problem("NotServed", how_to_agree()));
        }
        let mut chain = Chain::default();
        for name in names {
            let middleware = self.named(source, &MIDDLEWARE, name)?;
            chain.extend(self.chain_for(source, &middleware, 0)?)?;
        }
        Ok(chain)
    }

    /// Returns whether one of the `names` of an annotation is that of a Middleware in the namespace of `source`.
    pub fn names_own_middleware(&self, source: &Source, names: &[String]) -> bool {
        let mut found = names.iter().filter_map(|name| self.named(source, &MIDDLEWARE, name).ok());
        found.any(|middleware| middleware.namespace() == source.namespace())
    }

    pub(super) fn referenced_chain(&mut self, source: &Source, references: &Field<'_>) -> Read<Chain> {
        self.chain_at(source, references, 0)
    }

    fn chain_at(&mut self, source: &Source, references: &Field<'_>, depth: usize) -> Read<Chain> {
        let mut chain = Chain::default();
        for reference in references.items()? {
            let middleware = self.referenced(source, &MIDDLEWARE, &reference)?;
            chain.extend(self.chain_for(source, &middleware, depth)?)?;
        }
        Ok(chain)
    }

    fn chain_for(&mut self, user: &Source, middleware: &Source, depth: usize) -> Read<Chain> {
        if depth > CHAIN_DEPTH_MAX {
            let message = format!("chains form a circle, or are nested more than {CHAIN_DEPTH_MAX} levels deep");
            return Err(Problem("LimitExceeded", message));
        }
        let key = middleware.object.key();
        if let Some(problem) = self.routers.over_limits.get(&(key.clone(), depth)) {
            return Err(problem.clone());
        }
        let chain = match self.routers.chains.get(key) {
            Some(known) => known.clone(),
            None => {
                let chain = self.read_middleware(middleware, depth).map_err(within(middleware));
                if let Err(problem @ Problem("LimitExceeded", _)) = &chain {
                    self.routers.over_limits.insert((key.clone(), depth), problem.clone());
                } else {
                    self.routers.chains.insert(key.clone(), chain.clone());
                }
                chain
            }
        }?;

        // An entry point has no namespace, and belongs to the administrator.
        let is_foreign = !user.namespace().is_empty() && user.namespace() != middleware.namespace();
        if is_foreign && !self.crosses_namespaces() && chain.reveals_secret() {
            return Err(not_permitted(&format!("the password in {middleware}")));
        }
        Ok(chain)
    }

    fn read_middleware(&mut self, source: &Source, depth: usize) -> Read<Chain> {
        let _working = self.enter(source).ok_or_else(|| Problem("InvalidField", "it has caused a crash".into()))?;
        let tree = source.object.tree();
        let spec = Field::spec(&tree);
        let entries = spec.entries()?;
        let [(kind, field)] = &entries[..] else { return Err(spec.invalid("exactly one middleware")) };

        let middleware = match *kind {
            "chain" => {
                field.allow(&["middlewares"])?;
                return self.chain_at(source, &field.at("middlewares"), depth + 1);
            }
            "buffering" => return buffering(field),
            // The proxy retries by itself, and never guesses a content type.
            "retry" | "contentType" => return Ok(Chain::default()),
            "circuitBreaker" | "inFlightReq" => {
                self.remark(source, Problem("UnsupportedField", format!("spec.{kind} has no effect")));
                return Ok(Chain::default());
            }
            "rateLimit" => match rate_limit(source, field)? {
                Some(limit) => Middleware::RateLimit(limit),
                None => return Ok(Chain::default()),
            },
            "ipAllowList" | "ipWhiteList" => Middleware::AllowList(allow_list(field)?),
            "basicAuth" => Middleware::BasicAuth(self.password_middleware(source, field)?),
            "forwardAuth" => Middleware::ForwardAuth(self.forward_auth(source, field)?),
            "headers" => Middleware::Headers(self.headers_middleware(source, field)?),
            "redirectScheme" => Middleware::Redirect(redirect_scheme(field)?),
            "redirectRegex" => {
                field.allow(&["permanent", "regex", "replacement"])?;
                let target = RedirectTarget::Url(self.replacement(source, field)?);
                Middleware::Redirect(Redirect { target, is_permanent: field.at("permanent").flag()? })
            }
            "compress" => Middleware::Compress(Arc::new(compress(field)?)),
            "errors" => Middleware::Errors(Arc::new(self.error_pages(source, field)?)),
            _ => Middleware::Path(self.path_change(source, kind, field)?),
        };
        Ok(Chain::of(vec![Filter::Middleware(Arc::new(middleware))]))
    }

    fn path_change(&mut self, source: &Source, kind: &str, field: &Field<'_>) -> Read<PathChange> {
        let only = |name| field.allow(&[name]).map(|()| field.at(name));
        Ok(match kind {
            "addPrefix" => PathChange::AddPrefix(only("prefix")?.required_text()?.to_owned()),
            "replacePath" => PathChange::Replace(only("path")?.text()?.to_owned()),
            "stripPrefix" => {
                // An empty path is sent as `/` in any case.
                field.allow(&["forceSlash", "prefixes"])?;
                PathChange::StripPrefix(field.at("prefixes").texts()?.iter().map(|it| it.trim().to_owned()).collect())
            }
            "stripPrefixRegex" => PathChange::StripPattern(self.patterns(source, &only("regex")?)?),
            "replacePathRegex" => {
                field.allow(&["regex", "replacement"])?;
                PathChange::ReplacePattern(self.replacement(source, field)?)
            }
            _ => return Err(field.unsupported()),
        })
    }

    fn replacement(&mut self, source: &Source, field: &Field<'_>) -> Read<Replacement> {
        let regex = field.at("regex");
        let template = field.at("replacement");
        let expression = self.pattern(source, &regex)?;
        Replacement::new(expression, regex.text()?, template.text()?.trim())
            .map_err(|expected| template.invalid(expected))
    }

    pub(super) fn patterns(&mut self, source: &Source, list: &Field<'_>) -> Read<Vec<Arc<Expression>>> {
        list.items()?.iter().map(|item| self.pattern(source, item)).collect()
    }

    fn pattern(&mut self, source: &Source, field: &Field<'_>) -> Read<Arc<Expression>> {
        self.expression(source, field.text()?.trim(), Anchor::Anywhere).map_err(|why| field.failed(why))
    }

    fn error_pages(&mut self, source: &Source, field: &Field<'_>) -> Read<ErrorPages> {
        field.allow(&["query", "service", "status", "statusRewrites"])?;
        let mut statuses = Vec::new();
        for item in field.at("status").items()? {
            for range in item.text_or_number()?.split(',') {
                statuses.push(status_range(range, &item)?);
            }
        }
        let mut rewrites = Vec::new();
        for (range, shown) in field.at("statusRewrites").entries()? {
            rewrites.push((status_range(range, &shown)?, status(&shown)?.ok_or_else(|| shown.invalid("a status"))?));
        }

        let upstream = self.http_upstream(source, &field.at("service"), &mut Policy::default())?;
        let target = format!("/{}", field.at("query").text()?.trim_start_matches('/'));
        Ok(ErrorPages { statuses, rewrites, upstream, target })
    }
}

/// The proxy streams bodies, so of all these limits only that of the request has a meaning.
fn buffering(field: &Field<'_>) -> Read<Chain> {
    field.allow(&[
        "maxRequestBodyBytes",
        "maxResponseBodyBytes",
        "memRequestBodyBytes",
        "memResponseBodyBytes",
        "retryExpression",
    ])?;
    let limit = field.at("maxRequestBodyBytes").number::<i64>()?.and_then(|bytes| u64::try_from(bytes).ok());
    Ok(Chain { filters: Vec::new(), body_bytes_max: limit.filter(|bytes| *bytes > 0) })
}

fn allow_list(field: &Field<'_>) -> Read<AllowList> {
    field.allow(&["ipStrategy", "rejectStatusCode", "sourceRange"])?;
    field.at("ipStrategy").allow(&["depth", "excludedIPs"])?;
    Ok(AllowList {
        networks: field.at("sourceRange").networks()?,
        client: client_address(&field.at("ipStrategy"))?,
        status: status(&field.at("rejectStatusCode"))?.unwrap_or(StatusCode::FORBIDDEN),
    })
}

/// Returns `None` for a middleware without a rate.
fn rate_limit(source: &Source, field: &Field<'_>) -> Read<Option<RateLimit>> {
    field.allow(&["average", "burst", "period", "sourceCriterion"])?;
    let criterion = field.at("sourceCriterion");
    criterion.allow(&["ipStrategy", "requestHeaderName", "requestHost"])?;
    let strategy = criterion.at("ipStrategy");
    strategy.allow(&["depth", "excludedIPs", "ipv6Subnet"])?;

    let group = match criterion.at("requestHeaderName").header_name()? {
        Some(name) => RateGroup::Header(name),
        None if criterion.at("requestHost").flag()? => RateGroup::Header(HOST),
        None => RateGroup::Address(client_address(&strategy)?, strategy.at("ipv6Subnet").number()?.unwrap_or(128)),
    };
    let period = field.at("period").duration()?.unwrap_or(Duration::from_secs(1));
    let burst = field.at("burst").number::<u32>()?.unwrap_or(1).max(1);
    let id = fingerprint([source.object.meta().uid(), &source.object.meta().generation.to_string()]);
    let interval = field.at("average").number()?.and_then(|average| period.checked_div(average));
    Ok(interval.map(|interval| RateLimit { id, interval, burst, group }))
}

fn client_address(strategy: &Field<'_>) -> Read<ClientAddress> {
    let excluded = strategy.at("excludedIPs").networks()?;
    Ok(match strategy.at("depth").number()? {
        Some(depth @ 1..) => ClientAddress::Depth(depth),
        _ if excluded.is_empty() => ClientAddress::Peer,
        _ => ClientAddress::Excluding(excluded),
    })
}

fn redirect_scheme(field: &Field<'_>) -> Read<Redirect> {
    field.allow(&["permanent", "port", "scheme"])?;
    let scheme = field.at("scheme").required_text()?.to_owned();
    let port = match (scheme.as_str(), field.at("port").text_or_number()?.as_str()) {
        (_, "") | ("http", "80") | ("https", "443") => String::new(),
        (_, port) => format!(":{port}"),
    };
    Ok(Redirect { target: RedirectTarget::Scheme { scheme, port }, is_permanent: field.at("permanent").flag()? })
}

fn compress(field: &Field<'_>) -> Read<Compress> {
    field.allow(&[
        "defaultEncoding",
        "encodings",
        "excludedContentTypes",
        "includedContentTypes",
        "minResponseBodyBytes",
    ])?;
    let media_type = |text: &str| text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let types = |name| Ok::<_, Problem>(field.at(name).texts()?.into_iter().map(media_type).collect());
    Ok(Compress {
        bytes_min: field
            .at("minResponseBodyBytes")
            .number()?
            .filter(|bytes| *bytes > 0)
            .unwrap_or(COMPRESSED_BYTES_MIN),
        included: types("includedContentTypes")?,
        excluded: types("excludedContentTypes")?,
    })
}

fn status(field: &Field<'_>) -> Read<Option<StatusCode>> {
    let valid = |code: u16| StatusCode::from_u16(code).ok().filter(|status| !status.is_informational());
    field
        .number()?
        .filter(|code| *code != 0)
        .map(|code| valid(code).ok_or_else(|| field.invalid("a status")))
        .transpose()
}

fn status_range(text: &str, field: &Field<'_>) -> Read<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.trim().parse().and_then(|first| Ok(first..=last.trim().parse()?));
    range.map_err(|_| field.invalid("a status or a range such as 500-599"))
}
