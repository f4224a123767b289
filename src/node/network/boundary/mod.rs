//! Lets machines outside of the cluster reach only what it publishes, and keeps skiff from making a router of the node.
//!
//! The rules are in [`rules`], and stay when skiff stops. With another CNI plugin, that plugin decides who reaches pods.

mod rules;
pub mod strangers;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::rules::{Boundary, Facts};
use crate::netlink::survey::Survey;
use crate::nft::{ApplyError, Family, Reporter, Table, monitor};
use crate::{KernelNames, kernel, netlink, overlay};
use skiff_base::error::ErrorChain;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::cache::Cache;
use skiff_client::{Change, ObjectView, Subscription};
use skiff_object::ObjectRef;
use skiff_object::kind::{NODE, SERVICE};
use skiff_object::view::{Node, Service};
use skiff_settings::Backend;

/// Many nodes may join at once.
const DEBOUNCE: Duration = Duration::from_millis(20);
/// How often the kernel's parameters are read, and a failure is tried again.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the tables are listed, besides the notifications of the kernel.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub struct Config {
    pub names: KernelNames,
    pub backend: Backend,
    /// Anybody on the Internet could send VXLAN in the name of a node with a public address.
    pub needs_private_addresses: bool,
    pub cluster_cidrs: Vec<IpNet>,
    pub service_cidrs: Vec<IpNet>,
    pub dns_ips: Vec<IpAddr>,
    /// `--admitted-networks`
    pub admitted: Vec<IpNet>,
}

struct Keeper {
    config: Arc<Config>,
    cache: Arc<Cache>,
    tables: [(Family, Table<Boundary>); 2],
    removals: watch::Receiver<()>,
    /// The addresses and routes of the machine.
    network_changes: watch::Receiver<u64>,
    reporter: Reporter,
    may_forward: watch::Sender<bool>,
}

/// Keeps the rules in the kernel until the scope stops. The result turns true once forwarding can open nothing.
pub fn start(
    scope: &Scope,
    cache: Arc<Cache>,
    config: Config,
    kernel: monitor::Changes,
    problems: Problems,
) -> watch::Receiver<bool> {
    // Waiting would not close what is open already.
    let (may_forward, permission) = watch::channel(kernel::disabled_forwarding(false).is_none());
    let keeper = Keeper {
        tables: Family::ALL.map(|family| (family, rules::table(&config.names.boundary_table, family))),
        config: Arc::new(config),
        cache,
        removals: kernel.own,
        network_changes: netlink::monitor::start(scope),
        reporter: Reporter::of_boundary(problems),
        may_forward,
    };
    scope.supervise_with("boundary of the pod network", keeper, |keeper| Box::pin(keeper.run()));
    permission
}

/// Removes the rules of an earlier process, on a node that has changed to another CNI plugin.
pub async fn withdraw(table: &str) {
    for family in Family::ALL {
        if let Err(error) = rules::table(table, family).remove_if_listed().await {
            tracing::warn!(error = %ErrorChain(&error), table, "cannot remove the rules of the former pod network");
        }
    }
}

impl Keeper {
    async fn run(&mut self) {
        let mut changes = self.cache.subscribe(&[&NODE, &SERVICE]);
        // Until then, the rules in the kernel are better than rules without nodes.
        self.cache.synced().await;
        let mut facts = self.facts(None).await;
        let mut next_check = Instant::now() + CHECK_INTERVAL;
        loop {
            let failure = self.apply(&facts).await.err();
            match &failure {
                Some(error) => tracing::error!(error = %ErrorChain(error), "cannot close the pod network; retrying"),
                None => _ = self.may_forward.send_replace(true),
            }
            self.reporter.report(failure.as_ref(), Instant::now().into_std());

            tokio::select! {
                Ok(()) = self.removals.changed() => next_check = Instant::now(),
                changed = timeout(POLL_INTERVAL, address_change(&mut changes, &self.config)) => if changed.is_ok() {
                    sleep(DEBOUNCE).await;
                    changes.take();
                    facts = self.facts(facts.uplinks).await;
                },
                Ok(()) = self.network_changes.changed() => facts = self.facts(facts.uplinks).await,
            }
            if facts.uplinks.is_none() {
                facts = self.facts(None).await;
            }
            if Instant::now() >= next_check {
                for (_, table) in &mut self.tables {
                    table.check().await;
                }
                next_check = Instant::now() + CHECK_INTERVAL;
            }
        }
    }

    /// `known_uplinks` stay if the kernel does not answer.
    async fn facts(&self, known_uplinks: Option<BTreeSet<String>>) -> Facts {
        let survey = Survey::take().await;
        if let Err(error) = &survey {
            tracing::warn!(error = %ErrorChain(error), "cannot list the links and routes of the machine");
        }

        let snap = self.cache.snapshot();
        let nodes = snap.list::<Node>("");
        let has_link =
            self.config.names.tunnels.vxlan.iter().any(|name| nix::net::if_::if_nametoindex(&**name).is_ok());
        let services = snap.list::<Service>("");
        let addresses: Vec<IpAddr> = nodes.iter().flat_map(overlay::addresses).collect();
        let is_trusted = |ip: &IpAddr| !self.config.needs_private_addresses || !overlay::exposure::is_public(*ip);
        Facts {
            nodes: addresses.iter().copied().filter(is_trusted).collect(),
            families: Family::ALL.into_iter().filter(|it| addresses.iter().any(|ip| Family::of(*ip) == *it)).collect(),
            added_cluster_ips: services.iter().flat_map(|service| added_cluster_ips(service, &self.config)).collect(),
            has_tunnel: self.config.backend == Backend::Vxlan && (nodes.len() > 1 || has_link),
            uplinks: survey.map_or(known_uplinks, |survey| Some(uplinks(&survey, &addresses))),
            is_router: false,
        }
    }

    /// Runs nft only for a change.
    async fn apply(&mut self, facts: &Facts) -> Result<(), ApplyError> {
        for (family, table) in &mut self.tables {
            let has_pods = self.config.cluster_cidrs.iter().any(|cidr| Family::of_network(cidr) == *family);
            let has_tunnel = facts.has_tunnel && facts.families.contains(family);
            // skiff always turns on the forwarding of IPv4.
            let is_forwarded = has_pods || *family == Family::V4;
            if is_forwarded || (has_tunnel && kernel::has_ipv6()) {
                let facts = Facts { is_router: !is_forwarded || kernel::forwards_for_others(*family), ..facts.clone() };
                table.apply(Boundary { config: self.config.clone(), family: *family, facts }).await?;
            }
        }
        Ok(())
    }
}

/// The names of the links that have a default route or the address of a node.
fn uplinks(survey: &Survey, node_ips: &[IpAddr]) -> BTreeSet<String> {
    let of_node = survey.addresses.iter().filter(|own| node_ips.contains(&own.network.addr())).map(|own| own.link);
    let links = survey.default_routes.iter().map(|route| route.link).chain(survey.default_links.clone()).chain(of_node);
    links.filter_map(|link| nix::net::if_::if_indextoname(link).ok()?.into_string().ok()).collect()
}

fn added_cluster_ips(service: &Service, config: &Config) -> Vec<IpAddr> {
    let ips = service.spec.cluster_ips.iter().filter_map(|ip| ip.parse::<IpAddr>().ok());
    ips.filter(|ip| !config.service_cidrs.iter().any(|cidr| cidr.contains(ip))).collect()
}

/// Waits for a change of the [`Facts`]; most changes of Nodes are heartbeats. Cancel-safe.
async fn address_change(changes: &mut Subscription, config: &Config) {
    let addresses = |object: &ObjectRef| match NODE.is(object.key().resource()) {
        true => ObjectView::new(object).map(|node| overlay::addresses(&node)),
        false => Some(added_cluster_ips(&object.view::<Service>(), config)).filter(|ips| !ips.is_empty()),
    };
    // An object that came and went has no state, but the last pass may have seen it.
    let differs = |change: &Change| {
        change.latest().is_none()
            || change.before.as_ref().and_then(addresses) != change.after.as_ref().and_then(addresses)
    };
    while !changes.next().await.iter().any(|(_, change)| differs(change)) {}
}
