//! Who gets the exit of which process.
//!
//! The shim learns the PID of a container's process only after the OCI runtime has returned, and by then it may have
//! reaped that process. So exits that nobody watches are kept while such a launch is under way, and only then.

use std::collections::VecDeque;
use std::time::SystemTime;

/// Containers in the host's PID namespace can leave any number of orphans while a launch hangs.
const UNCLAIMED_MAX: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Exit {
    /// The exit code, or 128 and the number of the signal.
    pub status: u32,
    pub at: SystemTime,
}

/// What the kernel says about a PID.
#[derive(Clone, Copy, PartialEq)]
pub enum Presence {
    /// A child of the shim that is yet to be reaped.
    Child,
    Stranger,
    Gone,
}

#[derive(Debug, PartialEq)]
pub enum Claim {
    Running,
    Exited(Exit),
    /// Another process has reaped it, or its exit was pushed out.
    Lost,
}

pub struct Exits<W> {
    watchers: Vec<(i32, W)>,
    unclaimed: VecDeque<(i32, Exit)>,
    launches: usize,
}

impl<W> Exits<W> {
    pub fn new() -> Self {
        Exits { watchers: Vec::new(), unclaimed: VecDeque::new(), launches: 0 }
    }

    pub fn watch(&mut self, pid: i32, watcher: W) {
        self.watchers.push((pid, watcher));
    }

    /// Returns the watcher that is to be told.
    pub fn reaped(&mut self, pid: i32, exit: Exit) -> Option<W> {
        if let Some(index) = self.watchers.iter().position(|(watched, _)| *watched == pid) {
            return Some(self.watchers.swap_remove(index).1);
        }
        if self.launches > 0 {
            if self.unclaimed.len() == UNCLAIMED_MAX {
                self.unclaimed.pop_front();
            }
            self.unclaimed.push_back((pid, exit));
        }
        None
    }

    pub fn begin_launch(&mut self) {
        self.launches += 1;
    }

    pub fn end_launch(&mut self) {
        self.launches -= 1;
        if self.launches == 0 {
            self.unclaimed = VecDeque::new();
        }
    }

    /// What became of the process that a launch has produced.
    pub fn claim(&mut self, pid: i32, presence: Presence) -> Claim {
        // A PID is used again once it is reaped. If it has a watcher, it is already the next process. If it is a child
        // without one, a kept exit is that of an earlier process.
        let is_taken = self.watchers.iter().any(|(watched, _)| *watched == pid);
        if presence == Presence::Child && !is_taken {
            return Claim::Running;
        }
        let latest = self.unclaimed.iter().rposition(|(exited, _)| *exited == pid);
        match latest.and_then(|index| self.unclaimed.remove(index)) {
            Some((_, exit)) => Claim::Exited(exit),
            // The shim inherits it when a helper of the runtime ends.
            None if presence == Presence::Stranger && !is_taken => Claim::Running,
            None => Claim::Lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(status: u32) -> Exit {
        Exit { status, at: SystemTime::UNIX_EPOCH }
    }

    fn launching(reaped: &[(i32, u32)]) -> Exits<&'static str> {
        let mut exits = Exits::new();
        exits.begin_launch();
        for (pid, status) in reaped {
            assert_eq!(exits.reaped(*pid, exit(*status)), None);
        }
        exits
    }

    #[test]
    fn a_watcher_is_told_once() {
        let mut exits = Exits::new();
        exits.watch(7, "init");
        assert_eq!(exits.reaped(7, exit(0)), Some("init"));
        assert_eq!(exits.reaped(7, exit(0)), None);
    }

    #[test]
    fn an_exit_before_the_end_of_the_launch_is_kept() {
        assert_eq!(launching(&[(7, 3), (8, 4)]).claim(7, Presence::Gone), Claim::Exited(exit(3)));
    }

    #[test]
    fn the_exit_of_an_earlier_process_with_the_same_pid_is_not_taken() {
        assert_eq!(launching(&[(7, 3)]).claim(7, Presence::Child), Claim::Running);
        assert_eq!(launching(&[(7, 3), (7, 4)]).claim(7, Presence::Gone), Claim::Exited(exit(4)));
    }

    #[test]
    fn a_later_process_with_the_same_pid_is_not_taken() {
        let mut exits = launching(&[(7, 3), (8, 4)]);
        exits.watch(7, "runtime");
        assert_eq!(exits.claim(7, Presence::Child), Claim::Exited(exit(3)));
        assert_eq!(exits.claim(8, Presence::Stranger), Claim::Exited(exit(4)));
    }

    #[test]
    fn exits_are_kept_until_the_last_launch_ends() {
        let mut exits = launching(&[(7, 3), (8, 4)]);
        exits.begin_launch();
        exits.end_launch();
        assert_eq!(exits.claim(7, Presence::Gone), Claim::Exited(exit(3)));

        exits.end_launch();
        exits.reaped(9, exit(5));
        assert!(exits.unclaimed.is_empty());
    }

    #[test]
    fn a_flood_of_orphans_is_bounded_and_nobody_waits_forever() {
        let orphans: Vec<_> = (1..=UNCLAIMED_MAX as i32 + 1).map(|pid| (pid, 0)).collect();
        assert_eq!(launching(&orphans).claim(1, Presence::Gone), Claim::Lost);
    }
}
