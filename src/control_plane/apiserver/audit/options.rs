//! Audit backend options: mode, batching, throttling and truncation.

use std::time::Duration;

/// Whether requests wait for their events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Requests do not wait. Events are batched, and dropped when the buffer is full.
    Batch,
    /// Requests wait, and continue even if an event is lost.
    Blocking,
    /// Like `Blocking`, but a request fails if its RequestReceived event is lost.
    BlockingStrict,
}

impl Mode {
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "batch" => Some(Self::Batch),
            "blocking" => Some(Self::Blocking),
            "blocking-strict" => Some(Self::BlockingStrict),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub mode: Mode,
    /// Maximum number of buffered events.
    pub buffer: usize,
    pub batch: Batch,
    pub truncate: Option<Truncate>,
}

/// Batching limits.
#[derive(Clone, Copy, Debug)]
pub struct Batch {
    /// Maximum number of events.
    pub size: usize,
    /// Maximum delay of the first event.
    pub wait: Duration,
    pub rate: Option<Rate>,
}

/// The rate limit for writes.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub per_second: f64,
    /// Maximum burst after an idle period.
    pub burst: f64,
}

/// Size limits in bytes. Larger events lose their objects, and larger batches are split.
#[derive(Clone, Copy, Debug)]
pub struct Truncate {
    pub event_bytes: usize,
    pub batch_bytes: usize,
}

impl Options {
    /// For blocking mode: all queued events are written immediately.
    pub const BLOCKING: Self = Self {
        mode: Mode::Blocking,
        buffer: 10_000,
        batch: Batch { size: 400, wait: Duration::ZERO, rate: None },
        truncate: None,
    };
    #[cfg(test)]
    pub(crate) const AT_ONCE: Self = Self { mode: Mode::Batch, ..Self::BLOCKING };
}
