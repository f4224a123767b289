//! One connection's place in the budget of its listener.

use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::pool::Slot;
use super::{Budget, Class, Source};

/// An anonymous connection is closed after one whole such interval without a request.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// That of a user after three: 90 s, as upstream.
const USER_IDLE_INTERVALS: u32 = 3;

/// Free again when it is dropped. The task of the connection has to end when [`Place::closed`] returns.
pub struct Place {
    budget: Arc<Budget>,
    slot: Arc<Slot>,
    holder: Mutex<(Class, Source)>,
    is_anonymous: AtomicBool,
    /// Bytes that were read since the connection last had no request in flight.
    received: AtomicUsize,
    in_flight: AtomicUsize,
    /// Set when a request ends.
    was_used: AtomicBool,
}

/// A request whose response is not complete.
pub struct InFlight {
    place: Arc<Place>,
    bytes: usize,
}

/// A stream whose incoming bytes count towards the budget while it is anonymous.
pub struct Metered<S> {
    stream: S,
    place: Arc<Place>,
}

impl Place {
    pub(super) fn new(budget: Arc<Budget>, source: Source, slot: Arc<Slot>) -> Self {
        Self {
            budget,
            slot,
            holder: Mutex::new((Class::Anonymous, source)),
            is_anonymous: AtomicBool::new(true),
            received: AtomicUsize::new(0),
            in_flight: AtomicUsize::new(0),
            was_used: AtomicBool::new(false),
        }
    }

    pub fn is_anonymous(&self) -> bool {
        self.is_anonymous.load(Relaxed)
    }

    /// Moves an anonymous connection to the places of `class`, or closes it if there is none for `source`.
    pub fn identify(&self, class: Class, source: Source) {
        let mut holder = self.holder();
        let mut state = self.budget.lock();
        if holder.0 != Class::Anonymous || !state.pools[Class::Anonymous as usize].remove(&holder.1, &self.slot) {
            return;
        }

        if !self.budget.enter(&mut state, class, &source, &self.slot) {
            self.slot.closed.cancel();
        }
        *holder = (class, source);
        self.is_anonymous.store(class == Class::Anonymous, Relaxed);
        self.release(self.received.swap(0, Relaxed));
    }

    /// Counts a request, and `bytes` for it if the connection is anonymous. `None` if it has to be refused.
    pub fn begin_request(self: &Arc<Self>, bytes: usize) -> Option<InFlight> {
        let bytes = if self.is_anonymous() { bytes } else { 0 };
        self.in_flight.fetch_add(1, Relaxed);
        let request = InFlight { place: self.clone(), bytes };
        self.charge(bytes).then_some(request)
    }

    /// Counts `bytes` until the connection ends. Returns false if it has to be closed.
    pub fn charge(&self, bytes: usize) -> bool {
        if bytes == 0 {
            return true;
        }
        self.slot.bytes.fetch_add(bytes, Relaxed);
        if self.budget.bytes.fetch_add(bytes, Relaxed) + bytes <= self.budget.limits.bytes_max {
            return true;
        }
        let source = self.holder().1.clone();
        self.budget.make_room_for_bytes(&source) && !self.slot.closed.is_cancelled()
    }

    pub fn meter<S>(self: &Arc<Self>, stream: S) -> Metered<S> {
        Metered { stream, place: self.clone() }
    }

    /// Returns when the connection has to make room for another.
    pub async fn closed(&self) {
        self.slot.closed.cancelled().await;
    }

    /// Returns when the connection has been unused for as long as its class may be. Members may be for ever.
    pub async fn idle(&self) {
        let mut intervals = 0;
        loop {
            tokio::time::sleep(IDLE_INTERVAL).await;
            intervals = if self.has_been_unused() { intervals + 1 } else { 0 };
            let intervals_max = match self.holder().0 {
                Class::Anonymous => 1,
                Class::User => USER_IDLE_INTERVALS,
                Class::Member => break,
            };
            if intervals >= intervals_max {
                return;
            }
        }
        std::future::pending().await
    }

    /// Returns after an interval without a request. This also limits the time to send a head, without a timer per request.
    pub async fn unused_for(&self, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            if self.has_been_unused() {
                return;
            }
        }
    }

    /// Since the last call.
    fn has_been_unused(&self) -> bool {
        !self.was_used.swap(false, Relaxed) && self.in_flight.load(Relaxed) == 0
    }

    fn release(&self, bytes: usize) {
        if bytes > 0 {
            self.slot.bytes.fetch_sub(bytes, Relaxed);
            self.budget.bytes.fetch_sub(bytes, Relaxed);
        }
    }

    fn holder(&self) -> MutexGuard<'_, (Class, Source)> {
        self.holder.lock()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let (class, source) = &*self.holder();
        self.budget.lock().pools[*class as usize].remove(source, &self.slot);
        self.release(self.slot.bytes.load(Relaxed));
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.holder().fmt(f)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let place = &self.place;
        place.was_used.store(true, Relaxed);
        let was_last = place.in_flight.fetch_sub(1, Relaxed) == 1;
        place.release(self.bytes + if was_last { place.received.swap(0, Relaxed) } else { 0 });
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);

        let bytes = buffer.filled().len() - before;
        if bytes > 0 && self.place.is_anonymous() {
            if !self.place.charge(bytes) {
                self.place.slot.closed.cancel();
            }
            self.place.received.fetch_add(bytes, Relaxed);
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
