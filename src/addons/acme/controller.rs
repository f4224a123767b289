//! Carries out plans. A pass never waits for the ACME server: requests to that are jobs, which run beside the passes.
//!
//! Only passes change the state, and they store it before an order starts.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::hosts::Issuer;
use crate::issuers::{IssueError, Issuers};
use crate::local_ca::{self, CA_BEGINS_SECS, LocalCaError};
use crate::order::Shared;
use crate::plan::{CERT_MANAGER_CERTIFICATE, Order, Plan, plan};
use crate::secret::{Certificate, Issued};
use crate::state::{Advice, HOUR, RetryAfter, State};
use crate::{COMPONENT, LOCAL_CA, NAMESPACE, STATE, Settings};
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::{Cache, Change, Client, EventRecorder, ObjectEvent, Subscription};
use skiff_ingress::{host_claims, route_kinds};
use skiff_object::kind::{CONFIG_MAP, SECRET};
use skiff_object::view::Reference;
use skiff_object::{Key, Status, Timestamp, User};

const PASS_INTERVAL_MIN: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Timers follow neither a clock that is set nor a machine that is suspended.
const CLOCK_CHECK_SECS: i64 = 60;
const DNS_SWEEP_PERIOD: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
enum PassError {
    #[error(transparent)]
    Api(#[from] Status),
    #[error("the ConfigMap kube-system/skiff-acme-state is invalid; delete it")]
    State(#[from] serde_json::Error),
    #[error(transparent)]
    LocalCa(#[from] LocalCaError),
    #[error("the Gateway API resources have not been listed")]
    NotListed,
    #[error("the clock has not been set")]
    Clock,
}

type Job = BoxFuture<'static, Outcome>;

enum Outcome {
    Order(Box<Attempt>),
    Advice { questions: Vec<(String, Certificate)>, answers: Vec<Option<Advice>> },
}

struct Attempt {
    order: Order,
    result: Result<Issued, IssueError>,
    retry_after: RetryAfter,
}

struct Controller {
    issuers: Arc<Issuers>,
    recorder: EventRecorder,
    /// Has at most the `running` orders and one list of questions, as has `outcomes`.
    jobs: UnboundedSender<Job>,
    outcomes: UnboundedReceiver<Outcome>,
    /// Received, and not in `state` yet.
    finished: Vec<Outcome>,
    running: Vec<Order>,
    is_asking: bool,
    state: State,
    /// What the ConfigMap had at the last read or write.
    saved: State,
    /// Certificates that a quota or a webhook has kept out of their Secrets. Let's Encrypt issues only five duplicates.
    unstored: HashMap<Key, Issued>,
    /// The problems that have had their Event and still apply.
    reported: HashSet<String>,
}

/// Runs the controller in `scope`. `cache` watches all resources.
pub fn start(scope: &Scope, cache: &Arc<Cache>, client: &Client, recorder: &EventRecorder, settings: Arc<Settings>) {
    let client = client.acting_as(User::named("system:skiff:acme", &["system:authenticated"]));
    let recorder = recorder.reporting_as(COMPONENT);
    let connections = scope.clone();
    let cache = cache.clone();
    scope.supervise("acme controller", move || {
        let issuers = Issuers {
            scope: connections.clone(),
            cache: cache.clone(),
            client: client.clone(),
            settings: settings.clone(),
            shared: Shared::default(),
        };
        run(Arc::new(issuers), recorder.clone())
    });
}

async fn run(issuers: Arc<Issuers>, recorder: EventRecorder) -> Result<(), !> {
    issuers.cache.synced().await;
    let (jobs, new_jobs) = unbounded_channel();
    let (finish, outcomes) = unbounded_channel();
    let controller = Controller {
        issuers: issuers.clone(),
        recorder,
        jobs,
        outcomes,
        finished: Vec::new(),
        running: Vec::new(),
        is_asking: false,
        state: State::default(),
        saved: State::default(),
        unstored: HashMap::new(),
        reported: HashSet::new(),
    };
    tokio::join!(sweep_dns(&issuers), run_jobs(new_jobs, finish), controller.run());
    Ok(())
}

async fn run_jobs(mut jobs: UnboundedReceiver<Job>, outcomes: UnboundedSender<Outcome>) {
    let mut running = FuturesUnordered::<Job>::new();
    loop {
        tokio::select! {
            Some(job) = jobs.recv() => running.push(job),
            Some(outcome) = running.next() => drop(outcomes.send(outcome)),
            else => return,
        }
    }
}

/// Removes the TXT records that an earlier leader has left, or that an order could not remove.
async fn sweep_dns(issuers: &Issuers) {
    let Some(dns) = issuers.settings.acme.as_ref().and_then(|acme| acme.dns.as_ref()) else { return };
    loop {
        if let Ok(_alone) = issuers.shared.orders.try_write() {
            dns.clean_up(&issuers.client).await;
        }
        tokio::time::sleep(DNS_SWEEP_PERIOD).await;
    }
}

impl Controller {
    async fn run(mut self) {
        let mut kinds = route_kinds();
        kinds.extend([&SECRET, &CONFIG_MAP, &CERT_MANAGER_CERTIFICATE]);
        let mut changes = self.issuers.cache.subscribe(&kinds);
        let mut failures = 0;

        loop {
            let plan = match self.pass().await {
                Ok(plan) => plan,
                Err(error) => {
                    tracing::info!(error = %ErrorChain(&error), "cannot manage certificates; retrying");
                    failures += 1;
                    tokio::time::sleep(RETRY.delay(failures)).await;
                    continue;
                }
            };
            failures = 0;

            tokio::time::sleep(PASS_INTERVAL_MIN).await;
            if plan.orders.is_empty() {
                self.wait(&plan, &mut changes).await;
            }
        }
    }

    /// Returns when another plan may differ.
    async fn wait(&mut self, plan: &Plan, changes: &mut Subscription) {
        loop {
            // No plan waits longer than an hour, unless the clock has been set back.
            let left_secs = plan.wake_at - self.issuers.now();
            if !(1..=HOUR).contains(&left_secs) {
                return;
            }
            tokio::select! {
                changed = changes.next() => {
                    if changed.iter().any(|(key, change)| is_affected(plan, key, change)) {
                        return;
                    }
                }
                Some(outcome) = self.outcomes.recv() => return self.finished.push(outcome),
                () = tokio::time::sleep(Duration::from_secs(left_secs.min(CLOCK_CHECK_SECS) as u64)) => (),
            }
        }
    }

    async fn pass(&mut self) -> Result<Plan, PassError> {
        // A machine without a battery starts in 1970, and would replace good certificates with expired ones.
        if self.issuers.now() < CA_BEGINS_SECS {
            return Err(PassError::Clock);
        }
        self.load().await?;
        self.take_outcomes().await;
        self.save().await?;
        self.prepare().await?;

        let snap = self.issuers.cache.snapshot();
        let settings = self.issuers.settings.clone();
        let running = self.running.clone();
        let mut state = self.state.clone();
        let planning = Scope::blocking(move || {
            let claims = host_claims(&snap)?;
            let plan = plan(&snap, &claims, &settings, &running, &mut state);
            Some((plan, state))
        });
        let (mut plan, state) = planning.await.ok_or(PassError::NotListed)?;
        self.state = state;
        self.unstored.retain(|key, _| plan.secrets.contains(key));
        self.report(&plan);

        if !self.is_asking && !plan.questions.is_empty() {
            self.is_asking = true;
            let questions = std::mem::take(&mut plan.questions);
            let issuers = self.issuers.clone();
            self.start_job(Box::pin(async move {
                let answers = issuers.ask(&questions).await;
                Outcome::Advice { questions, answers }
            }));
        }
        for order in &plan.orders {
            self.begin(order).await?;
        }
        self.save().await?;
        Ok(plan)
    }

    /// What could not be saved stays, unless somebody else has changed or deleted the ConfigMap.
    async fn load(&mut self) -> Result<(), PassError> {
        let stored = match self.issuers.client.find(&CONFIG_MAP, NAMESPACE, STATE).await? {
            Some(config_map) => State::read(&config_map)?,
            None => State::default(),
        };
        if stored != self.saved {
            self.state.clone_from(&stored);
            self.saved = stored;
        }
        Ok(())
    }

    async fn save(&mut self) -> Result<(), PassError> {
        if self.state != self.saved {
            let config_map = self.state.config_map()?;
            self.issuers.client.apply(&CONFIG_MAP, config_map, COMPONENT, true).await?;
            self.saved.clone_from(&self.state);
        }
        Ok(())
    }

    /// Creates the local CA, and withdraws the answers of the orders that have ended, which may be another leader's.
    async fn prepare(&self) -> Result<(), PassError> {
        let Issuers { client, settings, shared, .. } = &*self.issuers;
        if !settings.local_domains.is_empty() && client.find(&SECRET, NAMESPACE, LOCAL_CA).await?.is_none() {
            let secret = local_ca::create(&settings.local_domains, self.issuers.now())?;
            client.create(&SECRET, secret).await?;
            tracing::info!("created the local CA; `skiff certificate local-ca` prints its certificate");
        }
        Ok(shared.withdraw_answers(client).await?)
    }

    fn report(&mut self, plan: &Plan) {
        let known = std::mem::take(&mut self.reported);
        for (source, problem) in &plan.problems {
            let id = format!("{} {}", source.object.meta().uid(), problem.message);
            if !known.contains(&id) {
                // The outcome of the order has the Event.
                if plan.orders.iter().chain(&self.running).any(|order| order.secret() == problem.secret) {
                    continue;
                }
                self.recorder.record(source.warning(&problem.reason, problem.message.as_str()));
            }
            self.reported.insert(id);
        }
    }

    async fn begin(&mut self, order: &Order) -> Result<(), PassError> {
        // The cache may not have the latest Secret yet.
        let current = self.issuers.client.find(&SECRET, order.key.namespace(), order.key.name()).await?;
        if current.map(|secret| secret.revision()) != order.revision {
            return Ok(());
        }
        if order.issuer == Issuer::Acme {
            // So that only this order is undone if it cannot be noted.
            self.save().await?;
        }
        let now = self.issuers.now();
        self.state.begin(order, now);

        if order.issuer == Issuer::LocalCa {
            let result = self.issuers.sign_locally(order).await;
            self.finish(order, result, RetryAfter::default()).await;
        } else if let Some(twin) = &order.twin {
            let result = self.issuers.copy(order, twin).await;
            self.finish(order, result, RetryAfter::default()).await;
        } else if let Some(issued) = self.unstored.remove(&order.key).filter(|issued| issued.is_for(order, now)) {
            self.finish(order, Ok(issued), RetryAfter::default()).await;
        } else {
            self.state.charge(order, now);
            if let Err(error) = self.save().await {
                self.state.clone_from(&self.saved);
                return Err(error);
            }

            self.running.push(order.clone());
            let order = order.clone();
            let issuers = self.issuers.clone();
            self.start_job(Box::pin(async move {
                let mut retry_after = RetryAfter::default();
                let result = issuers.obtain(&order, &mut retry_after).await;
                Outcome::Order(Box::new(Attempt { order, result, retry_after }))
            }));
        }
        Ok(())
    }

    fn start_job(&self, job: Job) {
        // The receiver lives as long as the controller.
        let _ = self.jobs.send(job);
    }

    async fn take_outcomes(&mut self) {
        while let Some(outcome) = self.finished.pop().or_else(|| self.outcomes.try_recv().ok()) {
            match outcome {
                Outcome::Order(attempt) => {
                    let Attempt { order, result, retry_after } = *attempt;
                    self.running.retain(|other| other.key != order.key);
                    self.state.refund(&order, result.as_ref().ok().map(|issued| &issued.certificate));
                    self.finish(&order, result, retry_after).await;
                }
                Outcome::Advice { questions, answers } => {
                    self.is_asking = false;
                    let mut answers = answers.into_iter();
                    for (secret, certificate) in &questions {
                        self.state.advised(secret, certificate, answers.next().flatten(), self.issuers.now());
                    }
                }
            }
        }
    }

    /// The next plan reports a failure, with the time of the next attempt.
    async fn finish(&mut self, order: &Order, result: Result<Issued, IssueError>, retry_after: RetryAfter) {
        let issued = match result {
            Ok(issued) => issued,
            Err(error) => return self.fail(order, &error, retry_after),
        };
        if let Err(error) = self.issuers.store(&order.key, &issued).await {
            if order.issuer == Issuer::Acme {
                self.unstored.insert(order.key.clone(), issued);
            }
            return self.fail(order, &error, RetryAfter::default());
        }

        self.state.stored(order, &issued.certificate, self.issuers.now());
        let secret = order.secret();
        tracing::info!(secret = secret.as_str(), "issued a certificate");
        let message = format!("Secret {secret}: valid until {}", Timestamp::from_secs(issued.certificate.ends_secs));
        let regarding = Reference::to(order.source.kind, &order.source.object);
        self.recorder.record(ObjectEvent::normal(regarding, "CertificateIssued", message));
    }

    fn fail(&mut self, order: &Order, error: &IssueError, retry_after: RetryAfter) {
        let error = ErrorChain(error).to_string();
        tracing::warn!(secret = order.secret().as_str(), error = error.as_str(), "cannot issue a certificate");
        self.state.failed(order, &error, retry_after, self.issuers.now());
    }
}

fn is_affected(plan: &Plan, key: &Key, change: &Change) -> bool {
    match key.resource() {
        resource if SECRET.is(resource) => plan.secrets.contains(key),
        resource if CONFIG_MAP.is(resource) => change.after.is_none() && *key == CONFIG_MAP.key(NAMESPACE, STATE),
        _ => true,
    }
}
