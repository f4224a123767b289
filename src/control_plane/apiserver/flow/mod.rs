//! API Priority and Fairness: limits concurrency and queues requests fairly.
//!
//! The first matching FlowSchema selects a request's priority level (`matching`). A level has seats (`shares`) and
//! queues (`queues`). A request takes seats according to its estimated work (`width`). Without free seats it is queued
//! or rejected. The lists of nodes first wait for a turn (`pace`).
//!
//! This applies to all HTTP requests except long-running ones (exec, logs, proxy), and to the initialization of
//! watches. In-process components bypass it: each loop waits for its response, which bounds their concurrency.
//!
//! Matches are cached in a lock-free table, keyed by a hash of the request attributes. A level's lock is held for a few
//! dozen instructions at the start and end of a request.

pub mod bootstrap;
mod config;
mod controller;
mod counters;
mod demand;
mod dropped;
mod estimate;
mod level;
mod matching;
mod pace;
mod queues;
mod report;
mod shares;
mod shuffle;
#[cfg(test)]
mod tests;
mod width;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::Notify;

use skiff_base::clock::ClockRef;
use skiff_store::Store;

use super::metrics::Metrics;
use config::{Config, Method};
use estimate::WorkEstimator;
use level::{Level, Running};
use pace::Pace;
use queues::Arrival;
use skiff_base::metrics::{Gauge, GaugeGuard};

pub use controller::start;
pub use level::Refused;
pub use matching::Digest;
pub(crate) use pace::give_way;
pub(crate) use width::Width;

/// Maximum number of watches and other long-running requests.
pub(crate) const LONG_RUNNING_MAX: usize = 20_000;
/// The same for nodes, which are counted apart: 30 for each of 5,000. An agent holds about ten.
pub(crate) const NODES_LONG_RUNNING_MAX: usize = 150_000;

/// Who makes a long-running request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    Admin,
    /// A kubelet or service proxy.
    Node,
    Other,
}
/// The interval of borrowing adjustments, while there are requests.
const ADJUST_EVERY: Duration = Duration::from_secs(10);
/// Maximum size of a match cache key. Only users with very many groups exceed it.
const KEY_BYTES_MAX: usize = 1_024;
/// Slots in the match cache; a power of two.
const MATCHES: usize = 4_096;

/// The workload class of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    Read,
    Write,
    LongRunning,
}

pub struct Flow {
    clock: ClockRef,
    /// Seats of all levels together.
    total: u32,
    active: ArcSwap<ActiveConfig>,
    /// Held while changing `active`.
    changing: Mutex<()>,
    hasher: RandomState,
    /// The time of the next borrowing adjustment, in milliseconds.
    adjust_at: AtomicU64,
    /// The fair fraction of demand that each level gets, as `f64` bits.
    fair: AtomicU64,
    timer: Arc<Notify>,
    estimates: WorkEstimator,
    pub(crate) pace: Pace,
    inflight: [Arc<Gauge>; 3],
    inqueue: [Arc<Gauge>; 2],
    long_running: Arc<AtomicUsize>,
    nodes_long_running: Arc<AtomicUsize>,
}

/// The current configuration.
struct ActiveConfig {
    config: Config,
    levels: Vec<Arc<Level>>,
    classes: Vec<Arc<Class>>,
    /// Upper bits of a request's hash, and its class in the lower sixteen.
    matches: Box<[AtomicU64]>,
}

/// A cache key: strings separated by a byte that none of them contains.
struct MatchKey {
    bytes: [u8; KEY_BYTES_MAX],
    len: usize,
}

impl MatchKey {
    fn add(&mut self, piece: &str) -> Option<()> {
        let end = self.len + piece.len();
        self.bytes.get_mut(self.len..end)?.copy_from_slice(piece.as_bytes());
        *self.bytes.get_mut(end)? = 0xff;
        self.len = end + 1;
        Some(())
    }
}

/// A request's classification: a schema and its level.
pub struct Class {
    pub schema_uid: HeaderValue,
    pub level_uid: HeaderValue,
    schema: Box<str>,
    level: Arc<Level>,
    counters: usize,
    method: Option<Method>,
    /// Distinguishes its flow hashes from those of other schemas.
    seed: u64,
}

/// Permission to execute a request, released on drop.
pub struct Seat {
    running: Option<Running>,
    _counted: GaugeGuard,
    _long: Option<LongRunningGuard>,
}

/// Counts one long-running request.
struct LongRunningGuard(Arc<AtomicUsize>);

impl Drop for LongRunningGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Seat {
    /// Releases the seats of an initialized watch. It still counts as open.
    pub fn settle(&mut self) {
        self.running = None;
    }
}

impl Flow {
    /// Starts with `total` seats and only the mandatory configuration.
    pub fn new(total: u32, metrics: &Metrics, store: Store, clock: ClockRef) -> Self {
        let gauge = |kind| metrics.inflight.with(&[kind]);
        let empty =
            ActiveConfig { config: Config::default(), levels: vec![], classes: vec![], matches: Box::default() };
        let flow = Self {
            total: total.max(1),
            active: ArcSwap::from_pointee(empty),
            changing: Mutex::default(),
            hasher: RandomState::new(),
            adjust_at: AtomicU64::new(0),
            fair: AtomicU64::new(0),
            timer: Arc::default(),
            estimates: WorkEstimator::new(store, clock.clone()),
            pace: Pace::default(),
            inflight: [gauge("readOnly"), gauge("mutating"), gauge("longRunning")],
            inqueue: ["readOnly", "mutating"].map(|kind| metrics.inqueue.with(&[kind])),
            long_running: Arc::default(),
            nodes_long_running: Arc::default(),
            clock,
        };
        flow.configure(Config::read([], []));
        flow
    }

    /// Classifies a request.
    pub(crate) fn class(&self, digest: &Digest<'_>) -> Arc<Class> {
        let active = self.active.load();
        let hash = self.hash_of(digest);
        let place = hash.map(|hash| (hash, &active.matches[hash as usize % MATCHES]));
        if let Some((hash, place)) = place {
            let known = place.load(Ordering::Relaxed);
            if known != 0 && known >> 16 == hash >> 16 {
                return active.classes[(known & 0xffff) as usize].clone();
            }
        }
        let found = digest.find(&active.config);
        if let (Some((hash, place)), Ok(short)) = (place, u16::try_from(found)) {
            place.store(hash & !0xffff | u64::from(short), Ordering::Relaxed);
        }
        active.classes[found].clone()
    }

    /// Waits for seats for a request that arrived at `now`, for at most a quarter of its timeout.
    pub async fn enter(
        &self,
        class: &Arc<Class>,
        digest: &Digest<'_>,
        load: Load,
        width: Width,
        now: Duration,
        limit: Duration,
    ) -> Result<Seat, Refused> {
        self.adjust_if_due(now);
        let flow = digest.flow(class.method);
        let arrival = Arrival { hash: class.seed ^ self.hash_bytes(flow.as_bytes()), width };
        let deadline = now + (limit / 4).min(Duration::from_secs(60));
        let running = {
            let _waits = self.inqueue[usize::from(load == Load::Write)].clone().hold();
            class.level.enter(now, deadline, class.counters, arrival, flow).await?
        };
        Ok(Seat { running: Some(running), _counted: self.count(load), _long: None })
    }

    /// Admits a long-running request. Administrators are exempt from the limit, so that they can repair the cluster.
    pub fn last(&self, seat: Option<Seat>, requester: Requester) -> Result<Seat, Refused> {
        let (count, max) = match requester {
            Requester::Admin => (&self.long_running, usize::MAX),
            Requester::Node => (&self.nodes_long_running, NODES_LONG_RUNNING_MAX),
            Requester::Other => (&self.long_running, LONG_RUNNING_MAX),
        };
        let open = count.fetch_add(1, Ordering::Relaxed);
        let long = Some(LongRunningGuard(count.clone()));
        if open >= max {
            return Err(Refused { retry_secs: 1 });
        }
        let running = seat.and_then(|seat| seat.running);
        Ok(Seat { running, _counted: self.count(Load::LongRunning), _long: long })
    }

    /// The number of in-flight requests, excluding long-running ones.
    pub(crate) fn in_flight(&self) -> i64 {
        self.inflight[..2].iter().map(|gauge| gauge.get()).sum()
    }

    fn count(&self, load: Load) -> GaugeGuard {
        self.inflight[load as usize].clone().hold()
    }

    pub(crate) fn estimates(&self) -> &WorkEstimator {
        &self.estimates
    }

    /// Hashes the attributes that classify a request, or returns `None` if they are too long. They are concatenated
    /// first, because hashing many small pieces is several times slower.
    fn hash_of(&self, digest: &Digest<'_>) -> Option<u64> {
        let mut key = MatchKey { bytes: [0; KEY_BYTES_MAX], len: 0 };
        key.add(&digest.user.name)?;
        digest.user.groups.iter().try_for_each(|group| key.add(group))?;
        key.add("")?;
        key.add(digest.verb)?;
        match digest.target {
            Some(target) => {
                let pieces = [&target.group, &target.resource, &target.subresource, &target.namespace];
                pieces.into_iter().try_for_each(|piece| key.add(piece))?;
            }
            None => key.add(digest.path)?,
        }
        Some(self.hash_bytes(&key.bytes[..key.len]))
    }

    fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(bytes);
        hasher.finish()
    }

    /// Applies a new configuration. Remaining levels keep their queues. A removed level is dropped after its last
    /// request.
    fn configure(&self, config: Config) {
        let _turn = self.changing.lock();
        let old = self.active.load();
        let shares: Vec<_> = config.levels.iter().map(|level| level.shares).collect();
        let mut levels = Vec::with_capacity(config.levels.len());
        for (level, bounds) in config.levels.iter().zip(shares::bounds(self.total, &shares)) {
            let known = old.levels.iter().find(|known| *known.name == level.name);
            let running =
                known.cloned().unwrap_or_else(|| Arc::new(Level::new(level, self.clock.clone(), self.timer.clone())));
            running.configure(level, bounds, known.is_none());
            running.retain_counters(|name| config.schemas.iter().any(|(schema, _)| schema.metadata.name == name));
            levels.push(running);
        }
        let uid = |uid: &str| HeaderValue::from_str(uid).unwrap_or(HeaderValue::from_static(""));
        let class = |(schema, level): &(config::Schema, usize)| {
            Arc::new(Class {
                schema_uid: uid(&schema.metadata.uid),
                level_uid: uid(&config.levels[*level].uid),
                schema: schema.metadata.name.as_str().into(),
                counters: levels[*level].counters_index(&schema.metadata.name),
                level: levels[*level].clone(),
                method: schema.spec.distinguisher_method,
                seed: self.hash_bytes(schema.metadata.name.as_bytes()),
            })
        };
        let classes = config.schemas.iter().map(class).collect();
        let matches = (0..MATCHES).map(|_| AtomicU64::new(0)).collect();
        self.active.store(Arc::new(ActiveConfig { config, levels, classes, matches }));
    }

    /// Adjusts borrowing if it is due. The next request triggers this, so no timer is needed.
    fn adjust_if_due(&self, now: Duration) {
        let (now_ms, every) = (now.as_millis() as u64, ADJUST_EVERY.as_millis() as u64);
        let due = self.adjust_at.load(Ordering::Relaxed);
        let take = || self.adjust_at.compare_exchange(due, now_ms + every, Ordering::AcqRel, Ordering::Relaxed);
        if now_ms < due || take().is_err() {
            return;
        }
        let periods = 1 + (now_ms - due) / every;
        let active = self.active.load();
        let periods = u32::try_from(periods).unwrap_or(u32::MAX);
        let claims: Vec<_> = active.levels.iter().map(|level| level.claim(now, periods)).collect();
        let (seats, fair) = shares::divide(&claims);
        self.fair.store(fair.to_bits(), Ordering::Relaxed);
        for (level, seats) in active.levels.iter().zip(seats) {
            level.set_limit(now, seats);
        }
    }
}

impl Class {
    /// Maximum seats per request; 0 means no limit.
    pub(crate) fn width_max(&self) -> u32 {
        self.level.width_max()
    }
}
