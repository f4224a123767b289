//! A gRPC server on a Unix socket, for plugins.

use std::path::Path;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::runtime::Runtime;

/// Encoded messages.
pub type Messages = BoxStream<'static, Vec<u8>>;

/// The messages, or a status code and its text.
pub type Reply = Result<Messages, (u8, String)>;

/// `answer` gets the last part of the method's name, and the request. Dropping the runtime closes all connections, as a crash would.
pub fn serve(socket: &Path, answer: impl Fn(&str, &[u8]) -> Messages + Clone + Send + 'static) -> Runtime {
    serve_fallible(socket, move |method, request| Ok(answer(method, request)))
}

pub fn serve_fallible(socket: &Path, answer: impl Fn(&str, &[u8]) -> Reply + Clone + Send + 'static) -> Runtime {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let listener = runtime.block_on(async { tokio::net::UnixListener::bind(socket).unwrap() });
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let answer = answer.clone();
            let service = hyper::service::service_fn(move |request| respond(answer.clone(), request));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    });
    runtime
}

pub fn one(message: Vec<u8>) -> Messages {
    stream::iter([message]).boxed()
}

/// A message now, and one for each change of the value.
pub fn following<T: Send + Sync + 'static>(
    mut value: tokio::sync::watch::Receiver<T>,
    encode: fn(&T) -> Vec<u8>,
) -> Messages {
    value.mark_changed();
    let next = move |mut value: tokio::sync::watch::Receiver<T>| async move {
        value.changed().await.ok()?;
        let message = encode(&value.borrow_and_update());
        Some((message, value))
    };
    stream::unfold(value, next).boxed()
}

async fn respond(
    answer: impl Fn(&str, &[u8]) -> Reply,
    request: Request<Incoming>,
) -> Result<Response<impl Body<Data = Bytes, Error = !>>, !> {
    let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
    let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let (messages, (code, text)) = match answer(&method, body.get(5..).unwrap_or_default()) {
        Ok(messages) => (messages, (0, String::new())),
        Err(status) => (stream::empty().boxed(), status),
    };

    let framed = |message: Vec<u8>| [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
    let trailers = HeaderMap::from_iter([
        ("grpc-status".parse().unwrap(), u16::from(code).into()),
        ("grpc-message".parse().unwrap(), text.parse().unwrap()),
    ]);
    let frames = messages.map(move |message| Frame::data(Bytes::from(framed(message))));
    let body = StreamBody::new(frames.chain(stream::iter([Frame::trailers(trailers)])).map(Ok));
    Ok(Response::builder().header("content-type", "application/grpc").body(body).unwrap())
}
