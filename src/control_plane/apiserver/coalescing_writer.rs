//! Coalesces small writes to a connection.
//!
//! HTTP/2 writes frame by frame, and with TLS each write costs a record and a system call on both sides. Writes during
//! one poll of the connection are buffered and flushed afterwards. If requests are in flight, the flush first yields
//! once, to include responses that are nearly ready, such as those of one Raft batch.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The buffer size at which writes wait for the peer.
const GATHERED_MAX: usize = 64 * 1024;
/// Writes of at least this size bypass an empty buffer. It exceeds the usual HTTP/2 frame, which with its header is a
/// little larger than a TLS record.
const DIRECT_MIN: usize = 32 * 1024;

/// A larger buffer is freed after a flush: 5,000 agents have 10,000 connections, which are mostly idle.
const KEPT_BYTES_MAX: usize = 2 * 1024;

/// A connection that buffers writes while [`CoalescingWriter::drive`] runs.
pub struct CoalescingWriter<S>(Arc<Mutex<Shared<S>>>);

struct Shared<S> {
    io: S,
    gathered: Vec<u8>,
    /// How much of it has been written to `io`.
    sent: usize,
    /// Whether `io` may have buffered data: TLS keeps records when the socket is full.
    is_unflushed: bool,
    /// The error of a failed flush, returned by the next write.
    broken: Option<io::ErrorKind>,
    /// Whether `drive` will flush the buffer, so that writes can be deferred.
    is_driven: bool,
}

impl<S> Clone for CoalescingWriter<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> CoalescingWriter<S> {
    pub fn new(io: S) -> Self {
        Self(Arc::new(Mutex::new(Shared {
            io,
            gathered: Vec::new(),
            sent: 0,
            is_unflushed: false,
            broken: None,
            is_driven: false,
        })))
    }

    /// Runs `work`, which writes to this connection, and flushes whenever it is pending, yielding first if other
    /// requests are in flight. Writes after it ends, as on an upgraded connection, are not deferred.
    pub async fn drive<F: Future>(&self, work: F, has_others: impl Fn() -> bool) -> F::Output {
        let mut work = std::pin::pin!(work);
        self.lock().is_driven = true;
        let mut has_waited = false;
        let output = std::future::poll_fn(|context| {
            let polled = work.as_mut().poll(context);
            let mut shared = self.lock();
            if polled.is_ready() || !shared.has_unsent() {
                return polled;
            }
            if !has_waited && !shared.gathered.is_empty() && has_others() {
                has_waited = true;
                context.waker().wake_by_ref();
            } else if shared.poll_send(context).is_ready() {
                has_waited = false;
            }
            polled
        })
        .await;
        // Do not wait: after an upgrade the new owner flushes the rest, and otherwise the peer is gone.
        let mut shared = self.lock();
        shared.is_driven = false;
        let _ = shared.poll_send(&mut Context::from_waker(Waker::noop()));
        output
    }

    fn lock(&self) -> MutexGuard<'_, Shared<S>> {
        self.0.lock()
    }
}

impl<S: AsyncWrite + Unpin> Shared<S> {
    fn has_unsent(&self) -> bool {
        self.is_unflushed || !self.gathered.is_empty()
    }

    /// Flushes the buffer and `io`, and releases a large buffer. An error discards the buffer and fails all later writes.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = ready!(self.poll_send_keeping_buffer(context));
        if self.gathered.capacity() > KEPT_BYTES_MAX {
            self.gathered = Vec::new();
        }
        Poll::Ready(sent)
    }

    fn poll_send_keeping_buffer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = ready!(self.poll_drain(context));
        if let Err(error) = &sent {
            self.broken = Some(error.kind());
            (self.gathered, self.sent, self.is_unflushed) = (Vec::new(), 0, false);
        }
        Poll::Ready(sent)
    }

    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.gathered.len() {
            match ready!(Pin::new(&mut self.io).poll_write(context, &self.gathered[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => (self.sent, self.is_unflushed) = (self.sent + written, true),
            }
        }
        self.sent = 0;
        self.gathered.clear();
        ready!(Pin::new(&mut self.io).poll_flush(context))?;
        self.is_unflushed = false;
        Poll::Ready(Ok(()))
    }

    fn poll_put(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if let Some(kind) = self.broken {
            return Poll::Ready(Err(kind.into()));
        }
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if self.gathered.is_empty() && (len >= DIRECT_MIN || !self.is_driven) {
            self.is_unflushed = true;
            return Pin::new(&mut self.io).poll_write_vectored(context, parts);
        }
        if self.gathered.len() + len > GATHERED_MAX {
            ready!(self.poll_send_keeping_buffer(context))?;
        }
        self.gathered.reserve(len);
        parts.iter().for_each(|part| self.gathered.extend_from_slice(part));
        Poll::Ready(Ok(len))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for CoalescingWriter<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.lock();
        if !shared.is_driven && shared.has_unsent() {
            // The peer may be waiting for buffered data. The next write reports any error.
            let _ = shared.poll_send(context);
        }
        Pin::new(&mut shared.io).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for CoalescingWriter<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.lock().poll_put(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.lock().poll_put(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.lock().io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.lock();
        if shared.is_driven { Poll::Ready(Ok(())) } else { shared.poll_send(context) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.lock();
        ready!(shared.poll_send(context))?;
        Pin::new(&mut shared.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Counts the writes that arrive.
    struct Counted(tokio::io::DuplexStream, Arc<Mutex<Vec<usize>>>);

    impl AsyncRead for Counted {
        fn poll_read(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(context, buffer)
        }
    }

    impl AsyncWrite for Counted {
        fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let written = ready!(Pin::new(&mut self.0).poll_write(context, bytes))?;
            self.1.lock().push(written);
            Poll::Ready(Ok(written))
        }

        fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(context)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_shutdown(context)
        }
    }

    fn pair(room: usize) -> (CoalescingWriter<Counted>, tokio::io::DuplexStream, Arc<Mutex<Vec<usize>>>) {
        let (ours, theirs) = tokio::io::duplex(room);
        let writes = Arc::default();
        (CoalescingWriter::new(Counted(ours, Arc::clone(&writes))), theirs, writes)
    }

    #[tokio::test]
    async fn writes_within_one_poll_are_coalesced() {
        one_write(|| true).await;
        one_write(|| false).await;
    }

    async fn one_write(has_others: fn() -> bool) {
        let (writer, mut peer, writes) = pair(1 << 20);
        let mut io = writer.clone();
        let (go_on, wait) = tokio::sync::oneshot::channel::<()>();
        let work = async move {
            for part in ["a", "bc", "def"] {
                io.write_all(part.as_bytes()).await.unwrap();
                io.flush().await.unwrap();
            }
            let _ = wait.await;
            io.write_all(b"later").await.unwrap();
        };
        let check = async {
            let mut read = [0; 6];
            peer.read_exact(&mut read).await.unwrap();
            assert_eq!((&read, writes.lock().as_slice()), (b"abcdef", [6].as_slice()));
            go_on.send(()).unwrap();
            let mut read = [0; 5];
            peer.read_exact(&mut read).await.unwrap();
            assert_eq!(&read, b"later");
        };
        tokio::join!(writer.drive(work, has_others), check);
    }

    #[tokio::test]
    async fn a_slow_reader_applies_backpressure() {
        let (writer, mut peer, _) = pair(1024);
        let mut io = writer.clone();
        let all: Vec<u8> = (0..400_000u32).map(|at| at as u8).collect();
        let sent = all.clone();
        let work = async move {
            for part in sent.chunks(700) {
                io.write_all(part).await.unwrap();
                io.flush().await.unwrap();
            }
            io.shutdown().await.unwrap();
        };
        let check = async {
            tokio::task::yield_now().await;
            assert!(writer.lock().gathered.len() <= GATHERED_MAX);
            let mut read = Vec::new();
            peer.read_to_end(&mut read).await.unwrap();
            assert!(read == all, "every byte arrives once and in order");
        };
        tokio::join!(writer.drive(work, || true), check);
    }

    /// Accepts all writes and buffers them until there is room, as TLS does.
    struct Holding(tokio::io::DuplexStream, Vec<u8>);

    impl Holding {
        fn poll_pass(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            while !self.1.is_empty() {
                let written = ready!(Pin::new(&mut self.0).poll_write(context, &self.1))?;
                self.1.drain(..written);
            }
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncRead for Holding {
        fn poll_read(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(context, buffer)
        }
    }

    impl AsyncWrite for Holding {
        fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            if self.1.len() > 64 * 1024 {
                ready!(self.poll_pass(context))?;
            }
            self.1.extend_from_slice(bytes);
            let _ = self.poll_pass(context)?;
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll_pass(context)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll_pass(context)
        }
    }

    #[tokio::test]
    async fn data_buffered_by_the_inner_writer_is_flushed() {
        for piece in [100, 30_000] {
            let (ours, mut theirs) = tokio::io::duplex(1024);
            let writer = CoalescingWriter::new(Holding(ours, Vec::new()));
            let mut io = writer.clone();
            let work = async move {
                for _ in 0..3 {
                    io.write_all(&vec![7; piece]).await.unwrap();
                    io.flush().await.unwrap();
                }
                std::future::pending::<()>().await
            };
            let mut read = vec![0; 3 * piece];
            tokio::select! {
                () = writer.drive(work, || false) => (),
                read = theirs.read_exact(&mut read) => assert_eq!(read.unwrap(), 3 * piece),
                () = tokio::time::sleep(std::time::Duration::from_secs(10)) => panic!("timed out reading"),
            }
        }
    }

    #[tokio::test]
    async fn writes_are_not_delayed_after_an_upgrade() {
        let (writer, mut peer, _) = pair(1 << 20);
        writer.drive(async { writer.clone().write_all(b"101 ").await.unwrap() }, || false).await;
        let mut io = writer.clone();
        io.write_all(b"frame").await.unwrap();
        io.flush().await.unwrap();
        let mut read = [0; 9];
        peer.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"101 frame");
    }

    #[tokio::test]
    async fn writing_to_a_closed_peer_fails_instead_of_blocking() {
        let (writer, peer, _) = pair(1024);
        drop(peer);
        let mut io = writer.clone();
        let work = async {
            io.write_all(&[0; 100]).await.unwrap();
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            io.write_all(&[0; 100]).await
        };
        let later = writer.drive(work, || false).await;
        assert_eq!(later.unwrap_err().kind(), io::ErrorKind::BrokenPipe, "the next write returns the error");
        assert!(writer.clone().write_all(&[0; 100]).await.is_err());
    }
}
