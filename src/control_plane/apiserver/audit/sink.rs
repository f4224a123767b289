//! Audit event queues. In batch mode a slow disk or webhook delays no request: events that do not fit are dropped,
//! counted and logged. In blocking mode a request waits until its event is written.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::event::EventData;
use super::options::{Mode, Options, Truncate};
use super::policy::Level;
use super::throttle::Throttle;
use crate::metrics::Metrics;
use skiff_base::health::Fault;
use skiff_base::service::Scope;

/// Maximum queued bytes per writer.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Timeout for flushing at shutdown.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// How long a request waits for its event before it counts as lost.
const BLOCKING_MAX: Duration = Duration::from_secs(60);
/// Marks an event whose objects were removed.
pub(crate) const TRUNCATED: &str = "audit.k8s.io/truncated";

static EVENTS_LOST: Fault = Fault::error(
    "AuditEventsLost",
    "audit events cannot be written, and are lost",
    "Check the disk of the audit log, or the audit webhook. The server's log has the error.",
)
.after_secs(10);
static EVENTS_DROPPED: Fault = Fault::warning(
    "AuditEventsDropped",
    "audit events were dropped, because their writer is too slow",
    "Narrow the audit policy, or give the writer a larger buffer.",
);
/// Nothing shows that a writer has become fast enough, so a drop counts for this long.
const DROP_LIFETIME: Duration = Duration::from_secs(600);

/// An audit backend. It receives batches of events in order.
pub trait Writer: Send + 'static {
    fn name(&self) -> &'static str;
    /// Writes events, each a line of JSON without the newline.
    fn write(&mut self, batch: Vec<Arc<[u8]>>) -> impl Future<Output = Result<(), String>> + Send;
}

/// All writers' queues.
pub struct Sink {
    queues: Vec<Arc<Queue>>,
    metrics: Arc<Metrics>,
}

struct Queue {
    options: Options,
    waiting: Mutex<EventBuffer>,
    filled: Notify,
}

#[derive(Default)]
struct EventBuffer {
    events: VecDeque<Event>,
    bytes: usize,
    dropped: u64,
}

struct Event {
    text: Arc<[u8]>,
    /// Tells a blocked request whether the event was written.
    written: Option<oneshot::Sender<bool>>,
}

/// An event that its request waits for.
pub struct Pending {
    written: oneshot::Receiver<bool>,
    is_strict: bool,
}

impl Pending {
    /// Waits until the event is written or lost. Returns false if the request must fail.
    pub async fn settle(self) -> bool {
        let written = tokio::time::timeout(BLOCKING_MAX, self.written).await;
        matches!(written, Ok(Ok(true))) || !self.is_strict
    }
}

impl Sink {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self { queues: Vec::new(), metrics }
    }

    /// Sends all future events to `writer`.
    pub fn add(&mut self, writer: impl Writer, options: Options, scope: &Scope) {
        let queue = Arc::new(Queue { options, waiting: Mutex::default(), filled: Notify::new() });
        self.queues.push(queue.clone());
        let state = (queue, writer, self.metrics.clone(), scope.clone());
        scope.supervise_to_end("audit", state, |(queue, writer, metrics, scope)| {
            Box::pin(queue.run(writer, metrics, scope))
        });
    }

    pub(crate) fn count_level(&self, level: Level) {
        let name = format!("{level:?}");
        self.metrics.audit_levels.with(&[&name]).add(1);
    }

    /// Queues the event that `write` encodes from `facts`. Returns the writes to wait for.
    pub fn take(&self, level: Level, facts: &EventData, write: impl Fn(&EventData) -> Vec<u8>) -> Vec<Pending> {
        self.metrics.audit_events.with(&[]).add(1);
        let whole: Arc<[u8]> = write(facts).into();
        let mut pending = Vec::new();
        for queue in &self.queues {
            let fits = |event: &[u8]| queue.options.truncate.is_none_or(|limits| event.len() <= limits.event_bytes);
            let event = if fits(&whole) {
                whole.clone()
            } else {
                let small = if level >= Level::Request { write(&without_objects(facts)).into() } else { whole.clone() };
                if !fits(&small) {
                    self.metrics.audit_errors.with(&["truncate"]).add(1);
                    continue;
                }
                small
            };
            match queue.push(event) {
                Ok(awaited) => pending.extend(awaited),
                Err(Full) => self.metrics.audit_errors.with(&["buffered"]).add(1),
            }
        }
        pending
    }
}

fn without_objects(facts: &EventData) -> EventData {
    let mut small = EventData { request_object: None, response_object: None, ..facts.clone() };
    small.annotations.insert(TRUNCATED.into(), "true".into());
    small
}

/// The queue is full and the mode is not blocking.
struct Full;

impl Queue {
    fn push(&self, text: Arc<[u8]>) -> Result<Option<Pending>, Full> {
        let (written, pending) = match self.options.mode {
            Mode::Batch => (None, None),
            Mode::Blocking | Mode::BlockingStrict => {
                let (sender, receiver) = oneshot::channel();
                let is_strict = self.options.mode == Mode::BlockingStrict;
                (Some(sender), Some(Pending { written: receiver, is_strict }))
            }
        };
        let mut waiting = self.waiting.lock();
        if waiting.events.len() >= self.options.buffer || waiting.bytes + text.len() > WAITING_BYTES_MAX {
            waiting.dropped += 1;
            // The sender is dropped, so a blocked request wakes immediately.
            return pending.map(Some).ok_or(Full);
        }
        waiting.bytes += text.len();
        waiting.events.push_back(Event { text, written });
        let is_due = waiting.events.len() == 1 || waiting.events.len() == self.options.batch.size;
        drop(waiting);
        if is_due {
            self.filled.notify_one();
        }
        Ok(pending)
    }

    fn count(&self) -> usize {
        self.waiting.lock().events.len()
    }

    /// The next batch, and the number of events dropped since the last one.
    fn pop(&self) -> (Vec<Event>, u64) {
        let mut waiting = self.waiting.lock();
        let bytes_max = self.options.truncate.map_or(usize::MAX, |Truncate { batch_bytes, .. }| batch_bytes);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(event) = waiting.events.front().filter(|_| batch.len() < self.options.batch.size) {
            if !batch.is_empty() && bytes + event.text.len() > bytes_max {
                break;
            }
            bytes += event.text.len();
            batch.extend(waiting.events.pop_front());
        }
        waiting.bytes -= bytes;
        (batch, std::mem::take(&mut waiting.dropped))
    }

    /// Waits until a batch is full or its first event has waited long enough.
    async fn ready(&self) {
        while self.count() == 0 {
            self.filled.notified().await;
        }
        if self.options.batch.wait.is_zero() {
            return;
        }
        let full = async {
            while self.count() < self.options.batch.size {
                self.filled.notified().await;
            }
        };
        let _ = tokio::time::timeout(self.options.batch.wait, full).await;
    }

    async fn run(&self, writer: &mut impl Writer, metrics: &Metrics, scope: &Scope) {
        let mut throttle = self.options.batch.rate.map(Throttle::new);
        let mut is_failing = false;
        let mut work = std::pin::pin!(async {
            loop {
                tokio::select! {
                    () = self.ready() => (),
                    () = scope.stopping() => (),
                }
                if let Some(throttle) = throttle.as_mut().filter(|_| !scope.is_stopping()) {
                    throttle.take().await;
                }
                let (batch, dropped) = self.pop();
                if dropped > 0 {
                    EVENTS_DROPPED.raise_for(writer.name(), "", DROP_LIFETIME);
                    tracing::warn!(
                        backend = writer.name(),
                        dropped,
                        "audit events were dropped: the writer is too slow"
                    );
                }
                if batch.is_empty() {
                    if scope.is_stopping() {
                        return;
                    }
                    continue;
                }
                let texts: Vec<Arc<[u8]>> = batch.iter().map(|event| event.text.clone()).collect();
                let count = batch.len() as u64;
                let outcome = writer.write(texts).await;
                for written in batch.into_iter().filter_map(|event| event.written) {
                    // The request may have stopped waiting.
                    let _ = written.send(outcome.is_ok());
                }
                EVENTS_LOST.set(writer.name(), outcome.is_err().then_some(""));
                match outcome {
                    Ok(()) => is_failing = false,
                    Err(error) => {
                        metrics.audit_errors.with(&[writer.name()]).add(count);
                        if !std::mem::replace(&mut is_failing, true) {
                            tracing::warn!(backend = writer.name(), error, "cannot write audit events; they are lost");
                        }
                    }
                }
            }
        });
        tokio::select! {
            () = work.as_mut() => return,
            () = scope.stopping() => (),
        }
        let _ = tokio::time::timeout(DRAIN_MAX, work).await;
    }
}
