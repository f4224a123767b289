//! Links, addresses and routes, through netlink.

mod addresses;
mod mac;
pub mod monitor;
mod routes;
mod shaping;
pub mod survey;
mod vxlan;
pub mod wireguard;

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;

use futures_util::{Stream, TryStreamExt};
use ipnet::IpNet;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags};
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::packet_route::route::{RouteAttribute, RouteProtocol};
use rtnetlink::{Handle, LinkBridge, LinkBridgePort, LinkUnspec, LinkVeth, RouteMessageBuilder};

pub(crate) use self::addresses::OwnAddress;
pub(crate) use self::mac::Mac;
pub(crate) use self::routes::Route;
pub use self::vxlan::Vxlan;
use super::cni::config::gateway;
use super::kernel::{self, KernelError};

const DUMP_ATTEMPTS_MAX: u32 = 20;

/// A failed netlink operation.
#[derive(Debug, thiserror::Error)]
pub enum NetlinkError {
    #[error("cannot open a netlink socket")]
    Open(#[source] std::io::Error),
    #[error("cannot {what}")]
    Change {
        what: String,
        #[source]
        source: Box<rtnetlink::Error>,
    },
    #[error("there is no link {0}")]
    NoLink(String),
    #[error("cannot enter network namespace {0}")]
    Enter(String, #[source] std::io::Error),
    #[error(transparent)]
    Kernel(#[from] KernelError),
}

impl NetlinkError {
    fn change(what: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> Self {
        let what = what.into();
        move |source| Self::Change { what, source: source.into() }
    }

    /// The errno, if the kernel returned one.
    pub fn errno(&self) -> Option<i32> {
        let Self::Change { source, .. } = self else { return None };
        let rtnetlink::Error::NetlinkError(message) = &**source else { return None };
        message.to_io().raw_os_error()
    }
}

/// Runs `work` with a netlink connection of the calling thread's network namespace.
pub async fn with_netlink<T, E, F>(work: impl FnOnce(Links) -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
    E: From<NetlinkError>,
{
    let (connection, handle, _) = rtnetlink::new_connection().map_err(NetlinkError::Open)?;
    tokio::select! {
        done = work(Links(handle)) => done,
        _ = connection => Err(NetlinkError::Open(std::io::ErrorKind::BrokenPipe.into()).into()),
    }
}

/// Runs `work` on a thread of its own inside the network namespace at `path`.
pub fn in_namespace<T, F>(path: &Path, work: impl FnOnce(Links) -> F + Send) -> Result<T, NetlinkError>
where
    T: Send,
    F: Future<Output = Result<T, NetlinkError>>,
{
    let failed = |error| NetlinkError::Enter(path.display().to_string(), error);
    let enter_and_work = || {
        let namespace = std::fs::File::open(path).map_err(failed)?;
        nix::sched::setns(namespace.as_fd(), nix::sched::CloneFlags::CLONE_NEWNET)
            .map_err(|errno| failed(errno.into()))?;
        here(work)
    };
    on_thread(enter_and_work)
}

/// Blocks on `work`, with a netlink connection of the calling thread's network namespace.
pub(crate) fn here<T, F: Future<Output = Result<T, NetlinkError>>>(
    work: impl FnOnce(Links) -> F,
) -> Result<T, NetlinkError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().map_err(NetlinkError::Open)?;
    runtime.block_on(with_netlink(work))
}

pub(crate) fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

/// Idempotent operations on links.
pub struct Links(Handle);

impl Links {
    pub async fn index(&self, name: &str) -> Result<Option<u32>, NetlinkError> {
        Ok(self.link(name).await?.map(|link| link.header.index))
    }

    async fn link(&self, name: &str) -> Result<Option<LinkMessage>, NetlinkError> {
        match self.0.link().dump().match_name(name.to_owned()).execute().try_next().await {
            Ok(link) => Ok(link),
            Err(rtnetlink::Error::NetlinkError(message))
                if message.to_io().raw_os_error() == Some(nix::libc::ENODEV) =>
            {
                Ok(None)
            }
            Err(source) => Err(NetlinkError::change(format!("look up link {name}"))(source)),
        }
    }

    async fn must_have(&self, name: &str) -> Result<u32, NetlinkError> {
        self.index(name).await?.ok_or_else(|| NetlinkError::NoLink(name.into()))
    }

    /// Ensures that a bridge is up with this MTU. Returns its index.
    pub(crate) async fn ensure_bridge(&self, name: &str, mtu: u32) -> Result<u32, NetlinkError> {
        if let Some(link) = self.link(name).await? {
            let change = LinkUnspec::new_with_ifindex(link.header.index).up();
            let has_mtu = link.attributes.contains(&LinkAttribute::Mtu(mtu));
            let change = if has_mtu { change } else { change.mtu(mtu) };
            self.set(change.build(), || format!("bring up bridge {name}")).await?;
            return Ok(link.header.index);
        }
        let made = self.0.link().add(LinkBridge::new(name).mtu(mtu).up().build()).execute().await;
        allow_existing(made, || format!("make bridge {name}"))?;
        let index = self.must_have(name).await?;
        self.configure_bridge(index, name).await?;
        Ok(index)
    }

    /// Pins the bridge's MAC address, passes bridged traffic to netfilter, and ignores the router advertisements of pods.
    ///
    /// By default a bridge uses the lowest MAC address of its ports. Deleting that pod would invalidate the other pods'
    /// ARP entries for their gateway.
    pub async fn configure_bridge(&self, index: u32, name: &str) -> Result<(), NetlinkError> {
        kernel::ignore_router_advertisements(name)?;

        let failed = |source| NetlinkError::change(format!("configure bridge {name}"))(source);
        let link = self.0.link().dump().match_ifindex(index).execute().try_next().await.map_err(failed)?;
        let attributes = link.map(|link| link.attributes).unwrap_or_default();
        let address = attributes.into_iter().find_map(|attribute| match attribute {
            LinkAttribute::Address(address) => Some(address),
            _ => None,
        });
        let address = address.ok_or_else(|| NetlinkError::NoLink(name.into()))?;
        // Set per bridge, because the global setting may be disabled for virtual machines.
        let settings =
            LinkBridge::new(name).ifindex(index).address(address).nf_call_iptables(true).nf_call_ip6tables(true);
        let mut message = settings.build();
        // An index with a name is a rename, which kernels before 6.2 refuse while the link is up.
        message.attributes.retain(|attribute| !matches!(attribute, LinkAttribute::IfName(_)));
        self.0.link().change(message).execute().await.map_err(failed)
    }

    /// Creates a veth pair with one end on the bridge and the other in the namespace `netns`.
    ///
    /// Hairpin mode lets a pod reach itself through a Service.
    pub async fn attach_pair(
        &self,
        host: &str,
        peer: &str,
        netns: &Path,
        bridge: u32,
        mtu: u32,
    ) -> Result<(), NetlinkError> {
        let failed = |error| NetlinkError::Enter(netns.display().to_string(), error);
        let namespace = std::fs::File::open(netns).map_err(failed)?;
        let pair = LinkVeth::new(host, peer).mtu(mtu).build();
        allow_existing(self.0.link().add(pair).execute().await, || format!("make link {host}"))?;
        let index = self.must_have(host).await?;
        let moved = LinkUnspec::new_with_name(peer).mtu(mtu).setns_by_fd(namespace.as_raw_fd()).build();
        self.set(moved, || format!("move link {peer} into the pod")).await?;
        let attached = LinkUnspec::new_with_ifindex(index).controller(bridge).up().build();
        self.set(attached, || format!("attach link {host} to the bridge")).await?;
        // The kernel accepts port settings only in this message type.
        let hairpin = self.0.link().set_port(LinkBridgePort::new(index).hairpin(true).build()).execute().await;
        hairpin.map_err(NetlinkError::change(format!("let link {host} hairpin")))
    }

    /// Renames the link `from`, and adds the addresses and a default route through each network's gateway.
    pub async fn configure(&self, from: &str, name: &str, addresses: &[IpNet]) -> Result<(), NetlinkError> {
        let index = self.must_have(from).await?;
        let mut renamed = LinkUnspec::new_with_ifindex(index).name(name.to_owned()).up();
        // The node and the other pods keep their neighbour entries for an address that a new sandbox takes over.
        if let Some(address) = addresses.iter().min() {
            renamed = renamed.address(Mac::derived_from(&address.addr().to_string()).0.to_vec());
        }
        self.set(renamed.build(), || format!("name link {name}")).await?;
        if addresses.iter().any(|address| address.addr().is_ipv6()) {
            // Some hosts disable IPv6 on new links. Without IPv6 in the kernel, adding the address fails below.
            let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "0");
        }
        for address in addresses {
            self.add_address(index, *address).await?;
            let gateway = gateway(address);
            let default = match gateway {
                IpAddr::V4(gateway) => RouteMessageBuilder::<Ipv4Addr>::new().gateway(gateway).build(),
                IpAddr::V6(gateway) => RouteMessageBuilder::<Ipv6Addr>::new().gateway(gateway).build(),
            };
            let added = self.0.route().add_static(default).execute().await;
            allow_existing(added, || format!("route through {gateway}"))?;
        }
        Ok(())
    }

    /// Adds an address without duplicate address detection.
    pub(crate) async fn add_address(&self, link: u32, address: IpNet) -> Result<(), NetlinkError> {
        let mut request = self.0.address().add_ip(link, address.addr(), address.prefix_len());
        if address.addr().is_ipv6() {
            request.message_mut().header.flags |= AddressHeaderFlags::NoDad;
        }
        allow_existing(request.execute().await, || format!("add address {address}"))
    }

    /// Removes an address if the link has it.
    pub(crate) async fn remove_address(&self, link: u32, ip: IpAddr) -> Result<(), NetlinkError> {
        let has_ip = |attribute: &_| matches!(attribute, AddressAttribute::Address(it) | AddressAttribute::Local(it) if *it == ip);
        let mut all = self.address_messages().await?.into_iter();
        let Some(message) = all.find(|it| it.header.index == link && it.attributes.iter().any(has_ip)) else {
            return Ok(());
        };
        let removed = self.0.address().del(message).execute().await;
        removed.map_err(NetlinkError::change(format!("remove address {ip}")))
    }

    /// The link's MTU.
    pub async fn mtu(&self, link: u32) -> Result<Option<u32>, NetlinkError> {
        let found = self.0.link().dump().match_ifindex(link).execute().try_next().await;
        let link = found.map_err(NetlinkError::change(format!("look up link {link}")))?;
        Ok(link.into_iter().flat_map(|link| link.attributes).find_map(|attribute| match attribute {
            LinkAttribute::Mtu(mtu) => Some(mtu),
            _ => None,
        }))
    }

    /// Routes `to` through `link`, with the preferred source address `source`.
    pub(crate) async fn route_on_link(&self, to: IpNet, link: u32, source: IpAddr) -> Result<(), NetlinkError> {
        let mut route = routes::message(&Route { to, via: None, link: Some(link) });
        // Not one of the overlay's routes.
        route.header.protocol = RouteProtocol::Static;
        route.attributes.push(RouteAttribute::PrefSource(source.into()));
        allow_existing(self.0.route().add(route).execute().await, || format!("route {to} on this machine"))
    }

    pub(crate) async fn up(&self, link: u32, name: &str) -> Result<(), NetlinkError> {
        self.set(LinkUnspec::new_with_ifindex(link).up().build(), || format!("bring up link {name}")).await
    }

    /// Whether the bridge exists and has a port.
    pub(crate) async fn has_ports(&self, bridge: &str) -> Result<bool, NetlinkError> {
        let Some(index) = self.index(bridge).await? else { return Ok(false) };
        let port = |link: LinkMessage| link.attributes.contains(&LinkAttribute::Controller(index)).then_some(());
        Ok(!dump("list links", || self.0.link().dump().execute(), port).await?.is_empty())
    }

    /// Deletes a link if it exists.
    pub async fn remove(&self, name: &str) -> Result<(), NetlinkError> {
        let Some(index) = self.index(name).await? else { return Ok(()) };
        let removed = self.0.link().del_ifindex(index).execute().await;
        removed.map_err(NetlinkError::change(format!("remove link {name}")))
    }

    async fn set(&self, message: LinkMessage, what: impl FnOnce() -> String) -> Result<(), NetlinkError> {
        self.0.link().set(message).execute().await.map_err(|source| NetlinkError::change(what())(source))
    }
}

/// Returns what `pick` takes from a listing. One that a change has interrupted may lack entries, and so is repeated.
async fn dump<M, T, S: Stream<Item = Result<M, rtnetlink::Error>>>(
    what: &str,
    request: impl Fn() -> S,
    pick: impl Fn(M) -> Option<T>,
) -> Result<Vec<T>, NetlinkError> {
    let mut attempts = 1;
    loop {
        match request().try_filter_map(|message| std::future::ready(Ok(pick(message)))).try_collect().await {
            Err(rtnetlink::Error::IncompleteDump) if attempts < DUMP_ATTEMPTS_MAX => attempts += 1,
            listed => return listed.map_err(NetlinkError::change(what)),
        }
    }
}

fn allow_existing(done: Result<(), rtnetlink::Error>, what: impl FnOnce() -> String) -> Result<(), NetlinkError> {
    match done {
        Err(rtnetlink::Error::NetlinkError(message)) if message.to_io().raw_os_error() == Some(nix::libc::EEXIST) => {
            Ok(())
        }
        done => done.map_err(|source| NetlinkError::change(what())(source)),
    }
}
