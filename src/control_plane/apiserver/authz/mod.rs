//! Authorization: RBAC and the other authorizers in the `chain`.
//!
//! This runs on every request, so allowing one allocates nothing: rules are parsed and indexed by subject once per
//! change (see `index`). `system:masters` bypasses RBAC, so a mistake in the roles cannot lock everyone out. Rules
//! never deny; a request that no authorizer allows is forbidden.

pub mod abac;
pub mod bootstrap;
mod chain;
pub mod conditions;
pub mod config;
mod escalation;
mod index;
mod node;
pub mod question;
mod related;
mod stored;

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::hooks;
use super::metrics::Metrics;
use skiff_object::{GroupResource, ObjectRef, Status, Target, User};

pub(crate) use chain::{AuthorizationOutcome, AuthorizerDecision, Refusal, WebhookAuthorizer};
pub use chain::{Authorizer, Chain, Decision};
pub(crate) use escalation::check_write;
use skiff_object::policy_rule::Rule;
pub(crate) use stored::StoredPolicies;

use index::{Granted, Index};

pub(crate) const ROLES: &str = "roles.rbac.authorization.k8s.io";
pub(crate) const CLUSTER_ROLES: &str = "clusterroles.rbac.authorization.k8s.io";
pub(crate) const ROLE_BINDINGS: &str = "rolebindings.rbac.authorization.k8s.io";
pub(crate) const CLUSTER_ROLE_BINDINGS: &str = "clusterrolebindings.rbac.authorization.k8s.io";

/// The ClusterRole that the Node authorizer grants to every node without a binding. For some kinds it is limited to the
/// node's own objects.
const NODE_ROLE: &str = "system:node";

/// The group that bypasses authorization.
pub(crate) const MASTERS: &str = "system:masters";

/// The source of roles and bindings.
pub trait Policies: Send + Sync + 'static {
    /// Changes whenever a role or binding changes. Called on every request.
    fn version(&self) -> u64;
    /// All objects of one of the four resources above.
    fn list(&self, resource: &str) -> Vec<ObjectRef>;
    /// Whether an object is related to a node through the node's pods.
    fn is_related(&self, node: &str, resource: &str, namespace: &str, name: &str) -> bool;
}

/// The attributes of an authorization request.
#[derive(Clone, Copy, Debug)]
pub struct AuthorizationAttributes<'a> {
    pub user: &'a User,
    /// An API verb or an RBAC-only verb (`impersonate`, `bind`, `escalate`, …). For non-resource URLs, the lowercase
    /// method.
    pub verb: &'a str,
    pub what: AccessTarget<'a>,
}

/// The target of a request.
#[derive(Clone, Copy, Debug)]
pub enum AccessTarget<'a> {
    Resource(ResourceRef<'a>),
    /// A non-resource URL, such as `/healthz`.
    Path(&'a str),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ResourceRef<'a> {
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub version: &'a str,
    /// The selectors of a list or watch.
    pub fields: &'a str,
    pub labels: &'a str,
}

impl<'a> ResourceRef<'a> {
    /// Adds the selectors of a list or watch. Selecting a single name authorizes the request against that name.
    pub(crate) fn selecting(mut self, verb: &str, fields: &'a str, labels: &'a str) -> Self {
        if matches!(verb, "list" | "watch" | "deletecollection") {
            let mut names = fields.split(',').filter_map(|part| part.trim().strip_prefix("metadata.name="));
            if self.name.is_empty() {
                self.name = names.next().map(|name| name.trim_start_matches('=')).unwrap_or_default();
            }
            (self.fields, self.labels) = (fields, labels);
        }
        self
    }

    /// Whether the field selector requires this value for the field.
    pub(crate) fn selects(&self, field: &str, value: &str) -> bool {
        let mut terms = self.fields.split(',').filter_map(|term| term.trim().strip_prefix(field)?.strip_prefix('='));
        terms.any(|wanted| wanted.trim_start_matches('=') == value)
    }
}

impl<'a> From<&'a Target> for ResourceRef<'a> {
    fn from(target: &'a Target) -> Self {
        Self {
            group: &target.group,
            resource: &target.resource,
            subresource: &target.subresource,
            namespace: &target.namespace,
            name: &target.name,
            version: &target.version,
            fields: "",
            labels: "",
        }
    }
}

impl<'a> AuthorizationAttributes<'a> {
    pub fn resource(user: &'a User, verb: &'a str, resource: ResourceRef<'a>) -> Self {
        Self { user, verb, what: AccessTarget::Resource(resource) }
    }

    pub fn path(user: &'a User, verb: &'a str, path: &'a str) -> Self {
        Self { user, verb, what: AccessTarget::Path(path) }
    }

    fn namespace(&self) -> &'a str {
        match self.what {
            AccessTarget::Resource(resource) => resource.namespace,
            AccessTarget::Path(_) => "",
        }
    }
}

/// Why a request is allowed. Formatted only on demand.
pub enum Reason {
    Master,
    Node,
    Rule(Granted),
    Always,
    /// The reason that a webhook returned.
    Webhook(String),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Master | Self::Node => Ok(()),
            Self::Rule(granted) => write!(f, "RBAC: allowed by {granted}"),
            Self::Always => Ok(()),
            Self::Webhook(reason) => f.write_str(reason),
        }
    }
}

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Refusal {
    /// The response: 403, or 500 if an authorizer failed.
    pub fn status(&self, ask: &AuthorizationAttributes<'_>) -> Status {
        match &self.error {
            Some(why) => Status::internal(why),
            None => forbidden(ask, &self.reason),
        }
    }
}

/// A user's rules in a namespace, and the errors from resolving roles.
#[derive(Debug, Default)]
pub(crate) struct ResolvedRules {
    pub rules: Vec<Arc<Rule>>,
    pub errors: Vec<String>,
}

/// The authorizer.
pub struct Authz {
    policies: Arc<dyn Policies>,
    index: ArcSwap<Index>,
    chain: ArcSwap<Chain>,
}

impl Authz {
    /// Starts with the Node and RBAC authorizers.
    pub fn new(policies: Arc<dyn Policies>, metrics: &Metrics) -> Self {
        let index = Index::read(policies.as_ref(), &Index::default());
        Self { policies, index: ArcSwap::from_pointee(index), chain: ArcSwap::from_pointee(Chain::built_in(metrics)) }
    }

    /// Replaces the authorizer chain.
    pub fn follow(&self, chain: Chain) {
        self.chain.store(Arc::new(chain));
    }

    /// Authorizes a request. Blocks the thread on webhook calls, so async callers use `decide_async`.
    pub fn decide(&self, ask: &AuthorizationAttributes<'_>) -> Decision {
        if self.is_master(ask) {
            return Decision::Allowed(Reason::Master);
        }
        let chain = self.chain.load();
        if chain.asks_webhooks() {
            drop(chain);
            return hooks::wait_for(self, ask);
        }
        let mut hearing = AuthorizationOutcome::default();
        for link in chain.links() {
            if let Some(decision) = hearing.record_decision(link, self.opinion(&link.authorizer, ask)) {
                return decision;
            }
        }
        hearing.close()
    }

    pub(super) fn chain(&self) -> Arc<Chain> {
        self.chain.load_full()
    }

    pub(crate) fn asks_webhooks(&self) -> bool {
        self.chain.load().asks_webhooks()
    }

    pub(super) fn is_master(&self, ask: &AuthorizationAttributes<'_>) -> bool {
        ask.user.in_group(MASTERS)
    }

    /// The decision of a built-in authorizer.
    pub(super) fn opinion(&self, authorizer: &Authorizer, ask: &AuthorizationAttributes<'_>) -> AuthorizerDecision {
        match authorizer {
            Authorizer::Node => match self.decide_for_node(ask) {
                Some(node::NodeDecision::Allowed) => AuthorizerDecision::Allowed(Reason::Node),
                Some(node::NodeDecision::Refused(reason)) => AuthorizerDecision::None { reason, error: None },
                Some(node::NodeDecision::AsRole) | None => AuthorizerDecision::NOTHING,
            },
            Authorizer::Rbac => self.by_roles(ask),
            Authorizer::Abac(policies) if policies.allows(ask) => AuthorizerDecision::Allowed(Reason::Always),
            Authorizer::Abac(_) => AuthorizerDecision::None { reason: "No policy matched.".to_owned(), error: None },
            Authorizer::AlwaysAllow => AuthorizerDecision::Allowed(Reason::Always),
            // Upstream's AlwaysDeny returns NoOpinion.
            Authorizer::AlwaysDeny => {
                AuthorizerDecision::None { reason: "Everything is forbidden.".to_owned(), error: None }
            }
            Authorizer::Webhook(_) => AuthorizerDecision::NOTHING,
        }
    }

    fn by_roles(&self, ask: &AuthorizationAttributes<'_>) -> AuthorizerDecision {
        let index = self.index();
        if let Some(granted) = index.bindings_of(ask.user, ask.namespace()).find(|granted| granted.allows(ask)) {
            return AuthorizerDecision::Allowed(Reason::Rule(granted.clone()));
        }
        let errors = index.bindings_of(ask.user, ask.namespace()).filter_map(Granted::broken);
        let message = aggregate(errors.collect());
        let reason = if message.is_empty() { message } else { format!("RBAC: {message}") };
        AuthorizerDecision::None { reason, error: None }
    }

    /// The Node authorizer's decision, or `None` if the user is not a node.
    fn decide_for_node(&self, ask: &AuthorizationAttributes<'_>) -> Option<node::NodeDecision> {
        let name = ask.user.name.strip_prefix("system:node:").filter(|_| is_node(ask.user))?;
        // An empty name would match every pod that is not scheduled.
        if name.is_empty() {
            return Some(node::NodeDecision::Refused(format!("unknown node for user {:?}", ask.user.name)));
        }

        let verdict = match ask.what {
            AccessTarget::Resource(at) => {
                let resource = GroupResource::new(at.group, at.resource);
                let related = || self.policies.is_related(name, resource.as_str(), at.namespace, at.name);
                node::decide(name, ask.verb, &at, &related)
            }
            AccessTarget::Path(_) => node::NodeDecision::AsRole,
        };
        Some(match verdict {
            node::NodeDecision::AsRole if self.index().role_allows(NODE_ROLE, ask) => node::NodeDecision::Allowed,
            verdict => verdict,
        })
    }

    /// Authorizes a request. The error is the 403 response.
    pub fn check(&self, ask: &AuthorizationAttributes<'_>) -> Result<(), Status> {
        match self.decide(ask) {
            Decision::Allowed(_) => Ok(()),
            Decision::Refused(refusal) => Err(refusal.status(ask)),
        }
    }

    /// The rules that apply to `user` in `namespace`. An empty namespace gives only cluster-wide rules.
    pub(crate) fn rules_of(&self, user: &User, namespace: &str) -> ResolvedRules {
        let mut found = ResolvedRules::default();
        let index = self.index();
        for granted in index.bindings_of(user, namespace) {
            match granted.broken() {
                Some(error) => found.errors.push(error),
                None => found.rules.extend(granted.rules().iter().cloned()),
            }
        }
        found
    }

    /// The ABAC permissions of `user` in `namespace`, as rules.
    pub(crate) fn policies_of(&self, user: &User, namespace: &str) -> Vec<Arc<Rule>> {
        let chain = self.chain();
        let of = chain.links().iter().filter_map(|link| match &link.authorizer {
            Authorizer::Abac(policies) => Some(policies),
            _ => None,
        });
        of.flat_map(|policies| policies.rules_of(user, namespace)).map(Arc::new).collect()
    }

    /// The rules of a role that a binding in `namespace` refers to; `None` if there is no such role.
    fn rules_of_role(&self, kind: &str, namespace: &str, name: &str) -> Option<Arc<[Arc<Rule>]>> {
        self.index().role(kind, namespace, name)
    }

    fn index(&self) -> Arc<Index> {
        let index = self.index.load_full();
        if index.version == self.policies.version() {
            return index;
        }
        let index = Arc::new(Index::read(self.policies.as_ref(), &index));
        self.index.store(index.clone());
        index
    }
}

/// Whether the user is a node's kubelet.
pub fn is_node(user: &User) -> bool {
    user.name.starts_with("system:node:") && user.in_group("system:nodes")
}

/// The 403 response to `ask`, with upstream's message.
pub(crate) fn forbidden(ask: &AuthorizationAttributes<'_>, reason: &str) -> Status {
    let message = denial(ask);
    let message = if reason.is_empty() { message } else { format!("{message}: {reason}") };
    match ask.what {
        AccessTarget::Resource(at) => Status::forbidden(&GroupResource::new(at.group, at.resource), at.name, message),
        AccessTarget::Path(_) => Status::forbidden(&GroupResource::new("", ""), "", message),
    }
}

fn denial(ask: &AuthorizationAttributes<'_>) -> String {
    let (user, verb) = (&ask.user.name, ask.verb);
    let message = match ask.what {
        AccessTarget::Path(path) => format!("User {user:?} cannot {verb} path {path:?}"),
        AccessTarget::Resource(at) => {
            let slash = if at.subresource.is_empty() { "" } else { "/" };
            let resource = format!("{}{slash}{}", at.resource, at.subresource);
            let scope = match at.namespace {
                "" => "at the cluster scope".to_owned(),
                namespace => format!("in the namespace {namespace:?}"),
            };
            format!("User {user:?} cannot {verb} resource {resource:?} in API group {:?} {scope}", at.group)
        }
    };
    // Escape request data so that a browser does not render it as HTML.
    message.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Joins errors in upstream's aggregate format.
pub(crate) fn aggregate(errors: Vec<String>) -> String {
    let mut distinct: Vec<String> = Vec::new();
    for error in errors {
        if !distinct.contains(&error) {
            distinct.push(error);
        }
    }
    match distinct.as_slice() {
        [] => String::new(),
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    }
}

#[cfg(test)]
mod tests;
