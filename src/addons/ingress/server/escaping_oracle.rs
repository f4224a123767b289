//! For the fuzzer: hyper must read the same requests with [`Escaping`] as without it, apart from escapes in targets.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, ReadBuf};

use super::connection::Stream;
use super::escaping::{BodyLength, Escaping};

/// Separates the reads of an input.
const CUT: u8 = b'~';

/// A client that stays connected. An empty read stands for a pause.
struct Reads(VecDeque<Bytes>);

struct Woken(AtomicBool);

/// Panics if escaping loses or changes a request. Returns how many there are.
pub fn compare_escaped_requests(input: &[u8]) -> usize {
    // HTTP/2 needs a runtime.
    if input.iter().filter(|byte| **byte != CUT).take(4).eq(b"PRI ") {
        return 0;
    }

    let (stream, body_length) = Escaping::new(connect(input));
    let escaped = serve(Box::new(stream), Some(&body_length));
    let plain = serve(connect(input), None);
    assert!(escaped.starts_with(&plain), "{escaped:?} instead of {plain:?}");

    // Plain hyper stops at the first odd target. Without the odd bytes, it shows what has to follow.
    let tamed = serve(connect(&tame(input)), None);
    escaped.iter().zip(&tamed).for_each(|(escaped, tamed)| assert_eq!(escaped, tamed));
    escaped.len()
}

fn connect(input: &[u8]) -> Stream {
    let reads = input.split(|byte| *byte == CUT).map(Bytes::copy_from_slice).collect();
    Box::new(tokio::io::join(Reads(reads), tokio::io::sink()))
}

/// The complete requests on a connection.
fn serve(stream: Stream, body_length: Option<&BodyLength>) -> Vec<Bytes> {
    let (sender, requests) = mpsc::channel();
    let service = service_fn(|request: Request<Incoming>| {
        body_length.inspect(|length| length.announce(&request));
        let sender = sender.clone();
        async move {
            sender.send(describe(request).await?).expect("the receiver outlives the connection");
            Ok::<_, hyper::Error>(Response::new(String::new()))
        }
    });

    let builder = auto::Builder::new(TokioExecutor::new());
    let mut served = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(woken.clone());
    let mut cx = Context::from_waker(&waker);
    while woken.0.swap(false, Ordering::Relaxed) && served.as_mut().poll(&mut cx).is_pending() {}
    requests.try_iter().collect()
}

/// The request, with one spelling for what may be escaped in its target.
async fn describe(request: Request<Incoming>) -> Result<Bytes, hyper::Error> {
    let (head, body) = request.into_parts();
    let mut target = String::new();
    for byte in head.uri.to_string().bytes() {
        match byte {
            b'"' | b'`' | 0x80.. => target += &format!("%{byte:02X}"),
            _ => target.push(byte.into()),
        }
    }
    let target = target.replace("%3C", "<").replace("%3E", ">");

    let body = body.collect().await?;
    let head = format!("{} {target} {:?} {:?} ", head.method, head.headers, body.trailers());
    Ok(tame(&[head.as_bytes(), &body.to_bytes()].concat()).into())
}

/// Replaces angle brackets with a byte that is valid in targets, and like them elsewhere.
fn tame(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().map(|byte| if matches!(byte, b'<' | b'>') { b'(' } else { *byte }).collect()
}

impl AsyncRead for Reads {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(mut next) = self.0.pop_front() else { return Poll::Pending };
        if next.is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        buf.put_slice(&next.split_to(next.len().min(buf.remaining())));
        if !next.is_empty() {
            self.0.push_front(next);
        }
        Poll::Ready(Ok(()))
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_of_the_fuzz_target_have_two_requests() {
        for seed in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../fuzz/seeds/http")).unwrap() {
            let path = seed.unwrap().path();
            assert_eq!(compare_escaped_requests(&std::fs::read(&path).unwrap()), 2, "{path:?}");
        }
    }
}
