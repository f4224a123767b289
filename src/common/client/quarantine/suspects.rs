//! Decides from a series of crashes which objects have caused them.

use std::fmt;

use serde::{Deserialize, Serialize};

use skiff_object::ObjectRef;

/// Once could be the chance of a `kill -9`, and on a busy server twice could.
const STRIKES_TO_SKIP: u32 = 3;
/// Beyond this, the oldest are forgotten.
const SUSPECTS_MAX: usize = 256;

/// The work of a component on one version of an object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Work {
    pub component: String,
    pub key: String,
    pub version: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Suspects {
    suspects: Vec<Suspect>,
    /// Since the last long run, or the last culprit.
    crashes: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct Suspect {
    work: Work,
    strikes: u32,
    /// By this process.
    #[serde(skip)]
    is_reported: bool,
}

impl Work {
    pub fn on(component: &str, object: &ObjectRef) -> Self {
        // With a generation, a new status is no new version.
        let version = match object.meta().generation {
            0 => format!("{} r{}", object.meta().uid(), object.revision()),
            generation => format!("{} g{generation}", object.meta().uid()),
        };
        Self { component: component.into(), key: object.key().as_str().into(), version }
    }

    fn has_subject_of(&self, other: &Self) -> bool {
        self.key == other.key && self.component == other.component
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.key, self.component)
    }
}

impl Suspects {
    pub const fn new() -> Self {
        Self { suspects: Vec::new(), crashes: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.suspects.is_empty()
    }

    pub fn unexplained_crashes(&self) -> u32 {
        self.crashes
    }

    pub fn is_skipped(&self, work: &Work) -> bool {
        self.suspects.iter().any(|it| it.is_culprit() && it.work == *work)
    }

    /// Returns whether this is the first call for `work`.
    pub fn mark_reported(&mut self, work: &Work) -> bool {
        let suspect = self.suspects.iter_mut().find(|it| it.work == *work);
        suspect.is_some_and(|it| !std::mem::replace(&mut it.is_reported, true))
    }

    /// A crash speaks against the work that was `unfinished`, and for all other suspects.
    pub fn count_crash(&mut self, unfinished: Vec<Work>) {
        self.crashes = self.crashes.saturating_add(1);
        self.suspects.retain_mut(|it| {
            let has_alibi = !it.is_culprit() && !unfinished.iter().any(|work| work.has_subject_of(&it.work));
            it.strikes = it.strikes.saturating_sub(has_alibi.into());
            it.strikes > 0
        });
        unfinished.into_iter().for_each(|work| self.count_panic(work));
    }

    /// Strikes outlast a change of the object. So a change that has not helped costs only one more crash.
    pub fn count_panic(&mut self, work: Work) {
        let known = self.suspects.iter().position(|it| it.work.has_subject_of(&work));
        let strikes = known.map_or(0, |index| self.suspects.remove(index).strikes).saturating_add(1);
        if strikes >= STRIKES_TO_SKIP {
            self.crashes = 0;
        }
        if self.suspects.len() >= SUSPECTS_MAX {
            self.suspects.remove(0);
        }
        self.suspects.push(Suspect { work, strikes, is_reported: false });
    }

    /// After a long run, forgets all but the culprits. Returns whether there was anything to forget.
    pub fn acquit(&mut self) -> bool {
        let before = (self.suspects.len(), std::mem::take(&mut self.crashes));
        self.suspects.retain(Suspect::is_culprit);
        before != (self.suspects.len(), 0)
    }
}

impl Suspect {
    fn is_culprit(&self) -> bool {
        self.strikes >= STRIKES_TO_SKIP
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(key: &str, version: &str) -> Work {
        Work { component: "scheduler".into(), key: key.into(), version: version.into() }
    }

    /// Each crash is the keys that were in work, separated by commas.
    fn after(crashes: &str) -> Suspects {
        let mut suspects = Suspects::new();
        for crash in crashes.split(' ') {
            suspects.count_crash(crash.split(',').filter(|key| *key != "-").map(|key| work(key, "1")).collect());
        }
        suspects
    }

    #[test]
    fn bystanders_of_crashes_are_not_skipped() {
        let suspects = after("- bad,busy bad bad,busy - busy - busy");
        assert!(suspects.is_skipped(&work("bad", "1")));
        assert!(!suspects.is_skipped(&work("busy", "1")));
        assert_eq!(suspects.unexplained_crashes(), 4);
    }

    #[test]
    fn a_changed_culprit_gets_one_more_chance() {
        let mut suspects = after("bad bad bad,other");
        assert!(suspects.acquit() && !suspects.acquit());
        assert!(suspects.is_skipped(&work("bad", "1")) && !suspects.is_skipped(&work("bad", "2")));

        suspects.count_crash(vec![work("bad", "2")]);
        assert!(suspects.is_skipped(&work("bad", "2")));
    }
}
