//! The node's side of the proxy's process: records its warnings, and those about ports that cannot be opened.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::process::Warning;
use super::rule::Source;
use super::server::{EVENT_INTERVAL, Reporter, add_error_metrics, node_reference};
use super::status::shorten;
use super::translate::route_kinds;
use skiff_base::health::Fault;
use skiff_base::problems::Problems;
use skiff_client::{EventRecorder, EventType, ObjectEvent};
use skiff_object::view::Reference;
use skiff_object::{Object, Revision};
use skiff_sandbox::{Desired, Endpoint, Owner};

/// The reason of the Event, and of the fault in a verdict.
pub const PORT_UNAVAILABLE: &str = "PortUnavailable";
/// The problem of the node. Its condition has the first reason in the alphabet, and this one must hide no other.
pub const UNUSABLE_PORT: &str = "UnusablePort";
pub const CANNOT_LISTEN: &str = "the ingress cannot listen on port";
const ADVICE: &str = "free the port, choose another one, or start the servers with --disable traefik";
/// A port is tried every 30 s, so one that has not failed for this long is open or no longer needed.
const FAILURE_LIFETIME: Duration = Duration::from_secs(70);
const PORTS_NAMED_MAX: usize = 4;
const WARNING_BYTES_MAX: usize = 64 << 10;
const REASON_BYTES_MAX: usize = 128;

/// The process repeats a warning once in each interval while its cause lasts.
const WARNING_LIFETIME: Duration = Duration::from_secs(EVENT_INTERVAL.as_secs() + 60);

pub static ACCEPT_FAILED: Fault = Fault::warning(
    "AcceptFailed",
    "the ingress has failed to accept connections",
    "Raise the limit of open files, or free some memory. The node's Events have the error.",
);
/// One greedy client is no fault of the site, so only a repetition counts.
pub static MEMORY_LIMIT: Fault = Fault::warning(
    "IngressMemoryLimit",
    "the ingress keeps closing connections to stay within its memory",
    "Raise `--child-memory-limit`. The node's Events name the clients.",
)
.after_secs(EVENT_INTERVAL.as_secs() / 2);

/// When each port could last not be opened.
pub type FailedPorts = BTreeMap<u16, Instant>;

pub struct ProxyOwner {
    pub node: String,
    pub reporter: Reporter,
    /// The first object that needs each port.
    pub port_users: ArcSwap<BTreeMap<u16, Source>>,
    pub recorder: EventRecorder,
    pub desired: watch::Receiver<Option<Desired>>,
    pub problems: Problems,
    pub failed_ports: watch::Sender<FailedPorts>,
}

/// How the node's problem begins for this port.
pub fn cannot_listen_on(port: u16) -> String {
    format!("{CANNOT_LISTEN} {port};")
}

impl ProxyOwner {
    /// The process may warn only of its node, and of routes that it was sent.
    fn regarding(&self, warning: &Warning) -> Option<Reference> {
        if warning.kind == "Node" {
            return Some(node_reference(&self.node));
        }
        // Traefik has each kind in two groups.
        route_kinds().into_iter().filter(|kind| kind.kind == warning.kind).find_map(|kind| {
            let key = kind.key(&warning.namespace, &warning.name);
            let entry = self.desired.borrow().as_ref()?.entries.get(key.as_str())?.clone();
            Some(Reference::to(kind, &Object::new(key, Revision(entry.revision), entry.bytes)))
        })
    }
}

impl Owner for ProxyOwner {
    fn cannot_listen(&self, endpoint: Endpoint, error: &io::Error) {
        let port = endpoint.address.port();
        let users = self.port_users.load();
        if let Some(source) = users.get(&port) {
            self.reporter.warn(source, PORT_UNAVAILABLE, format!("cannot listen on port {port}: {error}; {ADVICE}"));
        }

        self.failed_ports.send_modify(|failed| {
            failed.insert(port, Instant::now());
            failed.retain(|port, at| users.contains_key(port) && at.elapsed() < FAILURE_LIFETIME);
        });

        let failed = self.failed_ports.borrow().clone();
        let ports: Vec<String> = failed.keys().copied().take(PORTS_NAMED_MAX).map(cannot_listen_on).collect();
        let message = format!("{} `ss -lntp` shows what has it: {ADVICE}", ports.join(" "));
        self.problems.set(UNUSABLE_PORT, (!ports.is_empty()).then_some(message));
    }

    fn listens_everywhere(&self) {
        self.failed_ports.send_replace(FailedPorts::new());
        self.problems.set(UNUSABLE_PORT, None);
    }

    fn reported(&self, message: &[u8]) {
        let warning = (message.len() <= WARNING_BYTES_MAX).then(|| serde_json::from_slice::<Warning>(message));
        if let Some(Ok(warning)) = warning
            && warning.reason.len() <= REASON_BYTES_MAX
            && let Some(regarding) = self.regarding(&warning)
        {
            let mut faults = [&ACCEPT_FAILED, &MEMORY_LIMIT].into_iter();
            // The text of the process is not trusted, so it stays out of alerts.
            if let Some(fault) = faults.find(|fault| warning.kind == "Node" && fault.reason == warning.reason) {
                fault.raise_for("", "", WARNING_LIFETIME);
            }

            let kind = if warning.is_normal { EventType::Normal } else { EventType::Warning };
            self.recorder.record(ObjectEvent::new(regarding, kind, &warning.reason, shorten(&warning.message)));
        }
    }

    fn add_metrics(&self, page: &mut String) {
        add_error_metrics(page);
    }
}
