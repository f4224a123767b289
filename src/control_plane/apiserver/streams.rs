//! The HTTP/2 executor: short requests run as separate tasks, long-running streams in the connection's task.
//!
//! Requests thus use all CPUs. A watch does little besides writing to its connection: an event for ten watches on one
//! connection wakes one task instead of eleven, and their writes are coalesced.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;

use skiff_base::service::Scope;

tokio::task_local! {
    /// Whether the stream being polled is long-running.
    static IS_LONG_RUNNING: Cell<bool>;
}

/// The streams of one connection. Clones share them.
#[derive(Clone)]
pub struct Streams {
    scope: Scope,
    lasting: Arc<LongRunningStreams>,
}

#[derive(Default)]
struct LongRunningStreams {
    /// Streams that the connection's task has not adopted yet.
    new: Mutex<Vec<BoxFuture<'static, ()>>>,
    connection: AtomicWaker,
    phase: AtomicU8,
}

/// The connection's task is not running, so a wakeup must schedule it.
const IDLE: u8 = 0;
/// The streams are being polled, and the connection is polled next.
const RUNNING: u8 = 1;
/// Like `RUNNING`, with a pending wakeup.
const WANTED: u8 = 2;
/// Maximum polling rounds before yielding. The future set requests another round whenever it has polled all its
/// futures.
const ROUNDS_MAX: usize = 3;

/// Marks the request being polled as long-running. Has no effect on HTTP/1, which has one request at a time.
pub fn last() {
    let _ = IS_LONG_RUNNING.try_with(|is_long_running| is_long_running.set(true));
}

impl Streams {
    /// Short streams run as tasks of `scope`.
    pub fn new(scope: Scope) -> Self {
        Self { scope, lasting: Arc::default() }
    }

    /// Runs `connection` together with its long-running streams, which end with it.
    pub async fn run<F: Future>(&self, connection: F) -> F::Output {
        let (mut connection, mut lasting) = (pin!(connection), FuturesUnordered::new());
        let waker = Waker::from(self.lasting.clone());
        std::future::poll_fn(|context| {
            self.lasting.connection.register(context.waker());
            // Poll the streams first, so that the connection sends what they write.
            let is_done = (0..ROUNDS_MAX).any(|_| {
                self.lasting.phase.store(RUNNING, Ordering::Release);
                lasting.extend(self.lasting.take());
                while let Poll::Ready(Some(())) = lasting.poll_next_unpin(&mut Context::from_waker(&waker)) {}
                self.lasting.phase.swap(IDLE, Ordering::AcqRel) == RUNNING
            });
            if !is_done {
                context.waker().wake_by_ref();
            }
            connection.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }
}

impl LongRunningStreams {
    /// Polls a stream, and moves it to the connection's task once it is long-running.
    fn poll(&self, stream: &mut Option<BoxFuture<'static, ()>>, context: &mut Context<'_>) -> Poll<()> {
        let Some(running) = stream else { return Poll::Ready(()) };
        let (polled, is_long_running) = IS_LONG_RUNNING
            .sync_scope(Cell::new(false), || (running.poll_unpin(context), IS_LONG_RUNNING.with(Cell::get)));
        if polled.is_pending() && is_long_running {
            self.put(stream.take());
            return Poll::Ready(());
        }
        polled
    }

    fn put(&self, stream: Option<BoxFuture<'static, ()>>) {
        self.new.lock().extend(stream);
        self.connection.wake();
    }

    fn take(&self) -> Vec<BoxFuture<'static, ()>> {
        std::mem::take(&mut *self.new.lock())
    }
}

/// Wakes the connection, unless it is running.
impl Wake for LongRunningStreams {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let want = |phase| (phase != IDLE).then_some(WANTED);
        if self.phase.try_update(Ordering::AcqRel, Ordering::Acquire, want).is_err() {
            self.connection.wake();
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let lasting = self.lasting.clone();
        let caught = AssertUnwindSafe(stream).catch_unwind().map(|ended| {
            if ended.is_err() {
                tracing::error!("a response stream panicked; this is a bug worth reporting");
            }
        });
        let mut stream = Some(caught.boxed());
        #[expect(clippy::disallowed_methods, reason = "one request")]
        self.scope.spawn("http2", std::future::poll_fn(move |context| lasting.poll(&mut stream, context)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::rt::Executor;
    use std::sync::atomic::AtomicUsize;
    use tokio::sync::{Notify, oneshot};

    /// A long-running stream that counts its wakeups and panics on the fourth.
    fn lasting(streams: &Streams, woken: &Arc<Notify>, times: &Arc<AtomicUsize>) {
        let (woken, times) = (woken.clone(), times.clone());
        streams.execute(async move {
            last();
            loop {
                woken.notified().await;
                assert!(times.fetch_add(1, Ordering::SeqCst) < 3, "intentional panic");
            }
        });
    }

    #[tokio::test]
    async fn long_running_streams_run_and_end_with_their_connection() {
        let scope = Scope::root("test");
        let streams = Streams::new(scope.clone());
        let (woken, times) = (Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
        lasting(&streams, &woken, &times);
        let (answered, answer) = oneshot::channel();
        streams.execute(async move { answered.send(()).unwrap() });
        answer.await.unwrap();
        woken.notify_one();
        tokio::task::yield_now().await;
        assert_eq!(times.load(Ordering::SeqCst), 0, "the connection is not polled yet");

        let (end, ended) = oneshot::channel();
        let connection = tokio::spawn(async move { streams.run(ended).await });
        for so_far in 1..=2 {
            while times.load(Ordering::SeqCst) < so_far {
                tokio::task::yield_now().await;
            }
            woken.notify_one();
        }
        tokio::task::yield_now().await;
        end.send("over").unwrap();
        assert_eq!(connection.await.unwrap(), Ok("over"));
        assert_eq!(Arc::strong_count(&times), 1, "the stream was dropped with the connection");
        assert!(scope.stop(std::time::Duration::from_secs(1)).await);
    }

    #[tokio::test]
    async fn a_stream_write_polls_the_connection_only_once() {
        let streams = Streams::new(Scope::root("test"));
        let (woken, writes) = (Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
        let (turns, waker) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Waker::noop().clone())));
        let (woken_again, written, connection_waker) = (woken.clone(), writes.clone(), waker.clone());
        streams.execute(async move {
            last();
            loop {
                woken_again.notified().await;
                written.fetch_add(1, Ordering::SeqCst);
                connection_waker.lock().wake_by_ref();
            }
        });
        let counted = turns.clone();
        let connection = std::future::poll_fn(move |context| {
            counted.fetch_add(1, Ordering::SeqCst);
            waker.lock().clone_from(context.waker());
            Poll::<()>::Pending
        });
        let connection = tokio::spawn(async move { streams.run(connection).await });
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        let before = turns.load(Ordering::SeqCst);
        woken.notify_one();
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        assert_eq!((writes.load(Ordering::SeqCst), turns.load(Ordering::SeqCst)), (1, before + 1));
        connection.abort();
    }

    #[tokio::test]
    async fn a_panicking_stream_does_not_affect_others() {
        let streams = Streams::new(Scope::root("test"));
        let (woken, times) = (Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
        let (other_woken, other) = (Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
        lasting(&streams, &woken, &times);
        lasting(&streams, &other_woken, &other);
        let running = streams.clone();
        let connection = tokio::spawn(async move { running.run(std::future::pending::<()>()).await });
        while Arc::strong_count(&times) > 1 {
            woken.notify_one();
            tokio::task::yield_now().await;
        }
        other_woken.notify_one();
        while other.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(Arc::strong_count(&other), 2);
        connection.abort();
    }
}
