//! Elects the holder of each floating address. Pure.
//!
//! As in VRRP without preemption: the holder sends heartbeats, and a candidate that hears none takes over. Each
//! candidate has another rank for each address, which spreads addresses over machines and decides between two holders.
//!
//! A node that has lost its server still sends heartbeats, but forwards to pods that may be gone. A Ready node therefore
//! seizes the address from a node that it knows not to be Ready.
//!
//! Heartbeats are not authenticated, so they alone take no address away: a holder yields only if another machine also
//! answers for the address. A candidate follows only the heartbeats of its cluster. Without those it probes, and waits
//! for as long as anybody answers. A failover needs no probes, which the kernel of the failed holder may still answer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use sha2::{Digest, Sha256};

use super::conflict::OtherUser;
use super::frame::{Claim, Heartbeat};
use crate::netlink::Mac;

/// How long the kernel keeps an address that is not renewed.
pub const LIFETIME: Duration = Duration::from_secs(4);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
/// Time without a heartbeat after which the holder counts as failed.
const TIMEOUT: Duration = Duration::from_millis(1_100);
/// The candidate of the last rank waits this much longer than the first.
const SKEW_MAX: Duration = Duration::from_millis(400);
/// Announcements after a takeover, one with each renewal. They outlast the address on the previous holder.
const ANNOUNCEMENTS: u8 = 6;
/// The probes fit into [`TIMEOUT`]. RFC 5227 sends fewer over a longer time, which would delay every start.
const PROBES: u32 = 5;
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The time for a new holder's kernel to answer the probe of the former holder.
const RETURN_WAIT: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Add the address to the interface.
    Acquire,
    /// Extend its lifetime.
    Renew,
    Remove,
    /// Update the neighbours' ARP or NDP caches.
    Announce,
    /// Ask whether another machine has the address.
    Probe,
    /// Include the address in a heartbeat.
    Claim(Claim),
}

/// The machines of the cluster by their IDs, as this machine knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    /// The set is `None` if this machine cannot know the members. Every sender then counts as a member.
    pub members: Option<BTreeSet<u64>>,
    /// The Ready nodes. Unless this machine is among them, it seizes nothing.
    pub ready: BTreeSet<u64>,
}

enum State {
    /// The address is still there from before a restart. It stays, unless it has moved in the meantime.
    Returning { probed: Option<Duration> },
    /// Sends `probes`, and becomes the holder at `takeover`. Heartbeats postpone that, and so do answers, unless a
    /// member's heartbeats explain them.
    Standby { takeover: Duration, probes: u32, follows_member: bool },
    /// Returns to standby when it hears a holder of a better rank, or one that seizes the address. It `doubts` such a
    /// holder that has not answered for the address, and probes.
    Holder { renewal: Duration, announcements: u8, seized_from: Option<u64>, doubts: bool },
}

struct Address {
    state: State,
    /// This machine's delay before a takeover.
    skew: Duration,
    /// The last member that has claimed the address. It counts as a member for as long as it is the last.
    claimant: Option<u64>,
    other: OtherUser,
}

/// One machine's state. Times count from any fixed moment.
pub struct Election {
    id: u64,
    addresses: BTreeMap<IpAddr, Address>,
    next_heartbeat: Duration,
    pub peers: Peers,
}

impl Election {
    pub fn new(id: u64) -> Self {
        Self { id, addresses: BTreeMap::new(), next_heartbeat: Duration::ZERO, peers: Peers::default() }
    }

    /// Becomes a candidate unless it is one. `is_held`: the address is still there from before a restart.
    pub fn enter(&mut self, ip: IpAddr, is_held: bool, now: Duration) {
        let skew = skew(self.id, ip);
        let state = if is_held { State::Returning { probed: None } } else { State::probing(now + skew) };
        self.addresses.entry(ip).or_insert(Address { state, skew, claimant: None, other: OtherUser::default() });
    }

    pub fn leave(&mut self, ip: IpAddr) -> Vec<(IpAddr, Action)> {
        match self.addresses.remove(&ip).map(|address| address.state) {
            Some(State::Holder { .. }) => vec![(ip, Action::Remove), (ip, Action::Claim(Claim::Released))],
            Some(State::Returning { .. }) => vec![(ip, Action::Remove)],
            _ => Vec::new(),
        }
    }

    pub fn hear(&mut self, heartbeat: &Heartbeat, now: Duration) -> Vec<(IpAddr, Action)> {
        let mut actions = Vec::new();
        let sender = heartbeat.sender;
        let Peers { members, ready } = &self.peers;
        let is_unready = ready.contains(&self.id) && !ready.contains(&sender);

        for &(ip, claim) in heartbeat.claims.iter().filter(|_| sender != self.id) {
            let Some(address) = self.addresses.get_mut(&ip) else { continue };
            if members.as_ref().is_some_and(|members| members.contains(&sender)) {
                address.claimant = Some(sender);
            }
            let is_member = members.is_none() || address.claimant == Some(sender);
            if is_member {
                address.other.attribute_to_member();
            }
            // Two nodes may each take the other for failed. The address then stays with the first that has seized it.
            let seizes = is_member && is_unready && claim == Claim::Held;

            match &mut address.state {
                // A new holder also answers the probe.
                State::Returning { .. } => continue,
                State::Standby { .. } if !is_member => continue,
                State::Standby { follows_member, .. } if seizes => {
                    *follows_member = true;
                    continue;
                }
                State::Standby { .. } => (),
                State::Holder { announcements, seized_from, doubts, .. } => {
                    *seized_from = seizes.then_some(sender).or(*seized_from);
                    let own = (seized_from.is_none(), rank(self.id, ip));
                    let wins = claim == Claim::Released || own < (claim != Claim::Seized, rank(sender, ip));
                    if wins || !address.other.has_just_answered(now) {
                        *doubts |= !wins;
                        // Neighbours may have learnt the other machine's hardware address.
                        *announcements = ANNOUNCEMENTS;
                        continue;
                    }
                    // The winner may not have heard this machine yet, and has to announce itself again.
                    actions.extend([(ip, Action::Remove), (ip, Action::Claim(Claim::Held))]);
                }
            }

            match is_member {
                true => address.follow_member(if claim == Claim::Released { now } else { now + TIMEOUT }, now),
                false => address.wait_until_free(now),
            }
        }
        actions
    }

    /// Another machine has shown by ARP or NDP that it has `ip`.
    pub fn hear_answer(&mut self, ip: IpAddr, mac: Mac, now: Duration) -> Option<(IpAddr, Action)> {
        let address = self.addresses.get_mut(&ip)?;
        let is_owner = address.other.owner(now) == Some(mac);

        let removal = match address.state {
            State::Standby { follows_member: true, .. } if !is_owner => return None,
            // The address was free when this machine took it, so it stays (RFC 5227 section 2.4, c).
            State::Holder { .. } if !is_owner => {
                address.other.note(mac, now);
                return None;
            }
            State::Standby { .. } => None,
            State::Holder { .. } | State::Returning { .. } => Some((ip, Action::Remove)),
        };
        address.other.note(mac, now);
        address.other.give_way(now);
        address.wait_until_free(now);
        removal
    }

    pub fn tick(&mut self, now: Duration) -> Vec<(IpAddr, Action)> {
        let mut actions = Vec::new();
        let is_heartbeat_due = now >= self.next_heartbeat;
        if is_heartbeat_due {
            self.next_heartbeat = now + HEARTBEAT_INTERVAL;
        }
        let ready = &self.peers.ready;

        for (&ip, Address { state, other, .. }) in &mut self.addresses {
            if !state.due().map_or(is_heartbeat_due, |due| now >= due) {
                continue;
            }
            match state {
                State::Returning { probed: probed @ None } => {
                    *probed = Some(now);
                    actions.push((ip, Action::Probe));
                }
                State::Standby { takeover, probes, .. } if *probes > 0 => {
                    // After a pause of this process, each probe still gets its time.
                    *takeover = now + PROBE_INTERVAL * *probes;
                    *probes -= 1;
                    actions.push((ip, Action::Probe));
                }
                State::Returning { .. } | State::Standby { .. } => {
                    let renewal = now + RENEW_INTERVAL;
                    *state = State::Holder { renewal, announcements: ANNOUNCEMENTS, seized_from: None, doubts: false };
                    other.forget_answers();
                    actions.extend([Action::Acquire, Action::Announce, Action::Claim(Claim::Held)].map(|it| (ip, it)));
                }
                State::Holder { renewal, announcements, seized_from, doubts } => {
                    seized_from.take_if(|former| ready.contains(former) || !ready.contains(&self.id));
                    actions.push((ip, Action::Claim(if seized_from.is_some() { Claim::Seized } else { Claim::Held })));

                    let mut should_probe = std::mem::take(doubts);
                    if now >= *renewal {
                        actions.push((ip, Action::Renew));
                        actions.extend((*announcements > 0).then_some((ip, Action::Announce)));
                        (*renewal, *announcements) = (now + RENEW_INTERVAL, announcements.saturating_sub(1));
                        other.forget_old_answers(now);
                        should_probe |= other.is_suspected(now);
                    }
                    actions.extend(should_probe.then_some((ip, Action::Probe)));
                }
            }
        }
        actions
    }

    /// When [`Election::tick`] has something to do.
    pub fn next_tick(&self) -> Option<Duration> {
        self.addresses.values().map(|address| address.state.due().unwrap_or(self.next_heartbeat)).min()
    }

    /// The addresses for which a machine outside the cluster answers.
    pub fn conflicts(&self) -> impl Iterator<Item = (IpAddr, Mac)> {
        self.addresses.iter().filter_map(|(ip, address)| Some((*ip, address.other.conflict()?)))
    }
}

impl Address {
    /// Stands by for a member, which counts as gone at `expiry`.
    fn follow_member(&mut self, expiry: Duration, now: Duration) {
        // Fewer than at first, since none may be due between two heartbeats.
        let probes = if self.other.owner(now).is_some() { PROBES / 2 } else { 0 };
        self.state = State::Standby { takeover: expiry + self.skew, probes, follows_member: true };
        self.other.forget_answers();
    }

    fn wait_until_free(&mut self, now: Duration) {
        self.state = State::probing(now + self.other.pause() + self.skew);
    }
}

impl State {
    fn probing(start: Duration) -> Self {
        Self::Standby { takeover: start + TIMEOUT, probes: PROBES, follows_member: false }
    }

    /// The time of the next step. A holder acts with each heartbeat.
    fn due(&self) -> Option<Duration> {
        match *self {
            Self::Returning { probed } => Some(probed.map_or(Duration::ZERO, |probed| probed + RETURN_WAIT)),
            Self::Standby { takeover, probes, .. } => Some(takeover.saturating_sub(PROBE_INTERVAL * probes)),
            Self::Holder { .. } => None,
        }
    }
}

/// Identifies a machine in heartbeats.
pub fn id_of(name: &str) -> u64 {
    Sha256::digest(name).iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte))
}

/// The lowest wins. Part of the protocol: all versions have to agree on it.
fn rank(id: u64, ip: IpAddr) -> u64 {
    id_of(&format!("{id} {ip}"))
}

fn skew(id: u64, ip: IpAddr) -> Duration {
    SKEW_MAX.mul_f64(rank(id, ip) as f64 / u64::MAX as f64)
}

#[cfg(test)]
#[path = "election_tests.rs"]
mod tests;
