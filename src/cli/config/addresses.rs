//! Detects the node's IP addresses, remembers them and follows their changes. [`choice`] has the rules.

mod choice;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::choice::{Choice, Remembered, Situation};
use crate::NodeConfig;
use crate::values::ServerUrl;
use skiff_base::error::ErrorChain;
use skiff_base::fs::write_atomic;
use skiff_base::service::Scope;
use skiff_network::netlink::monitor;
use skiff_network::netlink::survey::Survey;

/// The node's last addresses, one on each line. Without `--flannel-iface`, the name of its interface follows each.
const REMEMBERED: &str = "iface-addresses";
/// A provisional address that has lasted this long is remembered too. DHCP is no longer expected to be late then.
const SETTLING: Duration = Duration::from_secs(120);
/// These addresses are reserved for documentation, so only default routes lead to them.
const INTERNET: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// What the choice of an address depends on, besides the machine's network.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hints {
    /// The part of the data directory for this role.
    dir: Option<PathBuf>,
    /// This is the value of `--server`, if that is an IP address.
    server: Option<IpAddr>,
    has_joined: bool,
}

impl Hints {
    pub(crate) fn new(own_dir: &Path, server: Option<&ServerUrl>) -> Self {
        Self {
            dir: Some(own_dir.to_owned()),
            server: server.and_then(|url| url.host.parse().ok()),
            has_joined: own_dir.join("joined.json").exists(),
        }
    }

    /// Detects one address of each family, IPv4 first: of the given interface, that of the default route, or the first one.
    pub(crate) fn detect(&self, iface: Option<&str>) -> Option<Vec<IpAddr>> {
        // The node then follows its addresses, and that task reports the error.
        let survey = Survey::take_blocking().ok()?;
        let previous = iface.and(self.dir.as_deref()).and_then(remembered).unwrap_or_default();
        Some(self.find(survey, iface, &previous)).filter(|ips| !ips.is_empty())
    }

    /// The addresses that a node with the `current` ones should have. A family that has none is left out.
    fn find(&self, survey: Survey, iface: Option<&str>, current: &[IpAddr]) -> Vec<IpAddr> {
        match iface {
            Some(iface) => choice::of_interface(&survey, iface, current),
            None => choice::replacements(&choice::choose(&self.situation(survey), &self.memory(), current), current),
        }
    }

    fn situation(&self, survey: Survey) -> Situation {
        let to_internet: Vec<IpAddr> = INTERNET.into_iter().filter_map(source_address).collect();
        // A server on this machine says nothing about the way to the others.
        let to_server = self.server.and_then(source_address).filter(|ip| Some(*ip) != self.server && !ip.is_loopback());
        // Version 0.4 took the source toward the Internet and did not remember it. An upgrade must not move such a node
        // to its second interface.
        let to_server = to_server.filter(|ip| !self.has_joined || to_internet.contains(ip));
        Situation { survey, to_internet, to_server }
    }

    /// Without the file, or after a start with `--flannel-iface`, the node chooses anew.
    fn memory(&self) -> Vec<Remembered> {
        let text = self.dir.as_deref().and_then(read).unwrap_or_default();
        let entries = text.lines().filter_map(|line| {
            let (ip, interface) = line.split_once(' ')?;
            Some(Remembered { ip: ip.parse().ok()?, interface: interface.to_owned() })
        });
        entries.collect()
    }
}

/// The node's addresses of the families that the cluster uses, in the same order. Returns configured addresses, and those
/// of a node without a matching one, unchanged.
pub(crate) fn for_cluster(node: &NodeConfig, cluster_cidrs: &[IpNet]) -> Vec<IpAddr> {
    of_families(&node.ips, node.has_fixed_ips, cluster_cidrs)
}

fn of_families(ips: &[IpAddr], are_fixed: bool, cluster_cidrs: &[IpNet]) -> Vec<IpAddr> {
    let of_family = |cidr: &IpNet| ips.iter().copied().find(|ip| ip.is_ipv4() == cidr.addr().is_ipv4());
    let chosen: Vec<IpAddr> = cluster_cidrs.iter().filter_map(of_family).collect();
    if are_fixed || chosen.is_empty() { ips.to_vec() } else { chosen }
}

/// The source address of packets to `remote`. Sends nothing.
fn source_address(remote: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((remote, 9)).ok()?;
    socket.local_addr().ok().map(|address| address.ip()).filter(|ip| !ip.is_unspecified())
}

/// The machine's addresses with the prefixes of their networks, without those of pods and Services.
pub(crate) fn networks() -> Vec<IpNet> {
    const OF_PODS: [&str; 12] =
        ["lo", "skiff", "veth", "cni", "flannel", "cali", "cilium", "kube-", "tunl", "vxlan", "weave", "antrea"];
    let is_wanted = |name: &str| !OF_PODS.iter().any(|start| name.starts_with(start));
    let entries = getifaddrs().into_iter().flatten().filter(|entry| is_wanted(&entry.interface_name));
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    };
    entries.filter_map(|entry| IpNet::with_netmask(ip(entry.address?)?, ip(entry.netmask?)?).ok()).collect()
}

/// The address of a machine without a network.
pub(crate) fn fallback() -> Vec<IpAddr> {
    vec![Ipv4Addr::LOCALHOST.into()]
}

/// Keeps the node's addresses in `dir`, so that it has the same ones after a restart.
pub fn remember(scope: &Scope, node: &NodeConfig, dir: &Path) {
    if node.has_fixed_ips {
        return;
    }
    let keeper = Keeper {
        iface: node.iface.clone(),
        hints: Hints { dir: Some(dir.to_owned()), ..node.address_hints.clone() },
        dir: dir.to_owned(),
        changes: monitor::start(scope),
        current: node.ips.clone(),
        settled: Instant::now() + SETTLING,
    };
    scope.supervise_with("interface addresses", keeper, |keeper| Box::pin(keeper.save_changes()));
}

struct Keeper {
    iface: Option<String>,
    hints: Hints,
    dir: PathBuf,
    changes: watch::Receiver<u64>,
    current: Vec<IpAddr>,
    /// At this time, the current addresses have lasted for [`SETTLING`].
    settled: Instant,
}

impl Keeper {
    async fn save_changes(&mut self) {
        loop {
            let is_settling = Instant::now() < self.settled;
            if let Some(survey) = survey().await {
                let text = self.lines(survey).join("\n");
                if !text.is_empty()
                    && read(&self.dir).as_ref() != Some(&text)
                    && let Err(error) = write_atomic(&self.dir.join(REMEMBERED), text.as_bytes(), 0o600)
                {
                    tracing::warn!(error = %ErrorChain(&error), "cannot save the node's addresses");
                }
            }

            tokio::select! {
                Ok(()) = self.changes.changed() => (),
                () = sleep_until(self.settled), if is_settling || Instant::now() < self.settled => (),
                else => return,
            }
        }
    }

    /// The file should have this content.
    fn lines(&mut self, survey: Survey) -> Vec<String> {
        if let Some(iface) = &self.iface {
            let found = choice::of_interface(&survey, iface, &self.current);
            self.current = choice::or_current(found.clone(), &self.current);
            return found.iter().map(IpAddr::to_string).collect();
        }

        let situation = self.hints.situation(survey);
        let mut memory = self.hints.memory();
        let choices = choice::choose(&situation, &memory, &self.current);
        let ips = choice::or_current(choice::replacements(&choices, &self.current), &self.current);
        if ips != self.current {
            self.current = ips;
            self.settled = Instant::now() + SETTLING;
        }

        let is_settled = Instant::now() >= self.settled;
        let lasts = |it: &&Choice<'_>| self.current.contains(&it.ip()) && (is_settled || !it.is_provisional());
        for lasting in choices.iter().filter(lasts) {
            choice::remember(&mut memory, lasting);
        }
        memory.iter().map(|it| format!("{} {}", it.ip, it.interface)).collect()
    }
}

/// After a failure, the node keeps its addresses until the next change.
async fn survey() -> Option<Survey> {
    let taken = Survey::take().await;
    taken.inspect_err(|error| tracing::warn!(error = %ErrorChain(error), "cannot read the machine's addresses")).ok()
}

fn read(dir: &Path) -> Option<String> {
    std::fs::read_to_string(dir.join(REMEMBERED)).ok()
}

/// The last addresses of `--flannel-iface`.
pub(crate) fn remembered(dir: &Path) -> Option<Vec<IpAddr>> {
    read(dir)?.lines().map(|line| line.parse().ok()).collect::<Option<Vec<IpAddr>>>().filter(|ips| !ips.is_empty())
}

/// The node's addresses, updated when they change. Addresses from `--node-ip` are constant.
pub fn follow(scope: &Scope, node: &NodeConfig, cluster_cidrs: &[IpNet]) -> watch::Receiver<Vec<IpAddr>> {
    follow_with(scope, node, cluster_cidrs, || ())
}

/// As [`follow`]. Calls `on_loss` before an update if the machine has lost a previous address: connections from there
/// would hang until they time out.
pub fn follow_with(
    scope: &Scope,
    node: &NodeConfig,
    cluster_cidrs: &[IpNet],
    on_loss: impl Fn() + Send + 'static,
) -> watch::Receiver<Vec<IpAddr>> {
    let (sender, ips) = watch::channel(for_cluster(node, cluster_cidrs));
    if node.has_fixed_ips {
        return ips;
    }
    let follower = Follower {
        iface: node.iface.clone(),
        hints: node.address_hints.clone(),
        cluster_cidrs: cluster_cidrs.to_vec(),
        changes: monitor::start(scope),
        on_loss: Box::new(on_loss),
        sender,
    };
    scope.supervise_with("node addresses", follower, |follower| Box::pin(follower.run()));
    ips
}

struct Follower {
    iface: Option<String>,
    hints: Hints,
    cluster_cidrs: Vec<IpNet>,
    changes: watch::Receiver<u64>,
    on_loss: Box<dyn Fn() + Send>,
    sender: watch::Sender<Vec<IpAddr>>,
}

impl Follower {
    async fn run(&mut self) {
        while self.changes.changed().await.is_ok() {
            let Some(survey) = survey().await else { continue };
            let current = self.sender.borrow().clone();
            let found = self.hints.find(survey, self.iface.as_deref(), &current);
            let ips = of_families(&choice::or_current(found, &current), false, &self.cluster_cidrs);

            if current.iter().any(|old| !ips.contains(old) && UdpSocket::bind((*old, 0)).is_err()) {
                (self.on_loss)();
            }

            let is_new = self.sender.send_if_modified(|known| std::mem::replace(known, ips) != *known);
            if is_new {
                tracing::info!(addresses = ?*self.sender.borrow(), "the node's IP addresses changed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_addresses_match_the_ip_families_of_the_cluster() {
        let ips = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let chosen = |cidrs: &[&str]| {
            let cidrs: Vec<IpNet> = cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect();
            of_families(&ips, false, &cidrs)
        };
        assert_eq!(chosen(&["10.42.0.0/16"]), ips[..1]);
        assert_eq!(chosen(&["fd00:42::/56"]), ips[1..]);
        assert_eq!(chosen(&["fd00:42::/56", "10.42.0.0/16"]), [ips[1], ips[0]]);
        assert_eq!(of_families(&ips[..1], false, &["fd00:42::/56".parse().unwrap()]), ips[..1], "no family matches");
        assert_eq!(of_families(&ips, true, &["10.42.0.0/16".parse().unwrap()]), ips, "configured addresses are kept");
    }
}
