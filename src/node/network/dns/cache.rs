//! Cache of upstream responses. Pure: the caller passes the time.

use std::collections::HashMap;
use std::time::Duration;

/// Size limit of one generation: 8 MiB for both.
const GENERATION_BYTES_MAX: usize = 4 << 20;
/// Overhead of an entry in bytes.
const ENTRY_BYTES: usize = 200;

/// Cache settings. Times are in seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    pub success_max: u32,
    pub denial_max: u32,
    /// Minimum TTL.
    pub success_min: u32,
    pub denial_min: u32,
    pub failure: u32,
    /// How long an expired response is served while no upstream server responds.
    pub stale: u32,
    pub entries_max: usize,
}

impl Rules {
    /// The default of k3s: `cache 30`.
    pub(crate) fn up_to(secs: u32) -> Self {
        Self {
            success_max: secs,
            denial_max: secs,
            success_min: 5.min(secs),
            denial_min: 5.min(secs),
            failure: 5.min(secs),
            stale: 0,
            entries_max: 10_000,
        }
    }
}

/// The cache key: the parts of a query that affect the response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Question {
    pub name: String,
    pub kind: u16,
    /// Flags of the query that change the answer.
    pub flags: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Success,
    /// There is no such name, or no record of this type.
    Denial,
    Failure,
}

/// The kind and TTL of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    pub kind: Kind,
    pub secs: u32,
}

/// A cache hit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub answer: Vec<u8>,
    /// Time since the response was cached.
    pub age_secs: u32,
}

#[derive(Clone)]
struct Entry {
    answer: Box<[u8]>,
    at: Duration,
    until: Duration,
}

/// Two generations: when the younger one is full, it replaces the older one.
pub struct Cache {
    rules: Rules,
    young: HashMap<Question, Entry>,
    young_bytes: usize,
    old: HashMap<Question, Entry>,
}

impl Cache {
    pub fn new(rules: Rules) -> Self {
        Self { rules, young: HashMap::new(), young_bytes: 0, old: HashMap::new() }
    }

    /// The cached response, unless it has expired.
    pub fn get(&self, question: &Question, now: Duration) -> Option<Found> {
        self.find(question, now, Duration::ZERO)
    }

    /// An expired response, as a fallback.
    pub(crate) fn get_stale(&self, question: &Question, now: Duration) -> Option<Found> {
        self.find(question, now, Duration::from_secs(self.rules.stale.into()))
    }

    fn find(&self, question: &Question, now: Duration, grace: Duration) -> Option<Found> {
        let entry = self.young.get(question).or_else(|| self.old.get(question))?;
        let age_secs = u32::try_from(now.saturating_sub(entry.at).as_secs()).unwrap_or(u32::MAX);
        (now < entry.until + grace).then(|| Found { answer: entry.answer.to_vec(), age_secs })
    }

    pub fn put(&mut self, question: Question, answer: &[u8], lifetime: Lifetime, now: Duration) {
        let rules = &self.rules;
        let secs = match lifetime.kind {
            Kind::Success => lifetime.secs.max(rules.success_min).min(rules.success_max),
            Kind::Denial => lifetime.secs.max(rules.denial_min).min(rules.denial_max),
            Kind::Failure => rules.failure,
        };
        // A failure must not replace a response that can be served stale.
        if secs == 0 || (lifetime.kind == Kind::Failure && self.get_stale(&question, now).is_some()) {
            return;
        }
        let bytes = answer.len() + question.name.len() + ENTRY_BYTES;
        let is_full = self.young_bytes + bytes > GENERATION_BYTES_MAX || self.young.len() * 2 >= rules.entries_max;
        if is_full {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += bytes;
        let until = now + Duration::from_secs(secs.into());
        self.young.insert(question, Entry { answer: answer.into(), at: now, until });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn about(name: &str) -> Question {
        Question { name: name.into(), kind: 1, flags: 0 }
    }

    fn at(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    const fn good(secs: u32) -> Lifetime {
        Lifetime { kind: Kind::Success, secs }
    }

    #[test]
    fn ttls_are_clamped() {
        let mut cache = Cache::new(Rules::up_to(30));
        cache.put(about("long"), b"x", good(300), at(0));
        cache.put(about("short"), b"y", good(1), at(0));
        assert_eq!(cache.get(&about("long"), at(29)), Some(Found { answer: b"x".to_vec(), age_secs: 29 }));
        assert_eq!(cache.get(&about("long"), at(30)), None);
        assert!(cache.get(&about("short"), at(4)).is_some() && cache.get(&about("short"), at(5)).is_none());
    }

    #[test]
    fn stale_responses_are_served_if_configured() {
        let mut cache = Cache::new(Rules { stale: 3600, ..Rules::up_to(30) });
        cache.put(about("a"), b"x", good(30), at(0));
        cache.put(about("a"), b"no", Lifetime { kind: Kind::Failure, secs: 0 }, at(60));
        assert_eq!(cache.get(&about("a"), at(60)), None);
        assert_eq!(cache.get_stale(&about("a"), at(60)).unwrap().answer, b"x");
        assert_eq!(cache.get_stale(&about("a"), at(4_000)), None);
    }

    #[test]
    fn cache_size_is_limited() {
        let mut cache = Cache::new(Rules { entries_max: 100, ..Rules::up_to(30) });
        (0..1_000).for_each(|n| cache.put(about(&n.to_string()), b"x", good(30), at(0)));
        assert!(cache.young.len() + cache.old.len() <= 100);
        assert!(cache.get(&about("999"), at(1)).is_some() && cache.get(&about("0"), at(1)).is_none());
        let mut cache = Cache::new(Rules::up_to(30));
        (0..1_000).for_each(|n| cache.put(about(&n.to_string()), &[0; 60_000], good(30), at(0)));
        assert!(cache.young_bytes <= GENERATION_BYTES_MAX && cache.old.len() < 100);
    }
}
