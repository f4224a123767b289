//! Floating addresses: each is held by one machine of a layer 2 network, and moves when that machine fails.
//!
//! The candidates elect the holder among themselves ([`election`]) with heartbeats on the link ([`frame`]), so failover
//! needs neither the API server nor an open port. The holder adds the address to its interface, where the kernel answers
//! ARP and NDP for it. The address has a short lifetime: the kernel removes it if this process dies.
//! An address for which another machine answers is not taken ([`conflict`]).
//! A machine that is not a candidate has no socket and no timer.

mod conflict;
mod election;
mod frame;
mod link;
pub mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::select_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

pub use self::election::{Peers, id_of};

use self::election::{Action, Election};
use self::frame::{Claim, Heartbeat};
use self::link::{Interface, PacketSocket, Protocol};
use super::netlink::{Links, Mac, NetlinkError, monitor, with_netlink};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_object::view::servicelb::{self, Obstacle, Obstacles};

const RETRY: Duration = Duration::from_secs(5);
/// Frames that are read from a socket before timers run again.
const FRAMES_PER_TURN_MAX: usize = 1_024;

/// What all candidacies of this process have found, for [`obstacle`].
static OBSTACLES: Mutex<Obstacles> = Mutex::new(BTreeMap::new());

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

/// Makes the machine `node` a candidate for the addresses in `wanted` until the scope stops. Returns what is wrong with
/// them.
pub fn start(
    scope: &Scope,
    node: &str,
    wanted: watch::Receiver<BTreeSet<IpAddr>>,
    peers: watch::Receiver<Peers>,
    on_stop: OnStop,
) -> watch::Receiver<Obstacles> {
    let (obstacles, found) = watch::channel(Obstacles::new());
    let candidate = Candidate { id: id_of(node), wanted, peers, obstacles, on_stop };
    scope.supervise_to_end("floating addresses", (scope.clone(), candidate), |(scope, candidate)| {
        Box::pin(candidate.announce_while_wanted(scope))
    });
    found
}

/// Why this machine cannot hold `ip`, if that is known.
pub async fn obstacle(ip: IpAddr) -> Option<&'static str> {
    let own = with_netlink(|links| async move { links.addresses().await }).await.ok()?;
    let unplaced = link::place(ip, &own, &link::interfaces().ok()?).err();
    unplaced.or_else(|| OBSTACLES.lock().get(&ip).cloned()).map(|obstacle| obstacle.explanation())
}

/// Removes the addresses that a stopped skiff has left to expire. Those of other programs have longer lifetimes.
pub async fn remove_leftovers(links: &Links) -> Result<(), NetlinkError> {
    links.remove_floating_addresses(election::LIFETIME).await
}

struct Candidate {
    id: u64,
    wanted: watch::Receiver<BTreeSet<IpAddr>>,
    peers: watch::Receiver<Peers>,
    obstacles: watch::Sender<Obstacles>,
    on_stop: OnStop,
}

impl Candidate {
    async fn announce_while_wanted(&mut self, scope: &Scope) {
        let mut pause = Duration::ZERO;
        loop {
            let is_candidate = async {
                sleep(pause).await;
                if self.wanted.borrow().is_empty() {
                    self.report(Obstacles::new());
                }
                self.wanted.wait_for(|ips| !ips.is_empty()).await.is_ok()
            };
            tokio::select! {
                biased;
                () = scope.stopping() => return,
                true = is_candidate => (),
            }

            let candidacy = scope.owned_child("floating addresses");
            let ended = Announcer::new(self.id).run(&candidacy, self).await;
            pause = if ended.is_ok() { Duration::ZERO } else { RETRY };
            if let Err(error) = ended {
                tracing::error!(error = %ErrorChain(&error), "cannot announce addresses; retrying");
                let failed = self.wanted.borrow().iter().map(|ip| (*ip, Obstacle::Failure)).collect();
                self.report(failed);
            }
        }
    }

    /// Logs each obstacle once.
    fn report(&self, found: Obstacles) {
        self.obstacles.send_if_modified(|known| {
            if *known == found {
                return false;
            }
            for (ip, obstacle) in found.iter().filter(|(ip, obstacle)| known.get(ip) != Some(obstacle)) {
                match obstacle {
                    Obstacle::InUse(mac) => tracing::warn!("{}", servicelb::in_use_message(*ip, mac)),
                    _ => tracing::warn!(%ip, "cannot hold the address here: {}", obstacle.explanation()),
                }
            }

            let mut all = OBSTACLES.lock();
            all.retain(|ip, _| !known.contains_key(ip));
            all.extend(found.clone());
            *known = found;
            true
        });
    }
}

struct Announcer {
    id: u64,
    /// Each socket is listed by its protocol and the index of its interface.
    sockets: BTreeMap<(Protocol, u32), PacketSocket>,
    election: Election,
    /// The interface of each address in the election.
    interfaces: BTreeMap<IpAddr, Interface>,
    /// The addresses that are not in the election.
    unplaced: Obstacles,
    /// A second interface in the same network answers this machine's own probes.
    own_macs: BTreeSet<Mac>,
    started: Instant,
}

impl Announcer {
    fn new(id: u64) -> Self {
        Self {
            id,
            sockets: BTreeMap::new(),
            election: Election::new(id),
            interfaces: BTreeMap::new(),
            unplaced: Obstacles::new(),
            own_macs: BTreeSet::new(),
            started: Instant::now(),
        }
    }

    /// Runs until no address is wanted or the scope stops.
    async fn run(mut self, scope: &Scope, candidate: &mut Candidate) -> Result<(), AnnounceError> {
        let mut link_changes = monitor::start(scope);
        self.election.peers = candidate.peers.borrow_and_update().clone();
        let mut has_changed = true;
        loop {
            if has_changed {
                let ips = candidate.wanted.borrow_and_update().clone();
                self.stand_for(&ips).await?;
                if ips.is_empty() {
                    return Ok(());
                }
            }
            if candidate.peers.has_changed().is_ok_and(|is_new| is_new) {
                self.election.peers = candidate.peers.borrow_and_update().clone();
            }

            // Read first: after a pause of this process, the holder's heartbeats are in the socket.
            let now = self.started.elapsed();
            let mut actions = self.receive(now);
            actions.extend(self.election.tick(now));
            self.execute(actions).await?;

            let in_use = self.election.conflicts().map(|(ip, mac)| (ip, Obstacle::InUse(mac.to_string())));
            candidate.report(self.unplaced.clone().into_iter().chain(in_use).collect());

            let next = self.election.next_tick();
            has_changed = tokio::select! {
                () = scope.stopping() => break,
                Ok(()) = candidate.wanted.changed() => true,
                Ok(()) = link_changes.changed() => true,
                () = self.readable(), if !self.sockets.is_empty() => false,
                () = sleep_until(self.started + next.unwrap_or_default()), if next.is_some() => false,
            };
        }
        match candidate.on_stop {
            OnStop::Release => self.stand_for(&BTreeSet::new()).await,
            OnStop::Keep => Ok(()),
        }
    }

    /// Waits for a frame. There must be at least one socket.
    async fn readable(&self) {
        select_all(self.sockets.values().map(|socket| Box::pin(socket.readable()))).await;
    }

    /// Passes on what has arrived. A frame counts only for the addresses of its own interface.
    fn receive(&mut self, now: Duration) -> Vec<(IpAddr, Action)> {
        let mut actions = Vec::new();
        for (&(protocol, link), socket) in &self.sockets {
            let is_on_link = |ip: &IpAddr| self.interfaces.get(ip).is_some_and(|interface| interface.index == link);

            for frame in std::iter::from_fn(|| socket.receive()).take(FRAMES_PER_TURN_MAX) {
                if protocol == Protocol::Heartbeats {
                    let Some(mut heartbeat) = Heartbeat::decode(&frame) else { continue };
                    heartbeat.claims.retain(|(ip, _)| is_on_link(ip));
                    actions.extend(self.election.hear(&heartbeat, now));
                } else if let Some((ip, mac)) = frame::address_in_use(&frame)
                    && is_on_link(&ip)
                    && !self.own_macs.contains(&mac)
                {
                    actions.extend(self.election.hear_answer(ip, mac, now));
                }
            }
        }
        actions
    }

    /// Enters the elections for those of `ips` that are in a network of this machine, and leaves all others.
    async fn stand_for(&mut self, ips: &BTreeSet<IpAddr>) -> Result<(), AnnounceError> {
        let own = with_netlink(|links| async move { links.addresses().await }).await?;
        let running = link::interfaces()?;
        self.own_macs = running.iter().map(|interface| interface.mac).collect();

        let mut placed = BTreeMap::new();
        self.unplaced.clear();
        for ip in ips {
            match link::place(*ip, &own, &running) {
                Ok(interface) => _ = placed.insert(*ip, interface),
                Err(obstacle) => _ = self.unplaced.insert(*ip, obstacle),
            }
        }

        let gone = self.interfaces.iter().filter(|(ip, interface)| placed.get(ip) != Some(interface));
        let actions = gone.flat_map(|(ip, _)| self.election.leave(*ip)).collect();
        self.execute(actions).await?;

        self.interfaces = placed;
        self.open_sockets()?;
        for (ip, interface) in &self.interfaces {
            let is_held = own.iter().any(|own| own.ip == *ip && own.link == interface.index);
            self.election.enter(*ip, is_held, self.started.elapsed());
        }
        Ok(())
    }

    /// Opens the sockets that the addresses need, and closes the others.
    fn open_sockets(&mut self) -> io::Result<()> {
        let mut needed = BTreeSet::new();
        for (ip, interface) in &self.interfaces {
            let answers = if ip.is_ipv4() { Protocol::Arp } else { Protocol::NeighbourAdvertisements };
            needed.extend([(answers, interface.index), (Protocol::Heartbeats, interface.index)]);
        }

        self.sockets.retain(|key, _| needed.remove(key));
        for (protocol, link) in needed {
            self.sockets.insert((protocol, link), PacketSocket::open(protocol, link)?);
        }
        Ok(())
    }

    fn send(&self, interface: &Interface, frame: &[u8]) {
        if let Some(socket) = self.sockets.get(&(Protocol::Heartbeats, interface.index)) {
            socket.send(interface, frame);
        }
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
                Action::Announce => self.send(interface, &frame::announcement(interface.mac, ip)),
                Action::Probe => self.send(interface, &frame::probe(interface.mac, ip)),
                Action::Claim(claim) => claims.entry(link).or_insert((interface, Vec::new())).1.push((ip, claim)),
            }
        }
        for (interface, claims) in claims.values() {
            for claims in claims.chunks(frame::CLAIMS_MAX) {
                let heartbeat = Heartbeat { sender: self.id, claims: claims.to_vec() };
                self.send(interface, &heartbeat.encode(interface.mac));
            }
        }
        Ok(())
    }
}
