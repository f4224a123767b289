//! The proxy's own process. It translates the objects that its parent sends, and serves the table.

use std::io;
use std::os::fd::OwnedFd;
use std::process::ExitCode;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::feed::{FACTS, Facts};
use super::server::{Listeners, Server, forget_deleted_routes, write_metrics};
use super::table::Table;
use super::translate::{Inputs, Memo, Network, translate};
use super::trust;
use skiff_base::host_files::{HOSTS, RESOLV_CONF};
use skiff_base::service::Scope;
use skiff_client::mirror::Mirror;
use skiff_client::{EventType, ObjectEvent};
use skiff_object::Key;
use skiff_object::view::Reference;
use skiff_sandbox::{Context, Endpoint, Kind, Service, Update};

/// The ID is in the range that systemd and Debian leave unused, and that containers with 65,536 IDs have.
///
/// The main thread only accepts connections and talks to the parent. The server starts its own threads for all cores.
pub static KIND: Kind =
    Kind { program: "skiff-ingress", id: 65_520, uses_all_cores: false, files: &[HOSTS, RESOLV_CONF] };

/// What does not change while a process runs.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub node: String,
    pub cluster_domain: String,
    pub pod_networks: Vec<IpNet>,
}

/// An Event for the parent to record.
#[derive(Serialize, Deserialize)]
pub(crate) struct Warning {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub reason: String,
    pub message: String,
    /// It withdraws an earlier warning.
    #[serde(default)]
    pub is_normal: bool,
}

/// Turns updates into tables.
#[derive(Default)]
pub(crate) struct Tables {
    objects: Mirror,
    facts: Facts,
    memo: Memo,
}

struct Proxy {
    settings: Arc<Settings>,
    tables: Tables,
    listeners: Listeners,
}

pub fn main() -> ExitCode {
    skiff_sandbox::run(&KIND, trust::read_system_roots, start)
}

fn start(Context { scope, settings, memory }: Context) -> io::Result<Box<dyn Service>> {
    let settings: Settings = serde_json::from_value(settings)?;
    let server = Server::new(&scope, &settings.node, memory, Box::new(report));
    Ok(Box::new(Proxy { settings: Arc::new(settings), tables: Tables::default(), listeners: Listeners::new(server)? }))
}

fn report(ObjectEvent { regarding, kind, reason, message, .. }: ObjectEvent) {
    let is_normal = matches!(kind, EventType::Normal);
    let Reference { kind, namespace, name, .. } = regarding;
    let warning = Warning { kind, namespace, name, reason, message, is_normal };
    skiff_sandbox::report(serde_json::to_vec(&warning).expect("plain values"));
}

impl Tables {
    pub fn next(&mut self, update: &Update, settings: &Settings) -> Table {
        // After a restore, a revision that the memo knows may have other content.
        if update.is_complete {
            *self = Self::default();
        }
        self.objects.apply(update);
        if let Some((_, Some(entry))) = update.changes.iter().find(|(key, _)| key == FACTS) {
            // The default closes what depends on policies.
            self.facts = serde_json::from_slice(&entry.bytes).unwrap_or_default();
        }

        let snap = self.objects.snapshot();
        let policies = self.facts.knows_policies.then_some(&snap);
        let inputs = Inputs {
            routes: &snap,
            services: &snap,
            secrets: &|key: &Key| snap.object(key).cloned(),
            cluster_domain: &settings.cluster_domain,
            network: Network { policies, pod_networks: &settings.pod_networks, node: Some(&settings.node) },
            addresses: None,
            enter: &|object| (!self.facts.skipped.contains(object.key().as_str())).then(Default::default),
        };
        translate(inputs, &mut self.memo).table
    }
}

impl Service for Proxy {
    fn apply(&mut self, update: Update) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // Compiling expressions and parsing certificates must not hold up requests.
            let mut tables = std::mem::take(&mut self.tables);
            let settings = self.settings.clone();
            let table;
            (table, self.tables) = Scope::blocking(move || (tables.next(&update, &settings), tables)).await;
            self.listeners.serve(table);
            forget_deleted_routes(&self.tables.objects.snapshot());
        })
    }

    fn ping(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.listeners.ping())
    }

    fn listen(&mut self, endpoint: Endpoint, socket: OwnedFd) -> io::Result<()> {
        self.listeners.listen(endpoint.address.port(), socket)
    }

    fn close(&mut self, endpoint: Endpoint) {
        self.listeners.close(endpoint.address.port());
    }

    fn drain(&mut self) {
        self.listeners.drain();
    }

    fn has_clients(&self) -> bool {
        self.listeners.has_clients()
    }

    fn write_metrics(&self, page: &mut String) {
        // A request may have ended after its route.
        forget_deleted_routes(&self.tables.objects.snapshot());
        write_metrics(page);
    }
}
