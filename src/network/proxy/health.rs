//! `healthCheckNodePort`: tells external load balancers whether this node has endpoints of a Service with
//! `externalTrafficPolicy: Local`.
//!
//! One small HTTP server for each such port. Every path gets the same answer: 200 if there are ready
//! endpoints here, 503 if not.

use std::collections::BTreeMap;
use std::convert::Infallible;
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

use super::model::{Health, Model};
use skiff_base::service::{OwnedScope, Scope};
use skiff_transport::listener::{Budget, Limits, WhenFull};

/// For each port.
const LIMITS: Limits = Limits::anonymous(64, 16, WhenFull::CloseOldest);
const HEAD_BYTES_MAX: usize = 16 << 10;
const IDLE_LIMIT: Duration = Duration::from_secs(5);
/// The retry interval for a port that is in use.
const RETRY: Duration = Duration::from_secs(10);

/// The running health check servers.
pub struct Servers {
    scope: Scope,
    running: BTreeMap<u16, (OwnedScope, watch::Sender<Health>)>,
}

impl Servers {
    pub fn new(scope: &Scope) -> Self {
        Self { scope: scope.child("service health"), running: BTreeMap::new() }
    }

    /// Starts, stops and updates servers to match `model`.
    pub fn follow(&mut self, model: &Model) {
        self.running.retain(|port, _| model.health.contains_key(port));
        for (port, health) in &model.health {
            match self.running.get(port) {
                Some((_, sender)) => {
                    sender.send_if_modified(|known| std::mem::replace(known, health.clone()) != *health);
                }
                None => {
                    let (sender, seen) = watch::channel(health.clone());
                    let scope = self.scope.owned_child("health port");
                    let answer = move |_: &str| answer(&seen.borrow());
                    start(&scope, *port, Arc::new(answer));
                    self.running.insert(*port, (scope, sender));
                }
            }
        }
    }
}

/// A handler that maps a path to a response.
pub type Answer = Arc<dyn Fn(&str) -> Response<Full<Bytes>> + Send + Sync>;

/// Answers on `port` of every address until the scope stops.
pub fn start(scope: &Scope, port: u16, answer: Answer) {
    let state = (scope.clone(), port, answer, Budget::new("health", LIMITS));
    scope.supervise_with("health port", state, |(scope, port, answer, clients)| {
        Box::pin(accept(scope, *port, answer, clients))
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

async fn accept(scope: &Scope, port: u16, answer: &Answer, clients: &Arc<Budget>) {
    let listener = listen_when_free(port).await;
    loop {
        let (stream, _, place) = clients.accept(&listener).await;
        let answer = answer.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let answer = answer(request.uri().path());
            async move { Ok::<_, Infallible>(answer) }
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

async fn listen_when_free(port: u16) -> TcpListener {
    let mut was_told = false;
    loop {
        match listen(port).await {
            Ok(listener) => return listener,
            Err(error) if !std::mem::replace(&mut was_told, true) => {
                tracing::warn!(port, %error, "cannot listen on a health check port; trying again");
            }
            Err(_) => (),
        }
        sleep(RETRY).await;
    }
}

fn answer(health: &Health) -> Response<Full<Bytes>> {
    let (namespace, name) = health.service.split_once('/').unwrap_or_default();
    let count = health.local_endpoints;
    let body = format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": {namespace:?},\n\t\t\"name\": {name:?}\n\t}},\n\t\"localEndpoints\": {count},\n\t\"serviceProxyHealthy\": true\n}}"
    );
    let mut response = response(if count == 0 { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK }, body);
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

    #[test]
    fn a_node_without_endpoints_asks_to_be_left_out() {
        let of = |local_endpoints| answer(&Health { service: "shop/web".into(), local_endpoints });
        assert_eq!(of(0).status(), StatusCode::SERVICE_UNAVAILABLE);
        let two = of(2);
        assert_eq!(two.status(), StatusCode::OK);
        assert_eq!(two.headers()["X-Load-Balancing-Endpoint-Weight"], "2");
    }
}
