//! What the proxy reports: events, metrics and the access log.

use std::collections::HashMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::super::rule::{Rule, Source, Upstream};
use super::super::translate::route_kinds;
use super::connection::Connection;
use super::forward::ForwardError;
use skiff_base::error::ErrorChain;
use skiff_base::metrics::{Counter, Family, Histogram};
use skiff_client::{ObjectEvent, Snapshot};
use skiff_object::view::Reference;
use skiff_transport::listener::InFlight;

/// Time between events with the same object and reason, so that traffic cannot cause many writes.
pub(crate) const EVENT_INTERVAL: Duration = Duration::from_secs(600);
/// Events of a node in one such interval.
const EVENTS_MAX: usize = 256;
const DURATION_BOUNDS_SECS: &[f64] = &[0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0];

static DURATIONS: LazyLock<Family<Histogram>> = LazyLock::new(|| {
    let (name, help) = ("skiff_ingress_request_duration_seconds", "Time until the end of the response, by route.");
    Family::with_bounds(name, help, &["kind", "namespace", "name", "code"], DURATION_BOUNDS_SECS)
});
static ERRORS: LazyLock<Family<Counter>> =
    LazyLock::new(|| Family::new("skiff_ingress_errors_total", "Failures, by the reason of their event.", &["reason"]));

pub fn write_metrics(page: &mut String) {
    DURATIONS.render(page);
    ERRORS.render(page);
}

/// Removes the series of routes that are not among `objects`.
pub(crate) fn forget_deleted_routes(objects: &Snapshot) {
    let kinds = route_kinds();
    DURATIONS.retain(&|labels| {
        // Requests that matched no route have no kind.
        let mut kinds = kinds.iter().filter(|known| known.kind == labels.get("kind")).peekable();
        kinds.peek().is_none()
            || kinds.any(|kind| objects.object(&kind.key(labels.get("namespace"), labels.get("name"))).is_some())
    });
}

/// Adds the errors that the parent has counted to the page of its child, which ends with the same family.
pub fn add_error_metrics(page: &mut String) {
    let mut own = String::new();
    ERRORS.render(&mut own);
    let lines = own.split_inclusive('\n').filter(|line| !line.starts_with('#') || !page.contains(line));
    *page += &lines.collect::<String>();
}

pub fn node_reference(node: &str) -> Reference {
    let name = node.to_owned();
    let uid = node.to_owned();
    Reference { api_version: "v1".into(), kind: "Node".into(), name, uid, ..Reference::default() }
}

pub type EventSink = Box<dyn Fn(ObjectEvent) + Send + Sync>;

/// Records warnings at a limited rate.
pub struct Reporter {
    node: String,
    sink: EventSink,
    /// When the last event was recorded, by UID and reason.
    recent: Mutex<HashMap<(String, String), Instant>>,
}

impl Reporter {
    pub fn new(node: &str, sink: EventSink) -> Self {
        Self { node: node.into(), sink, recent: Mutex::default() }
    }

    /// Returns whether the limit has let the warning pass.
    pub fn warn(&self, source: &Source, reason: &str, message: String) -> bool {
        self.record(source.warning(reason, format!("node {}: {message}", self.node)))
    }

    /// Withdraws a warning that has passed. So it needs no limit of its own.
    pub fn tell(&self, source: &Source, reason: &str, message: String) {
        let regarding = Reference::to(source.kind, &source.object);
        (self.sink)(ObjectEvent::normal(regarding, reason, format!("node {}: {message}", self.node)));
    }

    pub fn warn_node(&self, reason: &str, message: String) {
        self.record(ObjectEvent::warning(node_reference(&self.node), reason, message));
    }

    pub fn too_many(&self, peer: IpAddr) {
        let advice = "if it is a proxy, add it to ingress.skiff.io/trusted-proxies";
        self.warn_node(
            "TooManyConnections",
            format!("ingress refused {peer}, which holds more than its share; {advice}"),
        );
    }

    pub fn invalid_request(&self, peer: IpAddr, why: &dyn Display) {
        self.warn_node("InvalidRequest", format!("ingress rejected a request from {peer}: {why}"));
    }

    pub fn backend_failed(&self, source: &Source, upstream: &Upstream, error: &ForwardError) {
        self.warn(source, error.classify().1, format!("Service {}: {}", upstream.service, ErrorChain(error)));
    }

    fn record(&self, event: ObjectEvent) -> bool {
        ERRORS.with(&[&event.reason]).add(1);
        let (key, now) = ((event.regarding.uid.clone(), event.reason.clone()), Instant::now());
        let mut recent = self.recent.lock();
        recent.retain(|_, at| now - *at < EVENT_INTERVAL);
        let passes = recent.len() < EVENTS_MAX && !recent.contains_key(&key);
        if passes {
            recent.insert(key, now);
            let Reference { kind, namespace, name, .. } = &event.regarding;
            tracing::warn!(kind, namespace, name, "{}", event.message);
            (self.sink)(event);
        }
        passes
    }
}

/// One request. Dropping it updates the metrics and writes the access log.
pub struct RequestRecord {
    pub connection: Arc<Connection>,
    pub rule: Option<Arc<Rule>>,
    /// `None` if the client left before the response.
    pub status: Option<StatusCode>,
    pub bytes: u64,
    /// Client and request line, if the access log is on.
    pub log: Option<(IpAddr, String)>,
    started: Instant,
    /// `None` if the budget has no room for the request.
    pub in_flight: Option<InFlight>,
}

impl RequestRecord {
    /// `held_bytes` count towards the budget until the response is complete.
    pub fn start(connection: Arc<Connection>, held_bytes: usize) -> Self {
        let in_flight = connection.place.begin_request(held_bytes);
        Self { connection, rule: None, status: None, bytes: 0, log: None, started: Instant::now(), in_flight }
    }

    pub fn failed(&self, upstream: &Upstream, error: &ForwardError) {
        if let Some(rule) = &self.rule {
            self.connection.server.reporter.backend_failed(&rule.source, upstream, error);
        }
    }
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        let (took, status) = (self.started.elapsed(), self.status.as_ref().map_or("499", StatusCode::as_str));
        let source = self.rule.as_ref().map(|rule| &rule.source);
        let [kind, namespace, name] =
            source.map_or([""; 3], |it| [&it.kind.kind, it.namespace(), it.object.key().name()]);
        let series = || DURATIONS.with(&[kind, namespace, name, status]);
        match &self.rule {
            Some(rule) if self.status == Some(StatusCode::OK) => rule.successes.get_or_init(series).observe(took),
            _ => series().observe(took),
        }
        if let Some((client, request)) = &self.log {
            let bytes = self.bytes;
            tracing::info!(target: "skiff::ingress::access", %client, request, %status, bytes, ?took, kind, namespace, name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::kind::INGRESS;
    use skiff_object::{Object, Revision, Timestamp};

    #[test]
    fn the_series_of_a_route_end_with_it() {
        let series = [
            ["Ingress", "a", "web", "901"],
            ["", "", "", "902"],
            ["Ingress", "a", "deleted", "903"],
            ["Ingress", "b", "web", "904"],
            ["HTTPRoute", "a", "web", "905"],
        ];
        for labels in series {
            DURATIONS.with(&labels).observe(Duration::ZERO);
        }
        let route = Object::new(INGRESS.key("a", "web"), Revision(1), bytes::Bytes::from_static(b"{}"));
        forget_deleted_routes(&Snapshot::of([route], Timestamp::UNIX_EPOCH));

        let mut page = String::new();
        write_metrics(&mut page);
        assert_eq!(
            series.map(|[.., code]| page.contains(&format!("code={code:?}"))),
            [true, true, false, false, false]
        );
    }
}
