//! Aggregates and rate-limits events, like client-go's EventCorrelator.
//!
//! A repeated event increments a count. More than ten different messages with the same reason within ten minutes are
//! combined into one event. Each source may record a burst of 25 events about an object, then one every five minutes.
//!
//! It outlives the objects, so it keeps hashes instead of their names and messages.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use super::events::ObjectEvent;
use skiff_object::Timestamp;

const SIMILAR_MAX: usize = 10;
const SIMILAR_WITHIN: Duration = Duration::from_secs(600);
const BURST_MAX: f64 = 25.0;
const REFILL_PER_SEC: f64 = 1.0 / 300.0;
/// Maximum number of entries of each map. Beyond it, the least recently used quarter is removed.
const REMEMBERED_MAX: usize = 4096;
/// The default TTL of events: by then there is nothing to increment.
const RECORDED_FOR: Duration = Duration::from_secs(3600);
const SWEEP_EVERY_SECS: i64 = 60;

/// What to do with an event.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Correlation {
    /// Create an event with this message.
    New {
        id: Id,
        message: String,
    },
    /// Increment the count of an existing event.
    Again {
        id: Id,
        event_name: String,
        count: u64,
        message: String,
    },
    Drop,
}

/// Identifies equal events.
pub(super) type Id = u64;

#[derive(Default)]
pub(super) struct Correlator {
    recorded: BTreeMap<Id, RecordedEvent>,
    similar: BTreeMap<u64, Similar>,
    buckets: BTreeMap<u64, TokenBucket>,
    hasher: RandomState,
    swept_at_secs: i64,
}

struct RecordedEvent {
    event_name: String,
    count: u64,
    at: Timestamp,
}

struct Similar {
    messages: Vec<u64>,
    since: Timestamp,
}

struct TokenBucket {
    tokens: f64,
    at: Timestamp,
}

impl TokenBucket {
    fn tokens_at(&self, now: Timestamp) -> f64 {
        (self.tokens + now.since(self.at).as_secs_f64() * REFILL_PER_SEC).min(BURST_MAX)
    }
}

impl Correlator {
    /// `source` is the reporting component.
    pub fn correlate(&mut self, source: &str, event: &ObjectEvent, now: Timestamp) -> Correlation {
        self.evict_expired(now);
        let object = &event.regarding;
        let event_type = std::mem::discriminant(&event.kind);
        let group =
            self.hasher.hash_one((source, event_type, &object.kind, &object.namespace, &object.name, &object.uid));
        if !self.spend(group, now) {
            return Correlation::Drop;
        }
        let family = self.hasher.hash_one((group, &event.reason));
        let combined = self.is_one_of_many(family, self.hasher.hash_one(&event.message), now);
        let (id, message) = match combined {
            true => (family, format!("(combined from similar events): {}", event.message)),
            false => (self.hasher.hash_one((family, &object.field_path, &event.message)), event.message.clone()),
        };
        match self.recorded.get_mut(&id) {
            Some(recorded) => {
                recorded.count += 1;
                recorded.at = now;
                Correlation::Again { event_name: recorded.event_name.clone(), count: recorded.count, message, id }
            }
            None => Correlation::New { id, message },
        }
    }

    /// Records the name of a created event.
    pub fn written(&mut self, id: Id, event_name: &str, now: Timestamp) {
        self.recorded.insert(id, RecordedEvent { event_name: event_name.into(), count: 1, at: now });
    }

    /// Forgets an event that no longer exists, so that the next one is created.
    pub fn forget(&mut self, id: &Id) {
        self.recorded.remove(id);
    }

    fn spend(&mut self, about: u64, now: Timestamp) -> bool {
        let bucket = self.buckets.entry(about).or_insert(TokenBucket { tokens: BURST_MAX, at: now });
        bucket.tokens = bucket.tokens_at(now);
        bucket.at = now;
        let may = bucket.tokens >= 1.0;
        if may {
            bucket.tokens -= 1.0;
        }
        may
    }

    fn is_one_of_many(&mut self, family: u64, message: u64, now: Timestamp) -> bool {
        let fresh = || Similar { messages: Vec::new(), since: now };
        let similar = self.similar.entry(family).or_insert_with(fresh);
        if now.since(similar.since) > SIMILAR_WITHIN {
            *similar = fresh();
        }
        if !similar.messages.contains(&message) && similar.messages.len() <= SIMILAR_MAX {
            similar.messages.push(message);
        }
        similar.since = now;
        similar.messages.len() > SIMILAR_MAX
    }

    fn evict_expired(&mut self, now: Timestamp) {
        if (now.as_secs() - self.swept_at_secs).abs() >= SWEEP_EVERY_SECS {
            self.swept_at_secs = now.as_secs();
            self.recorded.retain(|_, recorded| now.since(recorded.at) <= RECORDED_FOR);
            self.similar.retain(|_, similar| now.since(similar.since) <= SIMILAR_WITHIN);
            // A full bucket is the same as none.
            self.buckets.retain(|_, bucket| bucket.tokens_at(now) < BURST_MAX);
        }

        make_room(&mut self.recorded, |recorded| recorded.at);
        make_room(&mut self.similar, |similar| similar.since);
        make_room(&mut self.buckets, |bucket| bucket.at);
    }
}

fn make_room<V>(entries: &mut BTreeMap<u64, V>, used_at: fn(&V) -> Timestamp) {
    if entries.len() < REMEMBERED_MAX {
        return;
    }
    let mut by_age: Vec<_> = entries.iter().map(|(key, value)| (used_at(value), *key)).collect();
    by_age.sort_unstable();
    for (_, key) in &by_age[..REMEMBERED_MAX / 4] {
        entries.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EventType;
    use skiff_object::view::Reference;

    fn event(message: &str) -> ObjectEvent {
        let regarding = Reference { kind: "Pod".into(), name: "web".into(), ..Reference::default() };
        ObjectEvent::new(regarding, EventType::Warning, "BackOff", message)
    }

    #[test]
    fn repeated_events_increase_the_count() {
        let mut correlator = Correlator::default();
        let now = Timestamp::from_secs(1000);
        let Correlation::New { id, .. } = correlator.correlate("kubelet", &event("a"), now) else {
            panic!("expected a new event")
        };
        correlator.written(id, "web.1", now);
        let Correlation::Again { event_name, count, .. } = correlator.correlate("kubelet", &event("a"), now) else {
            panic!("expected a repeated event")
        };
        assert_eq!((event_name.as_str(), count), ("web.1", 2));
        assert!(
            matches!(correlator.correlate("scheduler", &event("a"), now), Correlation::New { .. }),
            "different component"
        );
    }

    #[test]
    fn passing_objects_are_forgotten_and_do_not_lift_the_limit_of_a_noisy_one() {
        let mut correlator = Correlator::default();
        let sizes = |it: &Correlator| [it.recorded.len(), it.similar.len(), it.buckets.len()];
        let mut noisy_events = 0;
        for number in 0..2 * REMEMBERED_MAX as u64 {
            let now = Timestamp::from_secs(1000) + Duration::from_millis(number);
            let mut passing = event("a");
            passing.regarding.name = format!("pod-{number}");
            if let Correlation::New { id, .. } = correlator.correlate("kubelet", &passing, now) {
                correlator.written(id, "name", now);
            }
            noisy_events += usize::from(correlator.correlate("kubelet", &event("a"), now) != Correlation::Drop);
        }
        assert_eq!(noisy_events, 25);
        assert!(sizes(&correlator).iter().all(|size| *size <= REMEMBERED_MAX));

        correlator.correlate("kubelet", &event("a"), Timestamp::from_secs(5000));
        assert_eq!(sizes(&correlator), [0, 1, 1]);
    }

    #[test]
    fn similar_events_are_combined_and_rate_limited() {
        let mut correlator = Correlator::default();
        let now = Timestamp::from_secs(1000);
        let verdicts: Vec<_> =
            (0..30).map(|n| correlator.correlate("kubelet", &event(&format!("m{n}")), now)).collect();
        assert!(matches!(&verdicts[9], Correlation::New { message, .. } if message == "m9"));
        assert!(matches!(&verdicts[10], Correlation::New { message, .. } if message.starts_with("(combined")));
        assert_eq!(verdicts[25], Correlation::Drop);
    }
}
