//! What a node remembers of a copy's link, for the advice to the protocol. Pure.
//!
//! Forgetting it, as at a restart of skiff, only delays a step.

use std::time::Duration;

use skiff_base::backoff::Backoff;
use skiff_replication::local::Link;
use skiff_replication::record::LinkId;

/// The peer has to hear of the record and to connect within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Each attempt to join writes to the store, so a closed port must not cause many.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// DRBD also gives a link up if the peer still has an earlier secret, which the next attempt mends.
const REFUSALS_MIN: u32 = 3;
const REFUSED_RETRY: Duration = Duration::from_secs(600);

/// All times are on the monotonic clock.
#[derive(Debug, Default)]
pub struct LinkMemory {
    /// This node has asked for the link, and has not ended it.
    asked: Option<LinkId>,
    connecting_since: Option<Duration>,
    /// The attempts since the last connection, and the end of the last one.
    failures: (u32, Duration),
    /// How often DRBD has given up this link before it was connected.
    refusals: Option<(LinkId, u32)>,
}

impl LinkMemory {
    pub fn note_connect(&mut self, link: LinkId) {
        self.asked = Some(link);
    }

    /// This node ends the link.
    pub fn note_disconnect(&mut self, now: Duration) {
        if self.asked.take().is_some() && self.is_overdue(now) {
            self.failures = (self.failures.0 + 1, now);
        }
    }

    pub fn observe(&mut self, link: Link, now: Duration) {
        self.connecting_since = matches!(link, Link::Connecting(_)).then(|| self.connecting_since.unwrap_or(now));
        match link {
            Link::Connected(..) => *self = Self::default(),
            Link::Connecting(_) => (),
            Link::StandAlone => {
                let Some(refused) = self.asked.take() else { return };
                let earlier = self.refusals.filter(|(link, _)| *link == refused).map_or(0, |(_, count)| count);
                self.refusals = Some((refused, earlier + 1));
                self.failures = (self.failures.0 + 1, now);
            }
        }
    }

    pub fn is_overdue(&self, now: Duration) -> bool {
        self.connecting_since.is_some_and(|since| now >= since + CONNECT_TIMEOUT)
    }

    pub fn is_refused(&self, wanted: Option<LinkId>, now: Duration) -> bool {
        let is_repeated = self.refusals.is_some_and(|(link, count)| Some(link) == wanted && count >= REFUSALS_MIN);
        is_repeated && now < self.failures.1 + REFUSED_RETRY
    }

    /// Whether an attempt to join is due.
    pub fn may_try(&self, now: Duration) -> bool {
        now >= self.failures.1 + RETRY.delay(self.failures.0)
    }

    /// Whether a person should hear that the link does not come up.
    pub fn is_failing(&self) -> bool {
        self.failures.0 > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_replication::local::Replication;

    const LINK: LinkId = LinkId(1);

    fn at(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn attempts_on_a_closed_port_become_rarer_until_one_succeeds() {
        let mut memory = LinkMemory::default();
        for start in [0, 100] {
            memory.note_connect(LINK);
            memory.observe(Link::Connecting(LINK), at(start));
            assert!(!memory.is_overdue(at(start + 14)) && memory.is_overdue(at(start + 15)));
            memory.note_disconnect(at(start + 15));
            memory.observe(Link::StandAlone, at(start + 15));
        }
        assert!(memory.is_failing() && !memory.is_refused(Some(LINK), at(115)));
        assert!(!memory.may_try(at(118)) && memory.may_try(at(119)));

        memory.observe(Link::Connected(LINK, Replication::Source), at(120));
        assert!(!memory.is_failing() && memory.may_try(at(120)));
    }

    #[test]
    fn only_repeated_refusals_of_the_same_link_count_as_a_split() {
        let mut memory = LinkMemory::default();
        let mut refuse = |link| {
            memory.note_connect(link);
            memory.observe(Link::StandAlone, at(5));
            memory.is_refused(Some(LINK), at(5))
        };
        assert_eq!(
            [LINK, LINK, LinkId(2), LINK, LINK, LINK].map(&mut refuse),
            [false, false, false, false, false, true]
        );
        assert!(!memory.is_refused(Some(LinkId(2)), at(5)) && !memory.is_refused(Some(LINK), at(605)));
    }
}
