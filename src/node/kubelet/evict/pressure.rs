//! Node pressure conditions. A condition stays for a while after its threshold is no longer met, so that evicted pods
//! are not rescheduled immediately.

use std::time::Duration;

use parking_lot::Mutex;

use super::signals::Shared;
use crate::node::status::Pressure;

/// Set by the eviction loops, read by node status and pod admission. Times are monotonic.
#[derive(Debug)]
pub struct Pressures {
    last: Mutex<Last>,
    transition: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct Last {
    memory: Condition,
    disk: Condition,
    pids: Condition,
}

#[derive(Clone, Copy, Debug, Default)]
struct Condition {
    /// A threshold was met at the last check.
    is_met: bool,
    met_at: Option<Duration>,
}

impl Last {
    fn of(&mut self, shared: Shared) -> &mut Condition {
        match shared {
            Shared::Memory => &mut self.memory,
            Shared::Disk | Shared::Inodes => &mut self.disk,
            Shared::Pids => &mut self.pids,
        }
    }
}

impl Pressures {
    pub fn lasting(transition: Duration) -> Self {
        Self { last: Mutex::default(), transition }
    }

    /// Records the resources whose thresholds are met at `now`.
    pub fn note(&self, short: impl IntoIterator<Item = Shared>, now: Duration) {
        self.note_of(&[Shared::Memory, Shared::Disk, Shared::Pids], short, now);
    }

    /// As [`Self::note`], after a check of only some resources.
    pub(super) fn note_of(&self, checked: &[Shared], short: impl IntoIterator<Item = Shared>, now: Duration) {
        let mut last = self.last.lock();
        for &shared in checked {
            last.of(shared).is_met = false;
        }
        for shared in short {
            *last.of(shared) = Condition { is_met: true, met_at: Some(now) };
        }
    }

    /// Lets the conditions of the previous process last as if their thresholds had just been met.
    pub(crate) fn resume(&self, short: impl IntoIterator<Item = Shared>, now: Duration) {
        let mut last = self.last.lock();
        short.into_iter().for_each(|shared| last.of(shared).met_at = Some(now));
    }

    pub fn at(&self, now: Duration) -> Pressure {
        let last = *self.last.lock();
        let lasts = |it: Condition| it.is_met || it.met_at.is_some_and(|at| now.saturating_sub(at) < self.transition);
        Pressure { memory: lasts(last.memory), disk: lasts(last.disk), pids: lasts(last.pids) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_outlasts_its_cause() {
        let (pressures, secs) = (Pressures::lasting(Duration::from_secs(300)), Duration::from_secs);
        assert_eq!(pressures.at(secs(400)), Pressure::default());
        pressures.note([Shared::Memory], secs(400));
        pressures.note([], secs(410));
        assert!(pressures.at(secs(699)).memory && !pressures.at(secs(699)).disk);
        assert!(!pressures.at(secs(700)).memory);
    }

    #[test]
    fn a_check_of_the_disks_does_not_end_memory_pressure() {
        let pressures = Pressures::lasting(Duration::ZERO);
        pressures.note_of(&[Shared::Memory], [Shared::Memory], Duration::ZERO);
        pressures.note_of(&[Shared::Disk], [], Duration::from_secs(1));
        assert!(pressures.at(Duration::from_secs(2)).memory);
    }
}
