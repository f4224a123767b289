//! `healthCheckNodePort`: tells external load balancers whether this node has endpoints of a Service with
//! `externalTrafficPolicy: Local`.
//!
//! One small HTTP server for each such port. Every path gets the same answer: 200 if there are ready
//! endpoints here and the rules are current, 503 if not.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::sleep;

use super::healthz::{Progress, SyncStatus};
use super::model::{Health, Model};
use skiff_base::health::Fault;
use skiff_base::service::{OwnedScope, Scope};
use skiff_client::{Cache, EventRecorder, ObjectEvent, Snapshot};
use skiff_object::Timestamp;
use skiff_object::view::{Reference, Service};
use skiff_transport::listener::{Budget, Limits, WhenFull};

/// For each port.
const LIMITS: Limits = Limits::anonymous(64, 16, WhenFull::CloseOldest);
const HEAD_BYTES_MAX: usize = 16 << 10;
const IDLE_LIMIT: Duration = Duration::from_secs(5);
/// The retry interval for a port that is in use.
const RETRY: Duration = Duration::from_secs(10);

static PORT_TAKEN: Fault = Fault::warning(
    "HealthCheckPortTaken",
    "the node cannot listen on a Service's `healthCheckNodePort`, so load balancers avoid it",
    "`ss -lntp` shows which program has the port.",
)
.after_secs(20);

/// The running health check servers.
pub struct Servers {
    scope: Scope,
    /// Lends its clock.
    cache: Arc<Cache>,
    recorder: EventRecorder,
    progress: watch::Receiver<Progress>,
    running: BTreeMap<u16, (OwnedScope, watch::Sender<Health>)>,
}

impl Servers {
    pub fn new(scope: &Scope, cache: Arc<Cache>, recorder: EventRecorder, progress: watch::Receiver<Progress>) -> Self {
        Self { scope: scope.child("service health"), cache, recorder, progress, running: BTreeMap::new() }
    }

    /// Starts, stops and updates servers to match the models of all IP families.
    pub fn follow<'a>(&mut self, models: impl Iterator<Item = &'a Model>) {
        let wanted = of_all_families(models);
        self.running.retain(|port, _| wanted.contains_key(port));
        for (port, &health) in &wanted {
            match self.running.get(port) {
                Some((_, sender)) => {
                    sender.send_if_modified(|known| std::mem::replace(known, health.clone()) != *health);
                }
                None => {
                    let (sender, seen) = watch::channel(health.clone());
                    let scope = self.scope.owned_child("health port");
                    let cache = self.cache.clone();
                    let progress = self.progress.clone();
                    let answer =
                        move |_: &str| answer(&seen.borrow(), progress.borrow().overall(), cache.snapshot().now());
                    start(&scope, *port, Arc::new(answer), Some(self.report(&health.service, *port)));
                    self.running.insert(*port, (scope, sender));
                }
            }
        }
    }

    /// Tells the owner of `service`, who cannot read the node's log, why its load balancer leaves this node out.
    fn report(&self, service: &str, port: u16) -> Report {
        let recorder = self.recorder.clone();
        let cache = self.cache.clone();
        let service = service.to_owned();
        Arc::new(move |error: &io::Error| recorder.record(failure(&cache.snapshot(), &service, port, error)))
    }
}

fn failure(snap: &Snapshot, service: &str, port: u16, error: &io::Error) -> ObjectEvent {
    let (namespace, name) = service.split_once('/').unwrap_or_default();
    let regarding = Reference {
        api_version: "v1".into(),
        kind: "Service".into(),
        namespace: namespace.into(),
        name: name.into(),
        // `kubectl describe` finds events by it.
        uid: snap.find::<Service>(namespace, name).map(|found| found.meta().uid().to_owned()).unwrap_or_default(),
        ..Reference::default()
    };
    let message = format!("cannot listen on the health check port {port}: {error}");
    ObjectEvent::warning(regarding, "FailedToStartServiceHealthcheck", message)
}

/// One port answers for both families. A pod is an endpoint in each, so the counts are not added.
fn of_all_families<'a>(models: impl Iterator<Item = &'a Model>) -> BTreeMap<u16, &'a Health> {
    let mut merged = BTreeMap::<u16, &Health>::new();
    for (port, health) in models.flat_map(|model| &model.health) {
        if merged.get(port).is_none_or(|known| known.local_endpoints < health.local_endpoints) {
            merged.insert(*port, health);
        }
    }
    merged
}

/// A handler that maps a path to a response.
pub type Answer = Arc<dyn Fn(&str) -> Response<Full<Bytes>> + Send + Sync>;

/// Receives the first failure to listen.
pub type Report = Arc<dyn Fn(&io::Error) + Send + Sync>;

/// Answers on `port` of every address until the scope stops.
pub fn start(scope: &Scope, port: u16, answer: Answer, report: Option<Report>) {
    let state = (scope.clone(), port, answer, report, Budget::new("health", LIMITS));
    scope.supervise_with("health port", state, |(scope, port, answer, report, clients)| {
        Box::pin(accept(scope, *port, answer, report.as_ref(), clients))
    });
}

/// Listens on all addresses, dual-stack or IPv4-only if the kernel lacks IPv6.
async fn listen(port: u16) -> io::Result<TcpListener> {
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    }
}

async fn accept(scope: &Scope, port: u16, answer: &Answer, report: Option<&Report>, clients: &Arc<Budget>) {
    let listener = listen_when_free(port, report).await;
    loop {
        let (stream, _, place) = clients.accept(&listener).await;
        let answer = answer.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let answer = answer(request.uri().path());
            async move { Ok::<_, !>(answer) }
        });

        #[expect(clippy::disallowed_methods, reason = "one request")]
        scope.spawn("health client", async move {
            let mut http = hyper::server::conn::http1::Builder::new();
            http.timer(TokioTimer::new())
                .header_read_timeout(IDLE_LIMIT)
                .keep_alive(false)
                .max_buf_size(HEAD_BYTES_MAX);
            tokio::select! {
                _ = http.serve_connection(TokioIo::new(stream), service) => (),
                () = place.closed() => (),
            }
        });
    }
}

async fn listen_when_free(port: u16, report: Option<&Report>) -> TcpListener {
    let mut was_told = false;
    loop {
        let listening = listen(port).await;
        // Only the ports of Services have a report. The Service may be deleted, which ends this task.
        if let Some(error) = listening.as_ref().err().filter(|_| report.is_some()) {
            PORT_TAKEN.raise_for(&format!("port {port}"), &error.to_string(), 2 * RETRY);
        }
        match listening {
            Ok(listener) => return listener,
            Err(error) if !std::mem::replace(&mut was_told, true) => {
                tracing::warn!(port, %error, "cannot listen on a health check port; trying again");
                if let Some(report) = report {
                    report(&error);
                }
            }
            Err(_) => (),
        }
        sleep(RETRY).await;
    }
}

fn answer(health: &Health, progress: SyncStatus, now: Timestamp) -> Response<Full<Bytes>> {
    let (namespace, name) = health.service.split_once('/').unwrap_or_default();
    let count = health.local_endpoints;
    let is_current = progress.is_current(now);
    let body = format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": {namespace:?},\n\t\t\"name\": {name:?}\n\t}},\n\t\"localEndpoints\": {count},\n\t\"serviceProxyHealthy\": {is_current}\n}}"
    );
    let status = if count > 0 && is_current { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut response = response(status, body);
    response.headers_mut().insert("X-Load-Balancing-Endpoint-Weight", count.into());
    response
}

pub fn response(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert("Content-Type", http::HeaderValue::from_static("application/json"));
    headers.insert("X-Content-Type-Options", http::HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURRENT: SyncStatus = SyncStatus { pending_since: None, updated: Timestamp::UNIX_EPOCH };

    fn web(local_endpoints: usize) -> Health {
        Health { service: "shop/web".into(), local_endpoints }
    }

    #[test]
    fn a_node_whose_rules_lag_asks_to_be_left_out() {
        let lagging = SyncStatus { pending_since: Some(Timestamp::UNIX_EPOCH), ..CURRENT };
        let status = |secs| answer(&web(1), lagging, Timestamp::from_secs(secs)).status();
        assert_eq!([59, 60].map(status), [StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE]);
    }

    #[tokio::test]
    async fn a_port_that_is_taken_is_an_event_of_its_service() {
        let taken = listen(0).await.unwrap();
        let port = taken.local_addr().unwrap().port();
        let (sender, mut events) = tokio::sync::mpsc::unbounded_channel();
        let report: Report = Arc::new(move |error: &io::Error| {
            let snap = Snapshot::of(Vec::<skiff_object::ObjectRef>::new(), Timestamp::UNIX_EPOCH);
            sender.send(failure(&snap, "shop/web", port, error)).unwrap();
        });

        let event = tokio::select! {
            _ = listen_when_free(port, Some(&report)) => panic!("the port is taken"),
            event = events.recv() => event.unwrap(),
        };
        assert_eq!(event.reason, "FailedToStartServiceHealthcheck");
        assert_eq!([event.regarding.namespace, event.regarding.name], ["shop", "web"]);
    }

    #[test]
    fn endpoints_of_the_second_family_count() {
        let model = |ports: &[(u16, usize)]| Model {
            health: ports.iter().map(|(port, count)| (*port, web(*count))).collect(),
            ..Model::default()
        };
        let models = [model(&[(1, 2), (2, 0)]), model(&[(1, 2), (2, 1), (3, 1)])];
        let counts: Vec<usize> = of_all_families(models.iter()).values().map(|it| it.local_endpoints).collect();
        assert_eq!(counts, [2, 1, 1]);
    }

    #[test]
    fn a_node_without_endpoints_asks_to_be_left_out() {
        let of = |local_endpoints| answer(&web(local_endpoints), CURRENT, Timestamp::UNIX_EPOCH);
        assert_eq!(of(0).status(), StatusCode::SERVICE_UNAVAILABLE);
        let two = of(2);
        assert_eq!(two.status(), StatusCode::OK);
        assert_eq!(two.headers()["X-Load-Balancing-Endpoint-Weight"], "2");
    }
}
