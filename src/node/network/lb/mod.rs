//! Floating addresses: each is held by one machine of a layer 2 network, and moves when that machine fails.
//!
//! The candidates elect the holder among themselves ([`election`]) with heartbeats on the link ([`frame`]), so failover
//! needs neither the API server nor an open port. The holder adds the address to its interface, where the kernel answers
//! ARP and NDP for it. The address has a short lifetime: the kernel removes it if this process dies.
//! A machine that is not a candidate has no socket and no timer.

mod election;
mod frame;
mod link;
pub mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use self::election::{Action, Election};
use self::frame::{Claim, Heartbeat};
use self::link::{Interface, PacketSocket};
use super::netlink::{NetlinkError, monitor, with_netlink};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;

const RETRY: Duration = Duration::from_secs(5);
/// Frames that are read before timers run again.
const FRAMES_PER_TURN_MAX: usize = 1_024;

/// What happens to held addresses when the scope stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnStop {
    /// Another candidate takes over at once. For addresses that this process serves.
    Release,
    /// They stay until they expire, and a quick restart adopts them. For addresses that the kernel serves.
    Keep,
}

#[derive(Debug, thiserror::Error)]
enum AnnounceError {
    #[error("cannot use a packet socket, which needs CAP_NET_RAW and the kernel module af_packet")]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

/// Makes the machine `node` a candidate for the addresses in `wanted` until the scope stops.
pub fn start(scope: &Scope, node: &str, wanted: watch::Receiver<BTreeSet<IpAddr>>, on_stop: OnStop) {
    start_among(scope, node, wanted, watch::channel(BTreeSet::new()).1, on_stop);
}

/// Why this machine cannot hold `ip`, if that is known.
pub async fn obstacle(ip: IpAddr) -> Option<&'static str> {
    let own = with_netlink(|links| async move { links.addresses().await }).await.ok()?;
    link::place(ip, &own, &link::interfaces().ok()?).err()
}

/// As [`start`], for a node that knows the IDs of the `ready` nodes.
fn start_among(
    scope: &Scope,
    node: &str,
    wanted: watch::Receiver<BTreeSet<IpAddr>>,
    ready: watch::Receiver<BTreeSet<u64>>,
    on_stop: OnStop,
) {
    let state = (scope.clone(), election::id_of(node), wanted, ready, on_stop);
    scope.supervise_to_end("floating addresses", state, |(scope, id, wanted, ready, on_stop)| {
        Box::pin(announce_while_wanted(scope, *id, wanted, ready, *on_stop))
    });
}

async fn announce_while_wanted(
    scope: &Scope,
    id: u64,
    wanted: &mut watch::Receiver<BTreeSet<IpAddr>>,
    ready: &watch::Receiver<BTreeSet<u64>>,
    on_stop: OnStop,
) {
    let mut pause = Duration::ZERO;
    loop {
        let is_candidate = async {
            sleep(pause).await;
            wanted.wait_for(|ips| !ips.is_empty()).await.is_ok()
        };
        tokio::select! {
            biased;
            () = scope.stopping() => return,
            true = is_candidate => (),
        }

        let candidacy = scope.owned_child("floating addresses");
        let ended = async { Announcer::new(id)?.run(&candidacy, wanted, ready.clone(), on_stop).await }.await;
        pause = if ended.is_ok() { Duration::ZERO } else { RETRY };
        if let Err(error) = ended {
            tracing::error!(error = %ErrorChain(&error), "cannot announce addresses; retrying");
        }
    }
}

struct Announcer {
    id: u64,
    socket: PacketSocket,
    election: Election,
    /// The interface of each address in the election.
    interfaces: BTreeMap<IpAddr, Interface>,
    /// Addresses that this machine cannot hold, so that each is logged once.
    unplaced: BTreeSet<IpAddr>,
    started: Instant,
}

impl Announcer {
    fn new(id: u64) -> io::Result<Self> {
        let (socket, election, started) = (PacketSocket::open()?, Election::new(id), Instant::now());
        Ok(Self { id, socket, election, interfaces: BTreeMap::new(), unplaced: BTreeSet::new(), started })
    }

    /// Runs until no address is wanted or the scope stops.
    async fn run(
        mut self,
        scope: &Scope,
        wanted: &mut watch::Receiver<BTreeSet<IpAddr>>,
        mut ready: watch::Receiver<BTreeSet<u64>>,
        on_stop: OnStop,
    ) -> Result<(), AnnounceError> {
        let mut link_changes = monitor::start(scope);
        ready.mark_changed();
        let mut has_changed = true;
        loop {
            if has_changed {
                let ips = wanted.borrow_and_update().clone();
                self.stand_for(&ips).await?;
                if ips.is_empty() {
                    return Ok(());
                }
            }
            if ready.has_changed().is_ok_and(|is_new| is_new) {
                self.election.ready = ready.borrow_and_update().clone();
            }

            // Read first: after a pause of this process, the holder's heartbeats are in the socket.
            let (now, mut actions) = (self.started.elapsed(), Vec::new());
            for frame in std::iter::from_fn(|| self.socket.receive()).take(FRAMES_PER_TURN_MAX) {
                actions.extend(Heartbeat::decode(&frame).iter().flat_map(|beat| self.election.hear(beat, now)));
            }
            actions.extend(self.election.tick(now));
            self.execute(actions).await?;
            let next = self.election.next_tick();
            has_changed = tokio::select! {
                () = scope.stopping() => break,
                Ok(()) = wanted.changed() => true,
                Ok(()) = link_changes.changed() => true,
                () = self.socket.readable() => false,
                () = sleep_until(self.started + next.unwrap_or_default()), if next.is_some() => false,
            };
        }
        match on_stop {
            OnStop::Release => self.stand_for(&BTreeSet::new()).await,
            OnStop::Keep => Ok(()),
        }
    }

    /// Enters the elections for those of `ips` that are in a network of this machine, and leaves all others.
    async fn stand_for(&mut self, ips: &BTreeSet<IpAddr>) -> Result<(), AnnounceError> {
        let own = with_netlink(|links| async move { links.addresses().await }).await?;
        let running = link::interfaces()?;
        let mut placed = BTreeMap::new();
        for ip in ips {
            match link::place(*ip, &own, &running) {
                Ok(interface) => _ = placed.insert(*ip, interface),
                Err(why) if self.unplaced.insert(*ip) => tracing::warn!(%ip, "cannot hold the address here: {why}"),
                Err(_) => (),
            }
        }
        self.unplaced.retain(|ip| ips.contains(ip) && !placed.contains_key(ip));
        let gone = self.interfaces.iter().filter(|(ip, interface)| placed.get(ip) != Some(interface));
        let actions = gone.flat_map(|(ip, _)| self.election.leave(*ip)).collect();
        self.execute(actions).await?;
        for (ip, interface) in &placed {
            let is_held = own.iter().any(|own| own.ip == *ip && own.link == interface.index);
            self.election.enter(*ip, is_held, self.started.elapsed());
        }
        self.interfaces = placed;
        Ok(())
    }

    async fn execute(&self, actions: Vec<(IpAddr, Action)>) -> Result<(), NetlinkError> {
        let mut claims: BTreeMap<u32, (&Interface, Vec<(IpAddr, Claim)>)> = BTreeMap::new();
        for (ip, action) in actions {
            let Some(interface) = self.interfaces.get(&ip) else { continue };
            let link = interface.index;
            match action {
                Action::Acquire | Action::Renew => {
                    with_netlink(|links| async move { links.lease_address(link, ip, election::LIFETIME).await })
                        .await?;
                    if action == Action::Acquire {
                        tracing::info!(%ip, "this machine holds the address");
                    }
                }
                Action::Remove => {
                    tracing::info!(%ip, "this machine no longer holds the address");
                    with_netlink(|links| async move { links.remove_floating_address(link, ip).await }).await?;
                }
                Action::Announce => self.socket.send(interface, &frame::announcement(interface.mac, ip)),
                Action::Claim(claim) => claims.entry(link).or_insert((interface, Vec::new())).1.push((ip, claim)),
            }
        }
        for (interface, claims) in claims.values() {
            for claims in claims.chunks(frame::CLAIMS_MAX) {
                let heartbeat = Heartbeat { sender: self.id, claims: claims.to_vec() };
                self.socket.send(interface, &heartbeat.encode(interface.mac));
            }
        }
        Ok(())
    }
}
