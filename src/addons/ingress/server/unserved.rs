//! Tells of a route whose backend has served none of its requests. No object shows that, as with a path that lacks a rewrite.
//!
//! One served request ends the watch of a backend until its route changes, so a working route pays one atomic load.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use http::StatusCode;
use parking_lot::Mutex;

use super::forward::ForwardError;
use super::report::Reporter;
use crate::rule::{Rule, Upstream};
use skiff_object::{Key, ObjectRef};

/// The reason of the Event about a backend that has served none of a route's requests.
const NOTHING_SERVED: &str = "NothingServed";
/// The reason of the Event that withdraws it.
const SERVED: &str = "Served";
/// Beyond this, all are forgotten. Deleted routes leave in no other way.
const ROUTES_MAX: usize = 4096;

/// What became of a request that was forwarded.
pub enum Answer {
    Served,
    /// The text completes the message of the Event.
    Failed(String),
    /// It happens to working routes too, or the state of the cluster tells it better.
    Inconclusive,
}

#[derive(Default)]
pub struct Unserved {
    routes: Mutex<HashMap<Key, Route>>,
}

/// Its lists have the names of Services.
#[derive(Default)]
struct Route {
    /// A hash of what decides about its requests.
    settings: Option<u64>,
    served: Vec<String>,
    failing: Vec<String>,
    /// Outlives the settings, like the Event.
    is_reported: bool,
}

impl Answer {
    /// At the root of a host, a 404 is what every scanner gets. So it counts only `below_root`.
    pub fn of(result: Result<StatusCode, &ForwardError>, below_root: bool) -> Self {
        match result {
            Ok(StatusCode::NOT_FOUND) if !below_root => Self::Inconclusive,
            Ok(status) if status.is_server_error() || matches!(status.as_u16(), 400 | 404 | 421) => {
                Self::Failed(format!("it answers {status}"))
            }
            Ok(_) => Self::Served,
            Err(ForwardError::Response(_) | ForwardError::Unexpected(_)) => {
                Self::Failed("its answer is not in the expected protocol".into())
            }
            Err(ForwardError::Timeout) => Self::Failed("it does not answer in time".into()),
            // A refused connection is usual while a pod starts.
            Err(ForwardError::Connect(_, error)) if error.kind() == ErrorKind::TimedOut => {
                Self::Failed("connections time out, so a NetworkPolicy or a firewall may keep this node out".into())
            }
            Err(ForwardError::Connect(_, error))
                if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) =>
            {
                Self::Failed(format!("the TLS handshake fails: {error}"))
            }
            Err(ForwardError::Loop) => Self::Failed("it leads back to the ingress".into()),
            Err(_) => Self::Inconclusive,
        }
    }
}

impl Unserved {
    pub fn record(&self, reporter: &Reporter, rule: &Rule, upstream: &Upstream, answer: impl FnOnce() -> Answer) {
        if rule.has_served.load(Ordering::Relaxed) {
            return;
        }
        let (source, service) = (&rule.source, &upstream.service);
        // Judging a redirect matches routes, for which other requests must not wait.
        let answer = answer();

        let mut routes = self.routes.lock();
        if routes.len() >= ROUTES_MAX && !routes.contains_key(source.object.key()) {
            routes.clear();
        }
        let route = routes.entry(source.object.key().clone()).or_default();
        let settings = Some(settings_of(&source.object));
        if route.settings != settings {
            *route = Route { settings, is_reported: route.is_reported, ..Route::default() };
        }

        // Each change of an endpoint makes new rules.
        if route.served.contains(service) {
            return rule.has_served.store(true, Ordering::Relaxed);
        }
        match answer {
            Answer::Served => {
                route.served.push(service.clone());
                route.failing.retain(|other| other != service);
                if route.failing.is_empty() && std::mem::take(&mut route.is_reported) {
                    reporter.tell(source, SERVED, format!("Service {service} serves requests"));
                }
            }
            Answer::Failed(why) => {
                let message = format!("Service {service} has served none of this route's requests: {why}");
                route.is_reported |= reporter.warn(source, NOTHING_SERVED, message);
                if !route.failing.contains(service) {
                    route.failing.push(service.clone());
                }
            }
            Answer::Inconclusive => (),
        }
    }
}

/// Its status and the annotations of other programs do not count.
fn settings_of(route: &ObjectRef) -> u64 {
    let mut hasher = DefaultHasher::new();
    let meta = route.meta();
    (meta.uid(), meta.generation).hash(&mut hasher);
    meta.annotations
        .iter()
        .filter(|(key, _)| key.contains("ingress.kubernetes.io/"))
        .for_each(|it| it.hash(&mut hasher));
    hasher.finish()
}
