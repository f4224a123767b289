//! The links between the copies of replicated volumes: their addresses, and the rules that keep others from them.
//!
//! DRBD authenticates its peer, but the node's users can read the secret while a command runs. The rules stay when skiff stops.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nftables::expr::MetaKey;
use nftables::stmt::Statement;
use nftables::types::{NfChainType, NfFamily, NfHook};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::nft::expr::{address, destination, destination_port, is, is_not, meta, number, set, source, text};
use crate::nft::{ApplyError, Family, Rules, Table, Transaction, monitor};
use crate::{KernelNames, overlay};
use skiff_base::error::ErrorChain;
use skiff_base::fs::{read_if_exists, write_atomic};
use skiff_base::service::Scope;
use skiff_client::Snapshot;
use skiff_object::view::Node;
use skiff_settings::Backend;

const INPUT: &str = "input";
const FILE: &str = "replication-links.json";
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Both ends listen on the same port, and connect to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ends {
    pub own: SocketAddr,
    pub peer: SocketAddr,
}

pub struct Links {
    node: String,
    backend: Backend,
    /// This has the links until the next boot, so that the first rules after a restart of skiff leave out none.
    file: PathBuf,
    state: Mutex<(Filter, Table<Filter>)>,
}

#[derive(Clone)]
struct Filter {
    names: Arc<KernelNames>,
    backend: Backend,
    /// By the name of the volume.
    links: BTreeMap<String, Ends>,
}

impl Links {
    pub fn new(node: String, names: KernelNames, backend: Backend, run_dir: &Path) -> Self {
        let table = Table::new(NfFamily::INet, &names.replication_table, INPUT);
        let file = run_dir.join(FILE);
        // Without the file, each volume brings its rules back at its next step.
        let saved = read_if_exists(&file).ok().flatten().and_then(|text| serde_json::from_str(&text).ok());
        let filter = Filter { names: names.into(), backend, links: saved.unwrap_or_default() };
        Self { node, backend, file, state: Mutex::new((filter, table)) }
    }

    /// Keeps the rules in the kernel until the scope stops.
    pub fn start(self, scope: &Scope, kernel: monitor::Changes) -> Arc<Self> {
        let links = Arc::new(self);
        scope.supervise_with("replication rules", (links.clone(), kernel.own), |(links, removals)| {
            Box::pin(async {
                while !matches!(tokio::time::timeout(CHECK_INTERVAL, removals.changed()).await, Ok(Err(_))) {
                    if let Err(error) = links.restore().await {
                        tracing::warn!(error = %ErrorChain(&error), "cannot restore the rules for replicated volumes");
                    }
                }
            })
        });
        links
    }

    /// Returns `None` unless both Nodes have an address of one family. With WireGuard, those are in the overlay.
    pub fn ends(&self, snap: &Snapshot, peer: &str, port: u16) -> Option<Ends> {
        let own = self.addresses(&*snap.find::<Node>("", &self.node)?);
        let of_peer = self.addresses(&*snap.find::<Node>("", peer)?);

        // Both nodes must choose the same family.
        [Family::V4, Family::V6].into_iter().find_map(|family| {
            let end = |ips: &[IpAddr]| Some(SocketAddr::new(*ips.iter().find(|ip| Family::of(**ip) == family)?, port));
            Some(Ends { own: end(&own)?, peer: end(&of_peer)? })
        })
    }

    /// Lets only these ends use the volume's port. `None` removes the volume's rules.
    pub async fn admit(&self, volume: &str, ends: Option<Ends>) -> Result<(), ApplyError> {
        let (filter, table) = &mut *self.state.lock().await;
        let before = match ends {
            Some(ends) => filter.links.insert(volume.to_owned(), ends),
            None => filter.links.remove(volume),
        };
        if before != ends {
            let text = skiff_object::tree::to_tree(&filter.links).to_string();
            if let Err(error) = write_atomic(&self.file, text.as_bytes(), 0o600) {
                tracing::warn!(error = %ErrorChain(&error), "cannot remember the links of replicated volumes");
            }
        }

        match (filter.links.is_empty(), before) {
            (false, _) => table.apply(filter.clone()).await,
            (true, Some(_)) => table.remove().await,
            (true, None) => Ok(()),
        }
    }

    async fn restore(&self) -> Result<(), ApplyError> {
        let (filter, table) = &mut *self.state.lock().await;
        if filter.links.is_empty() {
            return Ok(());
        }
        table.check().await;
        table.apply(filter.clone()).await
    }

    fn addresses(&self, node: &Node) -> Vec<IpAddr> {
        if self.backend == Backend::Wireguard {
            return overlay::pod_cidrs(node).iter().map(|cidr| cidr.network()).collect();
        }
        let internal = node.status.addresses.iter().filter(|address| address.kind == "InternalIP");
        internal.filter_map(|address| address.address.parse().ok()).collect()
    }
}

impl Filter {
    /// The conditions under which a packet is dropped, each with its chain.
    fn refusals(&self, Ends { own, peer }: Ends) -> Vec<(&'static str, Vec<Statement<'static>>)> {
        let family = Family::of(own.ip());
        let to = |end: SocketAddr, condition: Option<Statement<'static>>| {
            let is_tcp = is(meta(MetaKey::L4proto), text("tcp"));
            let is_to_end =
                [is(destination(family), address(end.ip())), is_tcp, is(destination_port(), number(end.port()))];
            Vec::from_iter(is_to_end.into_iter().chain(condition))
        };
        let mut refusals = vec![
            (INPUT, to(own, Some(is_not(source(family), address(peer.ip()))))),
            // Masqueraded, a pod's packet would come from this node.
            ("forward", to(peer, None)),
            // The kernel's own sockets have no user, and so do not match.
            ("output", to(peer, Some(is_not(meta(MetaKey::Skuid), number(0))))),
        ];

        if self.backend == Backend::Wireguard {
            let tunnel = || text(self.names.tunnels.wireguard.clone());
            let between = [is(source(family), address(own.ip())), is(destination(family), address(peer.ip()))];
            refusals.push((INPUT, to(own, Some(is_not(meta(MetaKey::Iifname), tunnel())))));
            // Without the tunnel's route, the data would take the default route, unencrypted.
            refusals.push(("output", between.into_iter().chain([is_not(meta(MetaKey::Oifname), tunnel())]).collect()));
        } else {
            // A pod could forge the peer's address.
            let inner = set(self.names.tunnels.all().chain([&self.names.bridge]).map(|name| text(name.clone())));
            refusals.push((INPUT, to(own, Some(is(meta(MetaKey::Iifname), inner)))));
        }
        refusals
    }
}

impl Rules for Filter {
    fn replacement(&self) -> Transaction<'_> {
        let mut to = Transaction::new(NfFamily::INet, &self.names.replication_table);
        to.replace_table();
        for (chain, hook) in [(INPUT, NfHook::Input), ("forward", NfHook::Forward), ("output", NfHook::Output)] {
            to.add_base_chain(chain, NfChainType::Filter, hook, 0);
        }
        for (chain, mut rule) in self.links.values().flat_map(|ends| self.refusals(*ends)) {
            rule.push(Statement::Drop(None));
            to.add_rule(chain, rule);
        }
        to
    }

    fn difference<'a>(&'a self, old: &'a Self) -> Transaction<'a> {
        if self.links == old.links {
            Transaction::new(NfFamily::INet, &self.names.replication_table)
        } else {
            self.replacement()
        }
    }
}
