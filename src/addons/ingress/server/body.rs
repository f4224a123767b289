//! Bodies on their way through the proxy. They are streamed, with limits on size and time.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use tokio::time::{Instant, Sleep};

use super::super::rule::{Policy, Upstream};
use super::forward::ForwardError;
use super::middlewares::compress::Gzip;
use super::pool::Lease;
use super::report::RequestRecord;

pub type Polled = Poll<Option<Result<Frame<Bytes>, ForwardError>>>;

/// A request body: in memory, so that it can be sent again, or streamed.
pub type RequestBody = Either<Full<Bytes>, Upload>;

pub struct Upload {
    body: Incoming,
    progress: Arc<UploadState>,
}

/// The state of an upload, for the task that waits for the response.
struct UploadState {
    bytes: AtomicU64,
    bytes_max: u64,
    is_broken: AtomicBool,
}

/// The time limits of one request.
pub struct Timeouts {
    idle: Duration,
    deadline: Option<Instant>,
    upload: Option<Arc<UploadState>>,
    uploaded_bytes: u64,
}

/// A response body from a backend.
pub struct Download {
    pub body: Incoming,
    pub upstream: Arc<Upstream>,
    pub timeouts: Timeouts,
    /// Runs while the backend is awaited.
    pub timer: Option<Pin<Box<Sleep>>>,
    /// Returns the connection to the pool.
    pub _lease: Lease,
}

/// A response body. The request is recorded when it is dropped.
pub struct ResponseBody {
    pub content: Either<Full<Bytes>, Download>,
    pub gzip: Option<Box<Gzip>>,
    pub record: RequestRecord,
}

impl Timeouts {
    pub fn start(policy: &Policy) -> Self {
        let deadline = policy.total_timeout.and_then(|total| Instant::now().checked_add(total));
        Self { idle: policy.idle_timeout, deadline, upload: None, uploaded_bytes: 0 }
    }

    /// Streams a request body, whose progress extends the idle timeout.
    pub(crate) fn upload(&mut self, body: Incoming, bytes_max: u64) -> RequestBody {
        let progress = Arc::new(UploadState { bytes: AtomicU64::new(0), bytes_max, is_broken: AtomicBool::new(false) });
        Either::Right(Upload { body, progress: self.upload.insert(progress).clone() })
    }

    /// The client's fault, if a failure is one.
    pub(crate) fn upload_error(&self) -> Option<ForwardError> {
        let upload = self.upload.as_ref()?;
        if upload.bytes.load(Ordering::Relaxed) > upload.bytes_max {
            return Some(ForwardError::BodyTooLarge);
        }
        upload.is_broken.load(Ordering::Relaxed).then_some(ForwardError::BodyInvalid)
    }

    /// The end of a wait that starts now.
    pub(crate) fn wait_until(&self) -> Instant {
        let idle = Instant::now() + self.idle;
        self.deadline.map_or(idle, |deadline| deadline.min(idle))
    }

    /// After a wait has ended: whether to wait again, because the upload made progress.
    pub(crate) fn is_extended(&mut self) -> bool {
        let bytes = self.upload.as_ref().map_or(0, |upload| upload.bytes.load(Ordering::Relaxed));
        std::mem::replace(&mut self.uploaded_bytes, bytes) != bytes && !self.is_overdue()
    }

    fn is_overdue(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = ForwardError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        Pin::new(&mut self.body).poll_frame(cx).map(|frame| {
            let Ok(frame) = frame? else {
                self.progress.is_broken.store(true, Ordering::Relaxed);
                return Some(Err(ForwardError::BodyInvalid));
            };
            let total = self.progress.bytes.fetch_add(len(&frame), Ordering::Relaxed) + len(&frame);
            Some(if total > self.progress.bytes_max { Err(ForwardError::BodyTooLarge) } else { Ok(frame) })
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = ForwardError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let Self { body, timeouts, timer, .. } = self.get_mut();
        while !timeouts.is_overdue() {
            if let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) {
                *timer = None;
                return Poll::Ready(frame).map_err(|error| timeouts.upload_error().unwrap_or(error.into()));
            }
            ready!(
                timer
                    .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(timeouts.wait_until())))
                    .as_mut()
                    .poll(cx)
            );
            *timer = None;
            if !timeouts.is_extended() {
                break;
            }
        }
        Poll::Ready(Some(Err(ForwardError::Timeout)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = ForwardError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let Self { content, gzip, record } = self.get_mut();
        let polled = match (&mut *content, gzip) {
            (Either::Left(text), _) => Pin::new(text).poll_frame(cx).map_err(|never| match never {}),
            (Either::Right(download), Some(gzip)) => gzip.poll_frame(download, cx),
            (Either::Right(download), None) => Pin::new(download).poll_frame(cx),
        };
        match (&polled, content) {
            (Poll::Ready(Some(Ok(frame))), _) => record.bytes += len(frame),
            (Poll::Ready(Some(Err(error))), Either::Right(download)) => record.failed(&download.upstream, error),
            _ => (),
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.gzip.is_none() && self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.gzip.is_some() { SizeHint::new() } else { self.content.size_hint() }
    }
}

fn len(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}
