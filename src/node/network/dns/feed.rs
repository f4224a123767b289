//! The node's side of the DNS server's process: sends it the objects that names come from.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::METRICS_PORT;
use super::config::CONFIG_MAP;
use super::server::KIND;
use super::zone::Zone;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::mirror::{entry, reduced_entry};
use skiff_client::{Cache, Change, Snapshot};
use skiff_object::kind::{self, ENDPOINT_SLICE, NAMESPACE, NODE, SERVICE};
use skiff_object::tree::json;
use skiff_object::view::Node;
use skiff_object::{Key, ObjectRef, Revision, Tree};
use skiff_sandbox::{Children, Desired, Endpoint, Entry, Owner, Protocol};

const REASON: &str = "DnsCannotListen";
/// How long the first answers wait for namespaces and the configuration. Names of Services resolve without them.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// Dependencies of the DNS server on a node.
pub struct Setup {
    pub zone: Zone,
    /// Local addresses to serve on.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    pub problems: Problems,
    /// Watches Services, EndpointSlices and Nodes.
    pub cache: Arc<Cache>,
    pub namespaces: Arc<Cache>,
    /// Contains the server's ConfigMap.
    pub config_maps: Arc<Cache>,
}

struct DnsOwner(Problems);

impl Setup {
    /// Opens the sockets. The process starts with the first query.
    pub fn start(self, scope: &Scope, children: &Arc<Children>) {
        let (desired, receiver) = watch::channel(None);
        let settings = serde_json::to_value(&self.zone).expect("plain values");
        children.keep(scope, &KIND, settings, receiver, Arc::new(DnsOwner(self.problems.clone())));
        scope.supervise_with("dns objects", (self, desired), |(setup, desired)| Box::pin(setup.follow(desired)));
    }

    async fn follow(&self, desired: &watch::Sender<Option<Desired>>) {
        // A name that is missing for a moment would be NXDOMAIN, which clients remember.
        self.cache.synced().await;
        let has_namespaces = |snap: &Snapshot| snap.has_reached(&NAMESPACE.resource(), Revision(1)).then_some(());
        let rest = async { tokio::join!(self.namespaces.until(has_namespaces), self.config_maps.synced()) };
        let _ = tokio::time::timeout(SYNC_TIMEOUT, rest).await;

        let mut objects = self.cache.subscribe(&[&SERVICE, &ENDPOINT_SLICE, &NODE]);
        let mut namespaces = self.namespaces.subscribe(&[&NAMESPACE]);
        let mut config_maps = self.config_maps.subscribe(&[&kind::CONFIG_MAP]);
        let mut entries = BTreeMap::new();
        for existing in [objects.take(), namespaces.take(), config_maps.take()] {
            apply(&mut entries, &existing);
        }
        let at = |ip: &IpAddr| {
            let ports = [(Protocol::Udp, self.port), (Protocol::Tcp, self.port), (Protocol::Tcp, METRICS_PORT)];
            ports.map(|(protocol, port)| Endpoint { protocol, address: (*ip, port).into() })
        };
        desired.send_replace(Some(Desired { endpoints: self.addresses.iter().flat_map(at).collect(), entries }));

        loop {
            let changes = tokio::select! {
                changes = objects.next() => changes,
                changes = namespaces.next() => changes,
                changes = config_maps.next() => changes,
            };
            desired.send_if_modified(|desired| desired.as_mut().is_some_and(|it| apply(&mut it.entries, &changes)));
        }
    }
}

impl Owner for DnsOwner {
    fn cannot_listen(&self, endpoint: Endpoint, error: &io::Error) {
        let address = endpoint.address;
        let port = endpoint.address.port();
        // Names are resolved all the same, as beside a CoreDNS of the host.
        if port == METRICS_PORT {
            return tracing::debug!(%address, %error, "cannot listen for scrapes of the DNS server's metrics");
        }
        let remedy =
            format!("find the program with `ss -lntup sport = {port}`, and make it listen on its own addresses only");
        self.0.set(REASON, Some(format!("the cluster's DNS cannot listen on {address}: {error}; {remedy}")));
    }

    fn listens_everywhere(&self) {
        self.0.set(REASON, None);
    }
}

/// Returns whether an entry has changed.
fn apply(entries: &mut BTreeMap<String, Entry>, changes: &[(Key, Change)]) -> bool {
    let mut has_changed = false;
    for (key, change) in changes {
        let entry = change.after.as_ref().and_then(needed);
        has_changed |= entries.get(key.as_str()) != entry.as_ref();
        match entry {
            Some(entry) => entries.insert(key.as_str().to_owned(), entry),
            None => entries.remove(key.as_str()),
        };
    }
    has_changed
}

/// What the server needs of an object.
fn needed(object: &ObjectRef) -> Option<Entry> {
    let key = object.key();
    match key.resource() {
        resource if SERVICE.is(resource) || ENDPOINT_SLICE.is(resource) => Some(entry(object)),
        resource if NAMESPACE.is(resource) => Some(reduced_entry(&json!({}))),
        resource if NODE.is(resource) => {
            let node = object.view::<Node>();
            let known = node.status.addresses.iter();
            let addresses: Vec<Tree> = known.map(|it| json!({"type": it.kind, "address": it.address})).collect();
            Some(reduced_entry(&json!({"status": {"addresses": addresses}})))
        }
        _ => ((key.namespace(), key.name()) == CONFIG_MAP).then(|| entry(object)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::Object;

    fn object(key: &str, revision: u64, tree: Tree) -> ObjectRef {
        Object::new(Key::parse(key).unwrap(), Revision(revision), tree.to_string().into())
    }

    fn change(before: Option<&ObjectRef>, after: Option<&ObjectRef>) -> [(Key, Change); 1] {
        [(before.or(after).unwrap().key().clone(), Change { before: before.cloned(), after: after.cloned() })]
    }

    #[test]
    fn other_config_maps_and_heartbeats_of_nodes_are_not_sent() {
        let node =
            |revision| object("nodes//n1", revision, json!({"metadata": {"resourceVersion": format!("{revision}")}}));
        let mut entries = BTreeMap::new();

        assert!(apply(&mut entries, &change(None, Some(&node(1)))));
        assert!(!apply(&mut entries, &change(Some(&node(1)), Some(&node(2)))));
        assert!(!apply(&mut entries, &change(None, Some(&object("configmaps/a/private", 3, json!({}))))));
    }
}
