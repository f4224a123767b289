//! Notices that the machine of a backend has died, and remembers it.
//!
//! Only the backend's kernel is asked, so a slow or frozen program never counts as dead.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// Most answers come sooner, and so cost no system call.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// A request that waits for longer is a long poll, of which there may be thousands.
const PROBE_FOR: Duration = Duration::from_secs(15);
const AVOID_FOR: Duration = Duration::from_secs(10);
/// Another pod may get the address.
const FORGET_AFTER: Duration = Duration::from_secs(60);
const AVOIDED_MAX: usize = 1024;

/// The endpoints that did not answer, each with the time of its next chance.
#[derive(Default)]
pub struct Unanswered(Mutex<HashMap<SocketAddr, Instant>>);

/// A connection whose socket stays within reach while hyper owns it.
pub struct WatchedStream(Arc<Mutex<TcpStream>>);

#[derive(Clone)]
pub struct Watch(Weak<Mutex<TcpStream>>);

/// The kernel probes the connection for as long as this exists.
struct Probing<'a>(&'a Watch);

impl Unanswered {
    /// Remembers the endpoint if the error means that nothing came back. A refusal costs a request no time.
    pub(crate) fn note_failure(&self, address: SocketAddr, error: &(dyn std::error::Error + 'static)) {
        let causes = std::iter::successors(Some(error), |error| error.source());
        let mut kinds = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
        if !kinds.any(|kind| matches!(kind, io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable)) {
            return;
        }

        let mut avoided = self.0.lock();
        avoided.retain(|_, chance| chance.elapsed() < FORGET_AFTER);
        if avoided.len() < AVOIDED_MAX {
            avoided.insert(address, Instant::now() + AVOID_FOR);
        }
    }

    pub(crate) fn note_answer(&self, address: SocketAddr) {
        self.0.lock().remove(&address);
    }

    /// Returns the position of the next endpoint from `first` on that is worth a try. If none is, that is `first`.
    pub fn skip(&self, endpoints: &[SocketAddr], first: usize) -> usize {
        let mut avoided = self.0.lock();
        let mut positions = (first..first + endpoints.len()).map(|at| at % endpoints.len());
        let found = positions.find(|at| match avoided.get_mut(&endpoints[*at]) {
            None => true,
            Some(chance) if Instant::now() < *chance => false,
            // One request tries it again, and the others go on avoiding it.
            Some(chance) => {
                *chance = Instant::now() + AVOID_FOR;
                true
            }
        });
        found.unwrap_or(first % endpoints.len().max(1))
    }
}

impl WatchedStream {
    pub fn new(stream: TcpStream) -> (Self, Watch) {
        let stream = Arc::new(Mutex::new(stream));
        let watch = Watch(Arc::downgrade(&stream));
        (Self(stream), watch)
    }
}

impl Watch {
    /// Waits for `response`. If that is late, the kernel ends the connection when its peer is silent for `silence_max`.
    ///
    /// The kernel also takes a full window for silence, so a large request must have no such limit.
    pub async fn wait<T>(&self, response: impl Future<Output = T>, silence_max: Option<Duration>) -> T {
        let mut response = pin!(response);
        if silence_max.is_some() {
            if let Ok(response) = timeout(PROBE_AFTER, &mut response).await {
                return response;
            }
            self.limit_silence(silence_max);
            let _probing = Probing(self);
            if let Ok(response) = timeout(PROBE_FOR, &mut response).await {
                return response;
            }
        }
        response.await
    }

    fn limit_silence(&self, limit: Option<Duration>) {
        let Some(stream) = self.0.upgrade() else { return };
        let stream = stream.lock();
        let socket = SockRef::from(&*stream);
        // Without these options, the route's own timeout ends the request.
        let _ = socket.set_tcp_user_timeout(limit);
        let _ = match limit {
            Some(_) => socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_AFTER)),
            None => socket.set_keepalive(false),
        };
    }
}

impl Drop for Probing<'_> {
    fn drop(&mut self) {
        self.0.limit_silence(None);
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buffer)
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_endpoint_gets_one_request_now_and_then_unless_it_is_the_last() {
        let endpoints = ["10.0.0.1:80", "10.0.0.2:80"].map(|address| address.parse().unwrap());
        let unanswered = Unanswered::default();
        unanswered.note_failure(endpoints[0], &io::Error::from(io::ErrorKind::TimedOut));
        unanswered.note_failure(endpoints[1], &io::Error::from(io::ErrorKind::ConnectionRefused));
        assert_eq!([unanswered.skip(&endpoints, 0), unanswered.skip(&endpoints[..1], 0)], [1, 0]);

        tokio::time::advance(AVOID_FOR).await;
        assert_eq!([unanswered.skip(&endpoints, 0), unanswered.skip(&endpoints, 0)], [0, 1]);
        unanswered.note_answer(endpoints[0]);
        assert_eq!(unanswered.skip(&endpoints, 0), 0);
    }
}
