//! What a candidate knows of another machine that answers for a floating address. Pure.

use std::time::Duration;

use crate::netlink::Mac;

/// Answers for this long are a conflict. The kernel of a former holder stops sooner.
const LASTING: Duration = Duration::from_secs(6);
/// An answer confirms a heartbeat for this long.
const RECENT: Duration = Duration::from_millis(1_500);
/// A holder takes the other machine for gone after this silence, in which it has probed at least twice.
const SILENCE: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A machine that had the address first gets it back within this time. It may only have rebooted.
const OWNERSHIP: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy)]
struct Answers {
    mac: Mac,
    first: Duration,
    last: Duration,
}

#[derive(Default)]
pub struct OtherUser {
    answers: Option<Answers>,
    /// These are the answers of the last conflict in which this machine did not have the address.
    owner: Option<Answers>,
}

impl OtherUser {
    pub fn note(&mut self, mac: Mac, now: Duration) {
        // Two answers with a long silence between them, as around a pause of this process, show nothing that lasts.
        if self.conflict().is_none() {
            self.forget_old_answers(now);
        }
        // A machine with two interfaces answers from both, which must not change the report each time.
        self.answers.get_or_insert(Answers { mac, first: now, last: now }).last = now;
    }

    /// Attributes the answers so far to a member of the cluster that claims the address.
    ///
    /// The hardware address cannot tell, because a member may answer from another interface than that of its heartbeats.
    pub fn attribute_to_member(&mut self) {
        if let Some(answers) = &mut self.answers {
            answers.first = answers.last;
        }
    }

    /// Leaves the address to the machine that answers.
    pub fn give_way(&mut self, now: Duration) {
        let is_known = self.owner(now).is_some_and(|owner| self.answers.is_some_and(|it| it.mac == owner));
        if is_known || self.conflict().is_some() {
            self.owner = self.answers;
        }
    }

    pub fn forget_answers(&mut self) {
        self.answers = None;
    }

    pub fn forget_old_answers(&mut self, now: Duration) {
        self.answers.take_if(|answers| now > answers.last + SILENCE);
    }

    pub fn has_just_answered(&self, now: Duration) -> bool {
        self.answers.is_some_and(|answers| now <= answers.last + RECENT)
    }

    /// Whether a holder has a reason to probe. RFC 5227 forbids probes without one.
    pub fn is_suspected(&self, now: Duration) -> bool {
        self.answers.is_some() || self.owner(now).is_some()
    }

    /// The machine that had the address first.
    pub fn owner(&self, now: Duration) -> Option<Mac> {
        self.owner.filter(|owner| now <= owner.last + OWNERSHIP).map(|owner| owner.mac)
    }

    pub fn conflict(&self) -> Option<Mac> {
        self.answers.filter(|answers| answers.last >= answers.first + LASTING).map(|answers| answers.mac)
    }

    /// The time before the next probe. It is short at first, since an address of a former holder soon expires.
    pub fn pause(&self) -> Duration {
        self.answers.map_or(Duration::ZERO, |answers| PAUSE_MAX.min(answers.last - answers.first))
    }
}
