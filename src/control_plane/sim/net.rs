//! A simulated network: messages are delayed, lost, duplicated and reordered, and links may fail in one direction.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::rng::SimRng;
use super::trace::Trace;
use skiff_base::service::Scope;
use skiff_store::{Network, NetworkError, PeerRequest, Store};

/// Timeout of a request without response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Clones are the same network.
#[derive(Clone)]
pub struct SimNet(Arc<Mutex<Inner>>);

struct Inner {
    homes: BTreeMap<u64, ServerHandle>,
    /// Blocked links, from the first server to the second.
    blocked: BTreeSet<(usize, usize)>,
    conditions: LinkConditions,
    rng: SimRng,
    trace: Trace,
    /// Runs duplicated messages.
    duplicate_scope: Scope,
}

/// A process that handles requests.
#[derive(Clone)]
pub struct ServerHandle {
    pub place: usize,
    pub store: Store,
    pub scope: Scope,
}

/// The conditions on all links.
#[derive(Clone, Debug)]
pub struct LinkConditions {
    pub delay_micros: Range<u64>,
    pub lost_percent: u64,
    pub twice_percent: u64,
}

impl Default for LinkConditions {
    fn default() -> Self {
        Self { delay_micros: 100..1_500, lost_percent: 0, twice_percent: 0 }
    }
}

impl SimNet {
    pub fn new(rng: SimRng, trace: Trace, duplicate_scope: Scope) -> Self {
        let (homes, blocked) = (BTreeMap::new(), BTreeSet::new());
        Self(Arc::new(Mutex::new(Inner {
            homes,
            blocked,
            conditions: LinkConditions::default(),
            rng,
            trace,
            duplicate_scope,
        })))
    }

    /// The network as seen by the server at `place`.
    pub fn port(&self, place: usize) -> Arc<dyn Network> {
        Arc::new(Port { place, net: self.clone() })
    }

    pub fn settle(&self, id: u64, home: ServerHandle) {
        self.0.lock().homes.insert(id, home);
    }

    /// Disconnects the process at `place`.
    pub fn leave(&self, place: usize) {
        self.0.lock().homes.retain(|_, home| home.place != place);
    }

    pub(crate) fn home(&self, id: u64) -> Option<ServerHandle> {
        self.0.lock().homes.get(&id).cloned()
    }

    pub(crate) fn set_conditions(&self, conditions: LinkConditions) {
        self.0.lock().conditions = conditions;
    }

    pub(crate) fn block(&self, from: usize, to: usize) {
        self.0.lock().blocked.insert((from, to));
    }

    pub(crate) fn unblock_all(&self) {
        self.0.lock().blocked.clear();
    }

    fn delay(&self) -> Duration {
        let inner = self.0.lock();
        Duration::from_micros(inner.rng.within(inner.conditions.delay_micros.clone()))
    }

    /// Whether the first server can currently reach the second.
    fn passes(&self, from: usize, to: usize) -> bool {
        let inner = self.0.lock();
        !inner.rng.percent(inner.conditions.lost_percent) && !inner.blocked.contains(&(from, to))
    }

    fn twice(&self) -> bool {
        let inner = self.0.lock();
        inner.rng.percent(inner.conditions.twice_percent)
    }

    /// Sends a request to the process at `id` and waits for its response.
    async fn deliver(
        &self,
        from: usize,
        to: u64,
        ask: PeerRequest,
        body: &Bytes,
    ) -> Option<Result<Bytes, NetworkError>> {
        let home = self.home(to)?;
        let sum = body.iter().fold(0u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(u64::from(*byte)));
        self.0.lock().trace.numbers([3, from as u64, home.place as u64, sum]);
        let (answer, answered) = oneshot::channel();
        let (store, body) = (home.store, body.clone());
        home.scope.spawn("answer", async move {
            let response = store.answer(ask, &body);
            let refused = |error: skiff_store::BadQuestion| NetworkError::Refused { id: to, why: error.to_string() };
            let _ = answer.send(response.map_err(refused)); // the caller may have timed out
        });
        answered.await.ok()
    }

    fn place_of(&self, id: u64) -> Option<usize> {
        self.0.lock().homes.get(&id).map(|home| home.place)
    }
}

struct Port {
    place: usize,
    net: SimNet,
}

impl Port {
    async fn ask(place: usize, net: SimNet, to: u64, ask: PeerRequest, body: Bytes) -> Result<Bytes, NetworkError> {
        let lost = |why: &str| NetworkError::Unreachable { id: to, why: why.to_owned() };
        let late = || async {
            tokio::time::sleep(REQUEST_TIMEOUT).await;
            Err(lost("no answer"))
        };
        if net.twice() {
            let (again, body, duplicate_scope) = (net.clone(), body.clone(), net.0.lock().duplicate_scope.clone());
            duplicate_scope.spawn("copy", async move {
                tokio::time::sleep(again.delay() * 3).await;
                if again.place_of(to).is_some_and(|there| again.passes(place, there)) {
                    again.deliver(place, to, ask, &body).await;
                }
            });
        }
        tokio::time::sleep(net.delay()).await;
        let Some(there) = net.place_of(to) else { return Err(lost("connection refused")) };
        if !net.passes(place, there) {
            return late().await;
        }
        let Ok(answer) = tokio::time::timeout(REQUEST_TIMEOUT, net.deliver(place, to, ask, &body)).await else {
            return Err(lost("no answer"));
        };
        let Some(answer) = answer else { return Err(lost("connection reset")) };
        tokio::time::sleep(net.delay()).await;
        if !net.passes(there, place) {
            return late().await;
        }
        answer
    }
}

impl Network for Port {
    fn ask(&self, to: u64, ask: PeerRequest, body: Bytes) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
        Box::pin(Self::ask(self.place, self.net.clone(), to, ask, body))
    }
}
