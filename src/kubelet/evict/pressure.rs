//! Node pressure conditions. A condition stays for a while after its threshold is no longer met, so that evicted pods
//! are not rescheduled immediately.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::signals::Shared;
use crate::node::status::Pressure;

/// Set by the eviction loop, read by node status and pod admission. Times are monotonic.
#[derive(Debug)]
pub struct Pressures {
    last: Mutex<Last>,
    transition: Duration,
}

/// When thresholds were last met.
#[derive(Clone, Copy, Debug, Default)]
struct Last {
    memory: Option<Duration>,
    disk: Option<Duration>,
    pids: Option<Duration>,
    /// When they were last checked.
    noted: Duration,
}

impl Pressures {
    pub fn lasting(transition: Duration) -> Self {
        Self { last: Mutex::default(), transition }
    }

    /// Records the resources whose thresholds are met at `now`.
    pub fn note(&self, short: impl IntoIterator<Item = Shared>, now: Duration) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.noted = now;
        for shared in short {
            match shared {
                Shared::Memory => last.memory = Some(now),
                Shared::Disk | Shared::Inodes => last.disk = Some(now),
                Shared::Pids => last.pids = Some(now),
            }
        }
    }

    pub fn at(&self, now: Duration) -> Pressure {
        let last = *self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let lasts =
            |at: Option<Duration>| at.is_some_and(|at| at == last.noted || now.saturating_sub(at) < self.transition);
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
}
