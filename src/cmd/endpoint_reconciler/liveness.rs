//! Decides which servers are up, from what the leader's store knows anyway. It needs no lease and no probe.

use std::collections::BTreeMap;
use std::time::Duration;

use skiff_store::{MemberStatus, Status};

/// A follower answers ten heartbeats a second.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Checks are counted instead of seconds, so that a leader that was frozen or has just been elected blames nobody.
const FAILED_CHECKS_MAX: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Up,
    /// It stays as the endpoints have it.
    Undecided,
    Down,
}

#[derive(Default)]
pub struct Liveness {
    previous: Option<Status>,
    /// Failed checks in a row, for each voter.
    failures: BTreeMap<u64, u32>,
}

impl Liveness {
    pub fn check(&mut self, status: Status) {
        let previous = self.previous.as_ref().unwrap_or(&status);
        let voters = status.members.iter().filter(|member| member.is_voter);
        let counts = voters.map(|member| match follows(member, previous) {
            // Reads wait until it has caught up, so it must not return yet. Nor must a busy server leave.
            true if lags(member, previous) => (member.id, 1),
            true => (member.id, 0),
            false => (member.id, self.failures.get(&member.id).map_or(1, |count| count.saturating_add(1))),
        });
        self.failures = counts.collect();
        self.previous = Some(status);
    }

    /// `None` for a server that does not vote.
    pub fn verdict(&self, id: u64) -> Option<Verdict> {
        Some(match *self.failures.get(&id)? {
            0 => Verdict::Up,
            1..FAILED_CHECKS_MAX => Verdict::Undecided,
            _ => Verdict::Down,
        })
    }
}

fn follows(member: &MemberStatus, previous: &Status) -> bool {
    // A server that takes no entries cannot answer reads. One behind a firewall is still heard, asking for votes.
    let matched_before = previous.members.iter().find(|it| it.id == member.id).and_then(|it| it.matched);
    let is_stuck = member.matched == matched_before && lags(member, previous);
    member.heard_ago.is_some_and(|ago| ago <= SILENCE_MAX) && !member.is_restoring && !is_stuck
}

fn lags(member: &MemberStatus, previous: &Status) -> bool {
    member.matched.is_some_and(|at| at < previous.last_index)
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Down, Undecided, Up};
    use super::*;

    /// Each check has the seconds since the follower was heard, and how many of nine entries it has.
    fn verdicts<const N: usize>(checks: [(u64, u64); N]) -> [Verdict; N] {
        let mut liveness = Liveness::default();
        checks.map(|(silent_secs, matched)| {
            let heard_ago = Some(Duration::from_secs(silent_secs));
            let member = MemberStatus { id: 2, is_voter: true, matched: Some(matched), is_restoring: false, heard_ago };
            liveness.check(Status {
                id: 1,
                leader: Some(1),
                term: 1,
                last_index: 9,
                applied_index: 9,
                members: vec![member],
            });
            liveness.verdict(2).unwrap()
        })
    }

    #[test]
    fn a_silent_server_is_down_after_three_checks_and_up_at_once() {
        assert_eq!(verdicts([(0, 9), (2, 9), (3, 9), (4, 9), (0, 9)]), [Up, Undecided, Undecided, Down, Up]);
    }

    #[test]
    fn a_new_leader_does_not_count_the_silence_between_followers() {
        assert_eq!(verdicts([(600, 0), (0, 9)]), [Undecided, Up]);
    }

    #[test]
    fn a_server_that_is_heard_must_also_take_entries() {
        assert_eq!(verdicts([(0, 5), (0, 5), (0, 5), (0, 6), (0, 9)]), [Undecided, Undecided, Down, Undecided, Up]);
    }
}
