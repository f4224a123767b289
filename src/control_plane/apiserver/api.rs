//! The parts of an API server, and how they are put together. `pipeline` handles calls with them.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use skiff_base::clock::ClockRef;
use skiff_base::rand::RandRef;
use skiff_base::service::Scope;
use skiff_base::turns::Turns;
use skiff_object::Timestamp;
use skiff_resources::Registry;
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::tokens::TokenKey;
use skiff_store::{State, Store};

use super::discovery_cache::DiscoveryCache;
use super::recent_events::RecentEvents;
use crate::admission::Admission;
use crate::admission::policy::ProgramCache;
use crate::admission::webhook::WebhookClient;
use crate::aggregate::Aggregator;
use crate::alloc::Allocator;
use crate::audit::Audit;
use crate::authn::Authn;
use crate::authz::{Authz, StoredPolicies};
use crate::costly::CostlyRequests;
use crate::dialer::Dialer;
use crate::extension::Extension;
use crate::flow::Flow;
use crate::health::{Health, Page};
use crate::layers::revocation::CredentialsInUse;
use crate::leader_link::LeaderForwarder;
use crate::metrics::Metrics;
use crate::openapi;
use crate::post_start_hooks::PostStartHooks;
use crate::refusals::Refusals;
use crate::settings::Settings;
use crate::uploads::Uploads;
use crate::usage_source::UsageSource;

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
    pub(super) discovery: DiscoveryCache,
    pub(super) openapi: openapi::Cache,
    pub(super) recent_events: RecentEvents,
    pub(super) costly: CostlyRequests,
    pub(super) credentials: CredentialsInUse,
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
            discovery: DiscoveryCache::default(),
            openapi: openapi::Cache::default(),
            recent_events: RecentEvents::default(),
            costly: CostlyRequests::new(clock.clone()),
            credentials: CredentialsInUse::default(),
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

    pub fn state(&self) -> Arc<State> {
        self.store.state()
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }
}

/// The health check that upstream names `etcd`.
fn check_store(health: &skiff_store::Health) -> Result<(), String> {
    match health {
        skiff_store::Health::Good => Ok(()),
        skiff_store::Health::DiskFull => Err("the disk is full".into()),
        skiff_store::Health::DiskHung => Err("the disk does not complete a write".into()),
        skiff_store::Health::LogFailed { reason } | skiff_store::Health::Unreachable { reason } => {
            Err(reason.to_string())
        }
    }
}
