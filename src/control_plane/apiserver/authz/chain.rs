//! The authorizer chain.
//!
//! The first authorizer that allows or denies decides. If none does, the request is forbidden, with all their reasons.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::abac::Abac;
use super::{AuthorizationAttributes, Reason, aggregate};
use crate::metrics::Metrics;
use skiff_base::metrics::Counter;

/// The decision of one authorizer.
#[derive(Debug)]
pub enum AuthorizerDecision {
    Allowed(Reason),
    Denied {
        reason: String,
        error: Option<String>,
    },
    /// No opinion.
    None {
        reason: String,
        error: Option<String>,
    },
}

impl AuthorizerDecision {
    pub(crate) const NOTHING: Self = Self::None { reason: String::new(), error: None };
}

/// The chain's decision, with the reason that access reviews show.
#[derive(Debug)]
pub enum Decision {
    Allowed(Reason),
    Refused(Refusal),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Refusal {
    /// Whether an authorizer explicitly denied the request.
    pub is_denied: bool,
    /// May be empty.
    pub reason: String,
    /// The error of an authorizer that failed.
    pub error: Option<String>,
}

impl Decision {
    pub fn is_allowed(&self) -> bool {
        matches!(self, Self::Allowed(_))
    }

    /// The label value in metrics.
    pub fn result(&self) -> &'static str {
        match self {
            Self::Allowed(_) => "allowed",
            Self::Refused(Refusal { error: Some(_), .. }) => "error",
            Self::Refused(Refusal { is_denied: true, .. }) => "denied",
            Self::Refused(_) => "no-opinion",
        }
    }
}

/// An authorizer outside this process.
pub trait WebhookAuthorizer: Send + Sync + 'static {
    fn authorize<'a>(&'a self, ask: &'a AuthorizationAttributes<'a>) -> BoxFuture<'a, AuthorizerDecision>;
}

#[derive(Clone)]
pub enum Authorizer {
    Node,
    Rbac,
    Abac(Arc<Abac>),
    AlwaysAllow,
    AlwaysDeny,
    Webhook(Arc<dyn WebhookAuthorizer>),
}

impl Authorizer {
    /// The `type` in the configuration.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Node => "Node",
            Self::Rbac => "RBAC",
            Self::Abac(_) => "ABAC",
            Self::AlwaysAllow => "AlwaysAllow",
            Self::AlwaysDeny => "AlwaysDeny",
            Self::Webhook(_) => "Webhook",
        }
    }
}

/// An authorizer with its decision counters.
pub struct ChainEntry {
    pub authorizer: Authorizer,
    allowed: Arc<Counter>,
    denied: Arc<Counter>,
}

impl ChainEntry {
    /// The webhook, if this authorizer is one.
    pub fn webhook(&self) -> Option<&dyn WebhookAuthorizer> {
        match &self.authorizer {
            Authorizer::Webhook(authorizer) => Some(authorizer.as_ref()),
            _ => None,
        }
    }
}

/// The authorizers in order. `system:masters` bypasses them.
pub struct Chain(Vec<ChainEntry>);

impl Chain {
    pub fn of(authorizers: impl IntoIterator<Item = (String, Authorizer)>, metrics: &Metrics) -> Self {
        let link = |(name, authorizer): (String, Authorizer)| {
            let counter =
                |decision| metrics.authorization_decisions.with(&[authorizer.type_name(), name.as_str(), decision]);
            ChainEntry { allowed: counter("allowed"), denied: counter("denied"), authorizer }
        };
        Self(authorizers.into_iter().map(link).collect())
    }

    /// The Node and RBAC authorizers.
    pub fn built_in(metrics: &Metrics) -> Self {
        Self::of([("node".to_owned(), Authorizer::Node), ("rbac".to_owned(), Authorizer::Rbac)], metrics)
    }

    pub fn links(&self) -> &[ChainEntry] {
        &self.0
    }

    pub(crate) fn asks_webhooks(&self) -> bool {
        self.0.iter().any(|link| matches!(link.authorizer, Authorizer::Webhook(_)))
    }
}

/// Accumulates the results of the authorizers.
#[derive(Default)]
pub struct AuthorizationOutcome {
    reasons: Vec<String>,
    errors: Vec<String>,
}

impl AuthorizationOutcome {
    /// Records the result of `link`. Returns the decision if it is final.
    pub fn record_decision(&mut self, link: &ChainEntry, opinion: AuthorizerDecision) -> Option<Decision> {
        match opinion {
            AuthorizerDecision::Allowed(reason) => {
                link.allowed.add(1);
                Some(Decision::Allowed(reason))
            }
            AuthorizerDecision::Denied { reason, error } => {
                link.denied.add(1);
                Some(Decision::Refused(Refusal { is_denied: true, reason, error }))
            }
            AuthorizerDecision::None { reason, error } => {
                self.reasons.extend((!reason.is_empty()).then_some(reason));
                self.errors.extend(error);
                None
            }
        }
    }

    /// The decision when no authorizer had an opinion.
    pub fn close(self) -> Decision {
        let error = (!self.errors.is_empty()).then(|| aggregate(self.errors));
        Decision::Refused(Refusal { is_denied: false, reason: self.reasons.join("\n"), error })
    }
}
