//! Elects the holder of each floating address. Pure.
//!
//! As in VRRP without preemption: the holder sends heartbeats, and a candidate that hears none takes over. Each
//! candidate has another rank for each address, which spreads addresses over machines and decides between two holders.
//!
//! A node that has lost its server still sends heartbeats, but forwards to pods that may be gone. A Ready node therefore
//! seizes the address from a node that it knows not to be Ready.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use sha2::{Digest, Sha256};

use super::frame::{Claim, Heartbeat};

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Add the address to the interface.
    Acquire,
    /// Extend its lifetime.
    Renew,
    Remove,
    /// Update the neighbours' ARP or NDP caches.
    Announce,
    /// Include the address in a heartbeat.
    Claim(Claim),
}

enum State {
    /// Becomes the holder at `takeover`, which each heartbeat postpones.
    Standby { takeover: Duration },
    /// Returns to standby when it hears a holder of a better rank, or one that seizes the address.
    Holder { renewal: Duration, announcements: u8, seized_from: Option<u64> },
}

/// One machine's state. Times count from any fixed moment.
pub struct Election {
    id: u64,
    addresses: BTreeMap<IpAddr, State>,
    next_heartbeat: Duration,
    /// The IDs of the Ready nodes, as this machine knows them. Without its own, it seizes nothing.
    pub ready: BTreeSet<u64>,
}

impl Election {
    pub fn new(id: u64) -> Self {
        Self { id, addresses: BTreeMap::new(), next_heartbeat: Duration::ZERO, ready: BTreeSet::new() }
    }

    /// Becomes a candidate unless it is one. `is_held`: the address is still there from before a restart.
    pub fn enter(&mut self, ip: IpAddr, is_held: bool, now: Duration) {
        let takeover = if is_held { now } else { now + TIMEOUT + skew(self.id, ip) };
        self.addresses.entry(ip).or_insert(State::Standby { takeover });
    }

    pub fn leave(&mut self, ip: IpAddr) -> Vec<(IpAddr, Action)> {
        match self.addresses.remove(&ip) {
            Some(State::Holder { .. }) => vec![(ip, Action::Remove), (ip, Action::Claim(Claim::Released))],
            _ => Vec::new(),
        }
    }

    pub fn hear(&mut self, heartbeat: &Heartbeat, now: Duration) -> Vec<(IpAddr, Action)> {
        let mut actions = Vec::new();
        let sender = heartbeat.sender;
        let is_unready = self.ready.contains(&self.id) && !self.ready.contains(&sender);

        for &(ip, claim) in heartbeat.claims.iter().filter(|_| sender != self.id) {
            let Some(state) = self.addresses.get_mut(&ip) else { continue };
            // Two nodes may each take the other for failed. The address then stays with the first that has seized it.
            let seizes = is_unready && claim == Claim::Held;

            match state {
                State::Standby { .. } if seizes => continue,
                State::Standby { .. } => (),
                State::Holder { announcements, seized_from, .. } => {
                    *seized_from = seizes.then_some(sender).or(*seized_from);
                    let own = (seized_from.is_none(), rank(self.id, ip));
                    if claim == Claim::Released || own < (claim != Claim::Seized, rank(sender, ip)) {
                        // Neighbours may have learnt the other machine's hardware address.
                        *announcements = ANNOUNCEMENTS;
                        continue;
                    }
                    // The winner may not have heard this machine yet, and has to announce itself again.
                    actions.extend([(ip, Action::Remove), (ip, Action::Claim(Claim::Held))]);
                }
            }
            let wait = if claim == Claim::Released { Duration::ZERO } else { TIMEOUT };
            *state = State::Standby { takeover: now + wait + skew(self.id, ip) };
        }
        actions
    }

    pub fn tick(&mut self, now: Duration) -> Vec<(IpAddr, Action)> {
        let mut actions = Vec::new();
        let is_heartbeat_due = now >= self.next_heartbeat;
        if is_heartbeat_due {
            self.next_heartbeat = now + HEARTBEAT_INTERVAL;
        }
        for (&ip, state) in &mut self.addresses {
            match state {
                State::Standby { takeover } if now >= *takeover => {
                    *state = State::Holder {
                        renewal: now + RENEW_INTERVAL,
                        announcements: ANNOUNCEMENTS,
                        seized_from: None,
                    };
                    actions.extend([Action::Acquire, Action::Announce, Action::Claim(Claim::Held)].map(|it| (ip, it)));
                }
                State::Holder { renewal, announcements, seized_from } if is_heartbeat_due => {
                    seized_from.take_if(|former| self.ready.contains(former) || !self.ready.contains(&self.id));
                    actions.push((ip, Action::Claim(if seized_from.is_some() { Claim::Seized } else { Claim::Held })));
                    if now >= *renewal {
                        actions.push((ip, Action::Renew));
                        actions.extend((*announcements > 0).then_some((ip, Action::Announce)));
                        (*renewal, *announcements) = (now + RENEW_INTERVAL, announcements.saturating_sub(1));
                    }
                }
                _ => (),
            }
        }
        actions
    }

    /// When [`Election::tick`] has something to do.
    pub fn next_tick(&self) -> Option<Duration> {
        let due = |state: &State| match state {
            State::Standby { takeover } => *takeover,
            State::Holder { .. } => self.next_heartbeat,
        };
        self.addresses.values().map(due).min()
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
mod tests {
    use super::*;

    const IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 200));

    struct Lan {
        machines: Vec<Election>,
        now: Duration,
        is_partitioned: bool,
        last_announcer: u64,
    }

    impl Lan {
        /// Three candidates after their first election.
        fn new() -> Self {
            let mut lan = Self { machines: Vec::new(), now: Duration::ZERO, is_partitioned: false, last_announcer: 0 };
            (1..=3).for_each(|id| lan.join(id, false));
            assert_eq!(lan.run(2_000).len(), 1);
            lan
        }

        fn join(&mut self, id: u64, is_held: bool) {
            let mut machine = Election::new(id);
            machine.enter(IP, is_held, self.now);
            self.machines.push(machine);
        }

        fn remove_holder(&mut self) -> Election {
            let holder = self.run(0)[0];
            self.machines.remove(self.machines.iter().position(|it| it.id == holder).unwrap())
        }

        fn send(&mut self, sender: u64, actions: Vec<(IpAddr, Action)>) {
            for (ip, action) in actions {
                match action {
                    Action::Announce => self.last_announcer = sender,
                    Action::Claim(claim) if !self.is_partitioned => {
                        let heartbeat = Heartbeat { sender, claims: vec![(ip, claim)] };
                        for index in 0..self.machines.len() {
                            let replies = self.machines[index].hear(&heartbeat, self.now);
                            self.send(self.machines[index].id, replies);
                        }
                    }
                    _ => (),
                }
            }
        }

        /// The holders after `ms`.
        fn run(&mut self, ms: u64) -> Vec<u64> {
            for _ in 0..ms {
                self.now += Duration::from_millis(1);
                for index in 0..self.machines.len() {
                    if self.machines[index].next_tick().is_some_and(|due| due <= self.now) {
                        let actions = self.machines[index].tick(self.now);
                        self.send(self.machines[index].id, actions);
                    }
                }
            }
            let holders = self.machines.iter().filter(|it| matches!(it.addresses[&IP], State::Holder { .. }));
            holders.map(|it| it.id).collect()
        }
    }

    #[test]
    fn a_failed_holder_is_replaced_in_time_and_does_not_preempt() {
        let mut lan = Lan::new();
        let failed = lan.remove_holder();
        let holders = lan.run(1_500);
        assert_eq!(holders, [lan.last_announcer]);
        lan.join(failed.id, false);
        assert_eq!(lan.run(10_000), holders);
    }

    #[test]
    fn a_released_address_moves_without_the_timeout() {
        let mut lan = Lan::new();
        let mut holder = lan.remove_holder();
        lan.send(holder.id, holder.leave(IP));
        assert_eq!((lan.run(400).len(), holder.next_tick()), (1, None));
    }

    #[test]
    fn a_quick_restart_keeps_the_address() {
        let mut lan = Lan::new();
        let id = lan.remove_holder().id;
        assert!(lan.run(700).is_empty());
        lan.join(id, true);
        assert_eq!(lan.run(5_000), [id]);
    }

    #[test]
    fn an_address_leaves_each_node_that_the_others_know_not_to_be_ready() {
        let mut lan = Lan::new();
        for _ in 0..6 {
            let cut_off = lan.run(0)[0];
            for machine in &mut lan.machines {
                machine.ready = (1..=3).filter(|id| *id != cut_off || machine.id == cut_off).collect();
            }
            let holders = lan.run(3_000);
            assert!(holders == [lan.last_announcer] && holders != [cut_off]);

            lan.machines.iter_mut().for_each(|machine| machine.ready = (1..=3).collect());
            assert_eq!(lan.run(3_000), holders);
        }
    }

    #[test]
    fn nodes_that_take_each_other_for_failed_settle_on_one_holder() {
        let mut lan = Lan::new();
        lan.machines.iter_mut().for_each(|machine| machine.ready = [machine.id].into());
        let holders = lan.run(5_000);
        assert_eq!(holders.len(), 1);
        assert!((0..100).all(|_| lan.run(100) == holders));
    }

    #[test]
    fn one_holder_remains_after_a_partition_and_announces_itself() {
        let mut lan = Lan::new();
        lan.is_partitioned = true;
        assert_eq!(lan.run(20_000).len(), 3);
        lan.is_partitioned = false;
        assert_eq!(lan.run(2_000), [lan.last_announcer]);
    }
}
