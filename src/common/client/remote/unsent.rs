//! Detects requests that the server has certainly not processed, and that are safe to retry.
//!
//! A server that shuts down sends GOAWAY with the last stream that it processed. hyper returns the same error for
//! requests that it was still sending. Their body ends in a separate frame, so that the server never has a complete
//! one.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::Full;

/// A streaming request body.
pub type StreamBody = Pin<Box<dyn Body<Data = Bytes, Error = io::Error> + Send>>;

/// The body of a request.
pub enum RequestBody {
    /// Ends in a frame of its own, also if it is empty.
    Whole(Full<Bytes>),
    Stream(StreamBody),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        match &mut *self {
            Self::Whole(body) => {
                Pin::new(body).poll_frame(cx).map(|frame| frame.map(|it| it.map_err(|never| match never {})))
            }
            Self::Stream(body) => body.as_mut().poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        false
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(body) => body.size_hint(),
            Self::Stream(body) => body.size_hint(),
        }
    }
}

/// Whether the server closed the connection without processing the request.
pub fn never_began(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error: &&(dyn Error + 'static)| (*error).source());
    causes.any(|cause| {
        let http2 = cause.downcast_ref::<h2::Error>();
        http2.is_some_and(|it| it.is_go_away() && it.is_remote() && it.reason() == Some(h2::Reason::NO_ERROR))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error of a request after the server has closed the connection with `reason`.
    async fn error_after_goaway(reason: h2::Reason) -> h2::Error {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (client, server) = tokio::join!(h2::client::handshake(near), h2::server::handshake(far));
        let ((mut client, connection), mut server): (_, h2::server::Connection<_, Bytes>) =
            (client.unwrap(), server.unwrap());
        server.abrupt_shutdown(reason);
        let closed = std::future::poll_fn(|cx| server.poll_closed(cx));
        let _ = tokio::join!(closed, connection); // the results do not matter
        client.send_request(http::Request::new(()), true).expect_err("the connection is closed")
    }

    #[tokio::test]
    async fn goaway_identifies_unprocessed_requests() {
        assert!(never_began(&error_after_goaway(h2::Reason::NO_ERROR).await));
        assert!(!never_began(&error_after_goaway(h2::Reason::INTERNAL_ERROR).await));
    }
}
