//! The request pipeline, shared by in-process and remote clients.
//!
//! authorise → decode → default → track fields → admit → fill in metadata → the kind's own
//! preparation → validate → validate admission → propose. Reads come from one state of the store.

mod changes;
mod create;
mod cursor;
pub(crate) mod decode;
mod default_account;
pub mod delete;
#[cfg(test)]
mod delete_tests;
mod fields;
mod leases;
pub mod metadata;
pub mod parts;
pub mod patch;
mod read;
mod renewal;
pub mod resolved_request;
pub(super) mod select;
#[cfg(test)]
mod tests;
pub mod update;
mod volume_switch;
pub mod watch;
#[cfg(test)]
mod write_tests;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;

use skiff_base::clock::ClockRef;
use skiff_base::rand::{self, RandRef};
use skiff_base::service::Scope;
use skiff_base::turns::Turns;
use skiff_object::schema::decode_untyped;
use skiff_object::{Answer, Call, ObjectRef, Reason, Status, Timestamp, Tree, TreePath, Verb};
use skiff_resources::{Registry, Resource};
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::tokens::TokenKey;
use skiff_store::command::OBJECT_BYTES_MAX;
use skiff_store::{Command, CommandError, Outcome, Payload, ProposeError, State, Store};

use super::admission::Admission;
use super::admission::policy::ProgramCache;
use super::admission::webhook::WebhookClient;
use super::aggregate::Aggregator;
use super::alloc::Allocator;
use super::audit::{self, Audit};
use super::authn::Authn;
use super::authz::{AuthorizationAttributes, Authz, Decision, ResourceRef, StoredPolicies};
use super::costly::CostlyRequests;
use super::crd::CustomView;
use super::extension::Extension;
use super::flow::Flow;
use super::health::{Health, Page};
use super::leader_forwarder::{LeaderForwarder, NOT_LEADER};
use super::metrics::Metrics;
use super::openapi::DescriptionCache;
use super::post_start_hooks::PostStartHooks;
use super::refusals::Refusals;
use super::settings::Settings;
use super::subresources::connect::Dialer;
use super::subresources::metrics::UsageSource;
use super::uploads::Uploads;
use super::{encode, subresources};

use resolved_request::{ResolvedRequest, no_such_method};
pub use watch::Events;

/// The API server, without its sockets.
pub struct Api {
    pub settings: Settings,
    pub registry: Arc<Registry>,
    /// Routes aggregated API groups.
    pub aggregator: Aggregator,
    pub store: Store,
    pub authn: Authn,
    pub authz: Arc<Authz>,
    pub token_key: Arc<TokenKey>,
    pub dialer: Arc<dyn Dialer>,
    /// Owns the tasks that outlive a request.
    pub scope: Scope,
    pub admission: Admission,
    /// The webhook client.
    pub caller: WebhookClient,
    /// Expressions of admission policies and match conditions.
    pub programs: ProgramCache,
    pub allocator: Allocator,
    pub health: Health,
    pub started: PostStartHooks,
    pub metrics: Arc<Metrics>,
    pub flow: Flow,
    /// The audit log, if enabled. Set once at startup.
    pub audit: OnceLock<Arc<Audit>>,
    /// Field descriptions for OpenAPI.
    pub descriptions: DescriptionCache,
    pub(super) costly: CostlyRequests,
    pub(super) uploads: Uploads,
    pub(super) refusals: Refusals,
    /// Serializes writes that are charged to the quotas of a namespace.
    pub(super) quota_turns: Turns,
    /// Serializes the evictions under one PodDisruptionBudget.
    pub(super) budget_turns: Turns,
    /// skiff-specific endpoints. Set once at startup.
    pub extension: OnceLock<Arc<dyn Extension>>,
    /// Resource usage of nodes and pods, if the built-in metrics API is enabled.
    pub usage: OnceLock<Arc<dyn UsageSource>>,
    /// Forwards writes while this server is a follower.
    pub leader_forwarder: OnceLock<Arc<dyn LeaderForwarder>>,
    /// Set while there is no state to serve yet.
    pub is_closed: AtomicBool,
    pub(super) clock: ClockRef,
    pub(super) rand: RandRef,
}

/// The dependencies of an API server.
pub struct Setup {
    pub settings: Settings,
    pub registry: Arc<Registry>,
    pub store: Store,
    pub authn: Authn,
    pub token_key: Arc<TokenKey>,
    pub dialer: Arc<dyn Dialer>,
    /// The front-proxy client certificate for aggregated API servers.
    pub proxy_identity: Option<Arc<DynamicCertificate>>,
    pub scope: Scope,
    pub clock: ClockRef,
    pub rand: RandRef,
}

impl Api {
    pub fn new(setup: Setup) -> Arc<Self> {
        let Setup { settings, registry, store, authn, token_key, dialer, proxy_identity, scope, clock, rand } = setup;
        let health = Health::default();
        let stores = store.health();
        health.add("etcd", Page::EVERY, Box::new(move || check_store(&stores.borrow())));
        let metrics = Arc::new(Metrics::new(Timestamp::from_nanos(clock.wall_nanos()).as_secs()));
        let seats = settings.limits.reads_max.saturating_add(settings.limits.writes_max);
        let admission = Admission::new(&settings.admission, metrics.clone(), clock.clone());
        let admission = admission.with_image_policy(&settings.admission, &scope, clock.clone());
        Arc::new(Self {
            authn,
            token_key,
            programs: ProgramCache::default(),
            caller: WebhookClient::new(store.clone(), dialer.clone(), scope.clone(), rand.clone()),
            aggregator: Aggregator::new(proxy_identity, dialer.clone(), scope.clone()),
            admission,
            dialer,
            scope,
            authz: Arc::new(Authz::new(Arc::new(StoredPolicies::new(store.clone())), &metrics)),
            allocator: Allocator::new(&settings, store.clone()),
            health,
            started: PostStartHooks::default(),
            flow: Flow::new(seats, &metrics, store.clone(), clock.clone()),
            audit: OnceLock::new(),
            descriptions: DescriptionCache::default(),
            costly: CostlyRequests::new(clock.clone()),
            uploads: Uploads::default(),
            refusals: Refusals::default(),
            quota_turns: Turns::for_each(1),
            budget_turns: Turns::for_each(1),
            extension: OnceLock::new(),
            usage: OnceLock::new(),
            leader_forwarder: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            metrics,
            settings,
            registry,
            store,
            clock,
            rand,
        })
    }

    /// Authorizes and executes a call. Boxed, so that the crates of its callers do not compile the pipeline again.
    pub fn handle(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(self.authorize_and_run(call))
    }

    async fn authorize_and_run(&self, call: Call) -> Result<Answer, Status> {
        let Some(record) = self.record(&call) else {
            self.authorize(&call)?;
            return self.run_decided(call).await;
        };
        let work = async {
            self.authorize(&call)?;
            self.run_decided(call).await
        };
        let outcome = audit::within(Some(record.clone()), work).await;
        audit::finished(&record, &outcome);
        outcome
    }

    /// The audit record of an in-process call, if auditing is enabled.
    pub(super) fn record(&self, call: &Call) -> Option<Arc<audit::Record>> {
        let audit = self.audit.get()?;
        let record = audit.called(rand::uuid(&*self.rand), call);
        let ask = AuthorizationAttributes::resource(&call.user, call.verb.as_str(), ResourceRef::from(&call.target));
        audit.begin(&record, &ask, &call.target.version, call.verb == Verb::Watch);
        record.received();
        Some(record)
    }

    /// As [`Api::run`], for handlers that make calls of their own.
    pub(crate) fn run_boxed(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(self.run(call))
    }

    pub fn authorize(&self, call: &Call) -> Result<(), Status> {
        let verb = call.verb.as_str();
        let options = &call.options;
        let at = ResourceRef::from(&call.target).selecting(verb, &options.field_selector, &options.label_selector);
        let ask = AuthorizationAttributes::resource(&call.user, verb, at);
        permit(&ask, self.authz.decide(&ask))
    }

    /// Executes a call that is already authorized.
    pub(crate) async fn run(&self, call: Call) -> Result<Answer, Status> {
        let resolved = ResolvedRequest::find(&self.registry, call)?;
        let early_warnings = resolved.warnings.clone();
        let answer = if resolved.resource.is_custom {
            let view = CustomView::of(&resolved);
            match self.perform(resolved).await {
                Ok(answer) => Box::pin(view.answer(self, answer)).await,
                refused => refused,
            }
        } else {
            self.perform(resolved).await
        };
        answer.map_err(|mut status| {
            // The deprecation warning is also sent with errors.
            if !status.warnings.starts_with(&early_warnings) {
                status.warnings.splice(0..0, early_warnings);
            }
            status
        })
    }

    /// Futures larger than a read's are boxed, so that reads do not pay for moving them.
    async fn perform(&self, resolved: ResolvedRequest) -> Result<Answer, Status> {
        if !resolved.call.target.subresource.is_empty() {
            return Box::pin(subresources::run(self, resolved)).await;
        }
        if !resolved.resource.verbs.allows(resolved.call.verb.as_str()) {
            return Err(no_such_method());
        }
        if !resolved.resource.verbs.is_stored() {
            return Box::pin(subresources::run_unstored(self, resolved)).await;
        }
        if matches!(resolved.call.verb, Verb::Get | Verb::List) && resolved.call.options.continue_token.is_empty() {
            self.fresh(&resolved.call.options.resource_version).await?;
        }
        match resolved.call.verb {
            Verb::Get => self.get(resolved),
            Verb::List => self.list(resolved),
            Verb::Create => Box::pin(self.create(resolved)).await,
            Verb::Update => Box::pin(self.update(resolved, parts::Part::Main)).await,
            Verb::Patch => Box::pin(self.patch(resolved, parts::Part::Main)).await,
            Verb::Delete => Box::pin(self.delete(resolved)).await,
            Verb::DeleteCollection => Box::pin(self.delete_collection(resolved)).await,
            Verb::Watch => Err(no_such_method()),
        }
    }

    pub fn state(&self) -> Arc<State> {
        self.store.state()
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }

    async fn encode(&self, resource: &Resource, tree: &Tree) -> Result<Payload, Status> {
        if resource.is_custom && tree.text("apiVersion") != resource.storage {
            let stored = self.convert(resource, vec![tree.clone()], &resource.storage).await?;
            let stored = stored.first().ok_or_else(|| Status::internal("conversion returned no object"))?;
            return encode::payload(stored, resource);
        }
        encode::payload(tree, resource)
    }

    /// Like [`Api::encode`], but drops the managed fields that the server tracks if they make the object too large.
    async fn encode_to_fit(&self, resolved: &ResolvedRequest, tree: &mut Tree) -> Result<Payload, Status> {
        let payload = self.encode(&resolved.resource, tree).await?;
        if payload.bytes.len() <= OBJECT_BYTES_MAX || !resolved.tracks_fields {
            return Ok(payload);
        }
        tree.unset("metadata.managedFields");
        self.encode(&resolved.resource, tree).await
    }

    /// For a dry run: the tree as it would be stored.
    async fn as_stored(&self, resource: &Resource, tree: Tree) -> Result<Tree, Status> {
        if resource.is_custom {
            return Ok(tree);
        }
        let payload = self.encode(resource, &tree).await?;
        let mut stored = decode_untyped(&payload.bytes).map_err(|error| Status::internal(error.to_string()))?.tree;
        metadata::copy_path(&mut stored, &tree, "metadata.resourceVersion");
        Ok(stored)
    }

    /// Proposes a command. Fails if it has no known outcome.
    pub(super) async fn propose(&self, command: Command) -> Result<Outcome, Status> {
        self.check_held_leases(&command)?;
        let command = match CALLER_TERM.try_with(|term| *term) {
            Ok(term) => command.in_term(term),
            Err(_) => command,
        };
        self.store.propose(command).await.map_err(refused)
    }

    /// As [`Api::handle`], but the store refuses the call's writes unless this server still leads in `term`.
    ///
    /// A leader that was deposed and elected again would otherwise accept what its former controllers had planned from a
    /// state that another leader has changed since.
    pub async fn handle_in_term(&self, call: Call, term: u64) -> Result<Answer, Status> {
        CALLER_TERM.scope(term, self.handle(call)).await
    }
}

tokio::task_local! {
    /// The Raft term for which the controller that makes the current call was started.
    static CALLER_TERM: u64;
}

/// Enforces an authorization decision and records it for auditing.
pub(super) fn permit(ask: &AuthorizationAttributes<'_>, decision: Decision) -> Result<(), Status> {
    audit::decided(&decision);
    match decision {
        Decision::Allowed(_) => Ok(()),
        Decision::Refused(refusal) => Err(refusal.status(ask)),
    }
}

/// The object that a single-object write stored.
fn stored(objects: Vec<ObjectRef>) -> Result<ObjectRef, Status> {
    objects.into_iter().next().ok_or_else(|| Status::internal("the write has no object"))
}

/// The health check that upstream names `etcd`.
fn check_store(health: &skiff_store::Health) -> Result<(), String> {
    match health {
        skiff_store::Health::Good => Ok(()),
        skiff_store::Health::DiskFull => Err("the disk is full".into()),
        skiff_store::Health::LogFailed { reason } | skiff_store::Health::Unreachable { reason } => {
            Err(reason.to_string())
        }
    }
}

fn deposed() -> Status {
    Status::new(Reason::ServiceUnavailable, "this server does not lead the cluster any more; try again")
}

/// Converts a failed proposal to a Status.
pub(super) fn refused(error: ProposeError) -> Status {
    match error {
        ProposeError::Invalid(CommandError::ObjectTooLarge { len, .. }) => Status::new(
            Reason::RequestEntityTooLarge,
            format!("Request is too large: the object is {len} bytes long, more than {OBJECT_BYTES_MAX} bytes"),
        ),
        ProposeError::Invalid(error) => Status::bad_request(error.to_string()),
        ProposeError::DiskFull => {
            Status::new(Reason::Other(507), "the disk of the store is full; it is read-only until space is freed")
        }
        ProposeError::NotLeader { .. } => Status::new(Reason::ServiceUnavailable, NOT_LEADER),
        error @ (ProposeError::LogFailed { .. } | ProposeError::Unreachable { .. } | ProposeError::Closed) => {
            Status::new(Reason::ServiceUnavailable, error.to_string())
        }
        ProposeError::Unknown => {
            Status::new(Reason::Timeout, "the write may or may not have happened: the store did not answer in time")
        }
    }
}
