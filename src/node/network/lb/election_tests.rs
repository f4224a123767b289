//! Candidates and other machines on a simulated link.

use super::*;

const IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 200));
/// This machine is no member of the cluster.
const STRANGER: u64 = 99;

#[derive(Default)]
struct Lan {
    machines: Vec<Election>,
    /// The machines whose kernel answers for the address, and until when.
    kernels: BTreeMap<u64, Duration>,
    now: Duration,
    is_partitioned: bool,
    last_announcer: u64,
    probe_count: usize,
}

fn mac(id: u64) -> Mac {
    Mac::derived_from(&id.to_string())
}

impl Lan {
    /// Three candidates after their first election.
    fn new() -> Self {
        let mut lan = Self::default();
        (1..=3).for_each(|id| lan.join(id, false));
        assert_eq!(lan.run(2_000).len(), 1);
        lan
    }

    /// Three candidates that have come after a device with the address.
    fn with_device() -> Self {
        let mut lan = Self { kernels: [(STRANGER, Duration::MAX)].into(), ..Self::default() };
        (1..=3).for_each(|id| lan.join(id, false));
        assert!((0..200).all(|_| lan.run(100).is_empty()));
        lan
    }

    fn join(&mut self, id: u64, is_held: bool) {
        let mut machine = Election::new(id);
        machine.peers.members = Some((1..=4).collect());
        machine.enter(IP, is_held, self.now);
        self.machines.push(machine);
    }

    /// Ends its process. Its kernel keeps the address for a while.
    fn remove_holder(&mut self) -> Election {
        let holder = self.run(0)[0];
        self.machines.remove(self.machines.iter().position(|it| it.id == holder).unwrap())
    }

    fn send(&mut self, sender: u64, actions: Vec<(IpAddr, Action)>) {
        for (ip, action) in actions {
            match action {
                Action::Acquire | Action::Renew => _ = self.kernels.insert(sender, self.now + LIFETIME),
                Action::Remove => _ = self.kernels.remove(&sender),
                _ if self.is_partitioned => (),
                Action::Announce => {
                    self.last_announcer = sender;
                    self.answer(sender, |id| id != sender);
                }
                Action::Probe => {
                    self.probe_count += 1;
                    self.kernels.retain(|_, expiry| *expiry > self.now);
                    for user in self.kernels.clone().into_keys().filter(|user| *user != sender) {
                        self.answer(user, |id| id == sender);
                    }
                }
                Action::Claim(claim) => {
                    let heartbeat = Heartbeat { sender, claims: vec![(ip, claim)] };
                    for index in 0..self.machines.len() {
                        let replies = self.machines[index].hear(&heartbeat, self.now);
                        self.send(self.machines[index].id, replies);
                    }
                }
            }
        }
    }

    fn answer(&mut self, user: u64, is_receiver: impl Fn(u64) -> bool) {
        for index in 0..self.machines.len() {
            let id = self.machines[index].id;
            if is_receiver(id) {
                let removal = self.machines[index].hear_answer(IP, mac(user), self.now);
                self.send(id, Vec::from_iter(removal));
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
        let holders = self.machines.iter().filter(|it| matches!(it.addresses[&IP].state, State::Holder { .. }));
        holders.map(|it| it.id).collect()
    }

    /// The holders after 10 s of heartbeats that claim the address for `sender`.
    fn run_with_claims(&mut self, sender: u64, claim: Claim) -> Vec<u64> {
        for _ in 0..33 {
            self.send(sender, vec![(IP, Action::Claim(claim))]);
            self.run(300);
        }
        self.run(0)
    }

    fn conflicts(&self) -> Vec<Mac> {
        self.machines.iter().flat_map(Election::conflicts).map(|(_, mac)| mac).collect()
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
            machine.peers.ready = (1..=3).filter(|id| *id != cut_off || machine.id == cut_off).collect();
        }
        let holders = lan.run(3_000);
        assert!(holders == [lan.last_announcer] && holders != [cut_off]);

        lan.machines.iter_mut().for_each(|machine| machine.peers.ready = (1..=3).collect());
        assert_eq!(lan.run(3_000), holders);
    }
}

#[test]
fn nodes_that_take_each_other_for_failed_settle_on_one_holder() {
    let mut lan = Lan::new();
    lan.machines.iter_mut().for_each(|machine| machine.peers.ready = [machine.id].into());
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

#[test]
fn an_address_does_not_return_to_a_holder_that_restarts_before_its_kernel_drops_it() {
    let mut lan = Lan::new();
    for _ in 0..6 {
        let former = lan.remove_holder().id;
        let holders = lan.run(2_000);
        lan.join(former, true);

        assert!((0..500).all(|_| lan.run(10) == holders));
        assert!(!lan.kernels.contains_key(&former));
        assert_eq!((lan.last_announcer, lan.conflicts()), (holders[0], vec![]));
    }
}

#[test]
fn a_settled_cluster_sends_no_probes() {
    let mut lan = Lan::new();
    lan.probe_count = 0;
    lan.run(10_000);
    assert_eq!(lan.probe_count, 0);
}

#[test]
fn the_address_of_another_machine_is_reported_and_taken_once_it_is_free() {
    let mut lan = Lan::with_device();
    assert_eq!(lan.conflicts(), [mac(STRANGER); 3]);

    lan.kernels.clear();
    assert_eq!(lan.run(4_000).len(), 1);
    assert_eq!(lan.conflicts(), []);
}

#[test]
fn a_machine_gets_its_address_back_after_a_reboot() {
    let mut lan = Lan::with_device();
    lan.kernels.clear();
    assert_eq!(lan.run(60_000).len(), 1);

    lan.kernels.insert(STRANGER, Duration::MAX);
    lan.run(1_500);
    assert!((0..200).all(|_| lan.run(100).is_empty()));
    assert_eq!(lan.conflicts(), [mac(STRANGER); 3]);
}

#[test]
fn a_machine_that_comes_later_is_reported_for_as_long_as_it_answers() {
    let mut lan = Lan::new();
    let holders = lan.run(0);
    lan.kernels.insert(STRANGER, Duration::MAX);
    lan.send(STRANGER, vec![(IP, Action::Announce)]);
    assert_eq!((lan.run(10_000), lan.conflicts()), (holders.clone(), vec![mac(STRANGER)]));

    lan.kernels.remove(&STRANGER);
    assert_eq!((lan.run(6_000), lan.conflicts()), (holders, vec![]));
}

#[test]
fn the_address_of_another_cluster_is_not_seized() {
    let mut lan = Lan::with_device();
    lan.machines.iter_mut().for_each(|machine| machine.peers.ready = (1..=3).collect());
    assert!(lan.run_with_claims(STRANGER, Claim::Held).is_empty());
    assert_eq!(lan.conflicts(), [mac(STRANGER); 3]);
}

#[test]
fn heartbeats_alone_take_no_address_away() {
    let mut lan = Lan::new();
    let holders = lan.run(0);
    assert_eq!(lan.run_with_claims(4, Claim::Seized), holders);
    assert_eq!(lan.run_with_claims(STRANGER, Claim::Seized), holders);

    lan.remove_holder();
    assert_eq!(lan.run_with_claims(STRANGER, Claim::Seized).len(), 1, "nor do those of a stranger prevent a failover");
}

#[test]
fn an_address_is_seized_from_a_deleted_node() {
    let mut lan = Lan::new();
    let deleted = lan.run(0)[0];
    for machine in lan.machines.iter_mut().filter(|machine| machine.id != deleted) {
        let rest: BTreeSet<u64> = (1..=3).filter(|id| *id != deleted).collect();
        machine.peers = Peers { members: Some(rest.clone()), ready: rest };
    }
    let holders = lan.run(3_000);
    assert!(holders.len() == 1 && holders != [deleted]);
}

#[test]
fn a_cut_off_holder_yields_to_a_node_that_it_has_never_heard_of() {
    let mut lan = Lan::default();
    lan.join(1, false);
    assert_eq!(lan.run(2_000), [1]);

    lan.join(5, false);
    lan.machines[1].peers = Peers { members: Some([1, 5].into()), ready: [5].into() };
    lan.run(6_000);
    assert!((0..100).all(|_| lan.run(100) == [5]));
}

#[test]
fn the_answers_of_a_member_are_no_conflict_while_it_claims_the_address() {
    let mut lan = Lan::default();
    lan.join(1, false);
    lan.machines[0].peers.ready = [1].into();
    assert_eq!(lan.run(2_000), [1]);

    lan.kernels.insert(4, Duration::MAX);
    lan.send(4, vec![(IP, Action::Announce)]);
    assert_eq!((lan.run_with_claims(4, Claim::Held), lan.conflicts()), (vec![1], vec![]));

    lan.run(8_000);
    assert_eq!(lan.conflicts(), [mac(4)], "an address that outlasts the heartbeats is another program's");
}

#[test]
fn two_answers_around_a_pause_of_the_holder_are_no_conflict() {
    let mut lan = Lan::new();
    lan.send(4, vec![(IP, Action::Announce)]);
    lan.now += Duration::from_secs(7);
    lan.send(4, vec![(IP, Action::Announce)]);
    assert_eq!(lan.conflicts(), []);
}
