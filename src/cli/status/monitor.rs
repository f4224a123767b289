//! Looks at the problems while nobody asks, for alerts and metrics. Without a receiver or a scraper, it does nothing.
//!
//! Each server and witness sends the problems of its own machine, and the leader those of the cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::credentials::{self, Authorities};
use super::members::{Described, Fingerprints};
use super::process::Process;
use super::report::{Datastore, Problem, Severity};
use super::{ALERT_TEST_PATH, alerts, machine, problems};
use skiff_alerts::{Dispatcher, Endpoint, Receiver, Settings, Storage, Undelivered};
use skiff_base::clock::{ClockRef, SystemClock};
use skiff_base::metrics::Samples;
use skiff_base::service::Scope;
use skiff_client::Client;
use skiff_cluster::cluster::{MemberHealth, PeerClient};
use skiff_config::ServerConfig;
use skiff_config::shared::{Area, Shared};
use skiff_diagnosis::Diagnosis;
use skiff_object::{Reason, Status, Timestamp};
use skiff_security::pki::Pki;
use skiff_site_settings::{Current, restarting};
use skiff_store::Store;

const LEDGER_FILE: &str = "server/alerts.json";
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// A large cluster is examined less often: the pause is this many times as long as the examination.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_FACTOR_WITHOUT_ALERTS: u32 = 300;
/// More than this is a stall, and says nothing about the size of the cluster.
const EXAMINATION_MAX: Duration = Duration::from_secs(3);
/// Examining a pod or a node takes about a hundredth of this pause. Machines that are down are noticed meanwhile.
const PAUSE_PER_OBJECT: Duration = Duration::from_millis(5);
const OBJECTS_PAUSE_MAX: Duration = Duration::from_secs(300);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

pub trait Examiner: Send + Sync + 'static {
    fn machine(&self) -> BoxFuture<'_, Vec<Problem>>;

    fn authorities(&self) -> Authorities;

    /// Returns the settings that should be the same on all servers, or `None` on a witness.
    fn settings(&self) -> BoxFuture<'_, Option<Fingerprints>>;

    /// Returns `None` if the cluster cannot be examined.
    fn cluster(&self, depth: Depth) -> BoxFuture<'_, Option<ClusterProblems>>;
}

#[derive(Clone, Copy, PartialEq)]
pub enum Depth {
    /// Only servers and nodes are examined.
    Machines,
    Objects,
}

pub struct ClusterProblems {
    pub problems: Vec<Problem>,
    pub workloads: Diagnosis,
    /// This many pods and nodes were examined in depth.
    pub object_count: u32,
}

pub struct Monitor {
    shared: Current,
    process: Process,
    store: Store,
    clock: ClockRef,
    is_scraped: Notify,
    page: watch::Sender<String>,
    delivery_failure: watch::Sender<Option<String>>,
    heartbeat_failure: watch::Sender<Option<String>>,
    /// The test message waits like the others, so that the problem ends when the receiver works again.
    test_failure: watch::Sender<Option<String>>,
}

struct Witness(Arc<Monitor>, PeerClient, Arc<Pki>);

/// Answers the other members.
struct OwnHealth {
    monitor: Arc<Monitor>,
    examiner: Arc<dyn Examiner>,
}

/// `skiff alert test`
pub async fn test_alerts(kubeconfig: &Path) -> Result<()> {
    let answer = skiff_admin::send(kubeconfig, Method::POST, ALERT_TEST_PATH, Bytes::new()).await?;
    skiff_admin::output::print(String::from_utf8_lossy(&answer).into_owned())
}

pub fn monitor_witness(
    scope: &Scope,
    config: &ServerConfig,
    store: Store,
    peer_client: &PeerClient,
    pki: Arc<Pki>,
    shared: Current,
) {
    let monitor = Monitor::new(config, store, shared);
    monitor.start(scope, Arc::new(Witness(monitor.clone(), peer_client.clone(), pki)), None, peer_client);
}

impl Monitor {
    pub fn new(config: &ServerConfig, store: Store, shared: Current) -> Arc<Self> {
        Arc::new(Self {
            shared,
            process: Process::of_server(config),
            store,
            clock: SystemClock::shared(),
            is_scraped: Notify::new(),
            page: Default::default(),
            delivery_failure: Default::default(),
            heartbeat_failure: Default::default(),
            test_failure: Default::default(),
        })
    }

    /// A witness has no `client`.
    pub fn start(
        self: &Arc<Self>,
        scope: &Scope,
        examiner: Arc<dyn Examiner>,
        client: Option<Client>,
        peer_client: &PeerClient,
    ) {
        // The closure below keeps `health` alive.
        let health: Arc<dyn MemberHealth> = Arc::new(OwnHealth { monitor: self.clone(), examiner: examiner.clone() });
        peer_client.offer_health(&health);

        let state = (self.clone(), examiner, client, health);
        let of_alerts = |shared: &Shared| shared.values.only(&[Area::Alerts]);
        restarting(scope, "alerts", self.shared.clone(), of_alerts, move |scope, shared| {
            let (monitor, _, client, _) = &state;
            for failure in [&monitor.delivery_failure, &monitor.heartbeat_failure, &monitor.test_failure] {
                failure.send_replace(None);
            }
            if let Some(endpoint) = shared.alerts.heartbeat.clone().filter(|_| client.is_some()) {
                scope.supervise_with("signs of life", (monitor.clone(), endpoint), |(monitor, endpoint)| {
                    Box::pin(monitor.send_heartbeats(endpoint))
                });
            }
            scope.supervise_with("health monitor", state.clone(), |(monitor, examiner, client, _)| {
                Box::pin(monitor.run(&**examiner, client.as_ref()))
            });
        });
    }

    fn settings(&self) -> Settings {
        self.shared.borrow().alerts.clone()
    }

    /// Returns the result of the last look, and asks for another.
    pub fn metrics(&self) -> String {
        self.is_scraped.notify_one();
        self.page.borrow().clone()
    }

    /// The receivers that fail.
    pub fn problems(&self) -> Vec<Problem> {
        let of_leader = || self.store.state().get(&skiff_alerts::shared_key()).and_then(skiff_alerts::failure_in);
        let of_test = || self.test_failure.borrow().clone();
        let of_delivery = self.delivery_failure.borrow().clone().or_else(of_leader).or_else(of_test);
        let of_delivery = of_delivery.filter(|_| self.sends_alerts()).map(|why| {
            let remedy = "Check the uplink and `--alert-url`. The messages wait meanwhile.";
            Problem::error(alerts::NOT_DELIVERED, format!("alerts cannot be delivered to {why}"), remedy)
        });
        let of_heartbeat = self.heartbeat_failure.borrow().as_ref().map(|why| {
            let remedy = "Check the uplink and `--alert-heartbeat-url`.";
            Problem::warning("HeartbeatNotDelivered", format!("signs of life cannot be delivered to {why}"), remedy)
        });
        of_delivery.into_iter().chain(of_heartbeat).collect()
    }

    pub async fn test(&self) -> Result<String, Status> {
        let Settings { receiver, heartbeat, .. } = &self.settings();
        let name = &self.process.name;
        if receiver.is_none() && heartbeat.is_none() {
            return Err(Status::bad_request(format!(
                "server {name} sends no alerts: run `skiff config set alert-url=URL`"
            )));
        }

        let failed =
            |error| Status::new(Reason::ServiceUnavailable, format!("server {name} cannot deliver to {error}"));
        let mut said = String::new();
        if let Some(receiver) = receiver {
            self.send_test(receiver).await.map_err(failed)?;
            said += &format!("server {name} has delivered a test message\n");
        }
        if let Some(heartbeat) = heartbeat {
            heartbeat.get().await.map_err(failed)?;
            said += &format!("server {name} has delivered a sign of life\n");
        }
        Ok(said)
    }

    fn sends_alerts(&self) -> bool {
        self.settings().receiver.is_some()
    }

    async fn send_test(&self, receiver: &Receiver) -> Result<(), Undelivered> {
        let sent = receiver.test(&self.settings().site, self.now()).await;
        self.test_failure.send_replace(sent.as_ref().err().map(Undelivered::to_string));
        sent
    }

    async fn run(&self, examiner: &dyn Examiner, client: Option<&Client>) {
        let mut own = self.open(Storage::File(self.process.data_dir.join(LEDGER_FILE))).await;
        let mut shared = None;
        let mut shared_term = None;
        let mut objects_due = Instant::now();
        loop {
            if own.is_none() {
                self.is_scraped.notified().await;
            }

            // Between two terms, another leader may have changed the ledger.
            let term = self.leading_term();
            if std::mem::replace(&mut shared_term, term) != term || shared.is_none() {
                shared = match client.filter(|_| term.is_some()) {
                    Some(client) => self.open(Storage::Shared(client.clone())).await,
                    None => None,
                };
            }

            let began = Instant::now();
            let of_machine = examiner.machine().await;
            let depth = if began >= objects_due { Depth::Objects } else { Depth::Machines };
            let of_cluster = if term.is_some() { examiner.cluster(depth).await } else { None };
            let factor = if own.is_some() { PAUSE_FACTOR } else { PAUSE_FACTOR_WITHOUT_ALERTS };
            let pause = LOOK_INTERVAL.max(began.elapsed().min(EXAMINATION_MAX) * factor);
            if depth == Depth::Objects || of_cluster.is_none() {
                let object_count = of_cluster.as_ref().map_or(0, |found| found.object_count);
                objects_due = began + OBJECTS_PAUSE_MAX.min(PAUSE_PER_OBJECT * object_count);
                self.page.send_replace(page(&of_machine, of_cluster.as_ref()));
            }

            if let Some((shared, found)) = shared.as_mut().zip(of_cluster).filter(|_| self.leading_term() == term) {
                shared.dispatch(alerts::of_cluster(&found.problems, &found.workloads), self.now()).await;
            }
            if let Some(own) = &mut own {
                own.dispatch(alerts::of_machine(&of_machine, &self.process.name), self.now()).await;
            }
            self.delivery_failure
                .send_replace(own.iter().chain(&shared).find_map(Dispatcher::failure).map(str::to_owned));
            sleep(pause).await;

            let is_test_due = self.test_failure.borrow().is_some();
            if let Some(receiver) = self.settings().receiver.filter(|_| is_test_due) {
                // The status has the error.
                let _ = self.send_test(&receiver).await;
            }
        }
    }

    async fn open(&self, storage: Storage) -> Option<Dispatcher> {
        let Settings { receiver, site, .. } = self.settings();
        Dispatcher::open(receiver?, site, storage).await
    }

    async fn send_heartbeats(&self, endpoint: &Endpoint) {
        loop {
            let sent = if self.store.leads() { Some(endpoint.get().await) } else { None };
            let pause = if matches!(sent, Some(Ok(()))) { HEARTBEAT_INTERVAL } else { LOOK_INTERVAL };
            self.heartbeat_failure.send_replace(sent.and_then(Result::err).map(|error| error.to_string()));
            sleep(pause).await;
        }
    }

    fn leading_term(&self) -> Option<u64> {
        self.store.leads().then(|| self.store.role().borrow().term())
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }
}

impl MemberHealth for OwnHealth {
    fn describe(&self) -> BoxFuture<'_, Vec<u8>> {
        Box::pin(async {
            let problems = self.examiner.machine().await;
            let described = Described {
                time: self.monitor.now(),
                problems,
                sends_alerts: self.monitor.sends_alerts(),
                settings: self.examiner.settings().await,
                authorities: Some(self.examiner.authorities()),
            };
            // Strings and a time always serialize.
            serde_json::to_vec(&described).unwrap_or_default()
        })
    }

    fn metrics(&self) -> String {
        self.monitor.metrics()
    }
}

impl Examiner for Witness {
    fn machine(&self) -> BoxFuture<'_, Vec<Problem>> {
        Box::pin(async {
            let Monitor { process, store, .. } = &*self.0;
            let process = process.clone();
            let now = self.0.now();
            let mut found = Scope::blocking(move || machine::report(&process, true, now)).await.problems;
            found.extend(problems::of_store(store, Datastore::Embedded));
            found.extend(problems::of_damages(store));
            found.extend(problems::of_components());
            found.extend(credentials::of_staged(&self.2, "witness"));
            found.extend(self.0.problems());

            let lost_quorum = || store.is_leaderless().then(|| problems::no_leader(&[]));
            found.extend(self.1.rejection().as_deref().map(problems::rejected).or_else(lost_quorum));
            found
        })
    }

    fn authorities(&self) -> Authorities {
        Authorities::of(&self.2)
    }

    fn settings(&self) -> BoxFuture<'_, Option<Fingerprints>> {
        Box::pin(async { None })
    }

    fn cluster(&self, _: Depth) -> BoxFuture<'_, Option<ClusterProblems>> {
        Box::pin(async { None })
    }
}

fn page(of_machine: &[Problem], of_cluster: Option<&ClusterProblems>) -> String {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for problem in of_machine.iter().chain(of_cluster.into_iter().flat_map(|found| &found.problems)) {
        let severity = if problem.severity == Severity::Error { "error" } else { "warning" };
        *counts.entry((severity, &problem.reason)).or_default() += 1;
    }
    for problem in of_cluster.into_iter().flat_map(|found| &found.workloads.problems) {
        *counts.entry(("workload", &problem.reason)).or_default() += 1;
    }

    let mut page = String::new();
    let mut samples =
        Samples::new(&mut page, "skiff_problems", "gauge", "Number of problems that `skiff status` reports.");
    for ((severity, reason), count) in counts {
        samples.add(&[("reason", reason), ("severity", severity)], count);
    }
    page
}
