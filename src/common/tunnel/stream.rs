//! Bodies of HTTP messages as the two directions of a connection.

use std::io;

use bytes::Bytes;
use futures_util::stream::{Stream, TryStreamExt};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use tokio::io::{AsyncRead, DuplexStream, Join};
use tokio_util::io::{ReaderStream, StreamReader};

use skiff_client::remote::StreamBody;

/// The read size: one HTTP/2 frame.
const CHUNK_BYTES: usize = 16 * 1024;
/// The size of the write buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// A connection that reads one body and writes another.
pub type Connection = Join<Box<dyn AsyncRead + Send + Unpin>, DuplexStream>;

/// A body's data, without trailers.
pub fn bytes_of<B>(body: B) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    body.into_data_stream().map_err(io::Error::other)
}

/// Streams `from` in chunks for a body.
pub fn outgoing<R: AsyncRead>(from: R) -> ReaderStream<R> {
    ReaderStream::with_capacity(from, CHUNK_BYTES)
}

/// A request body that sends the chunks of `read`.
pub fn body_of<R: AsyncRead + Send + 'static>(read: ReaderStream<R>) -> StreamBody {
    Box::pin(http_body_util::StreamBody::new(read.map_ok(Frame::data)))
}

/// A writer, and the stream of the bytes written to it.
pub fn writer() -> (DuplexStream, ReaderStream<DuplexStream>) {
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    (near, outgoing(far))
}

/// A connection that reads `incoming` and writes to `writer`.
pub fn connection(
    incoming: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    writer: DuplexStream,
) -> Connection {
    let reader: Box<dyn AsyncRead + Send + Unpin> = Box::new(StreamReader::new(Box::pin(incoming)));
    tokio::io::join(reader, writer)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn each_direction_closes_independently() {
        let (mut sent, incoming) = tokio::io::duplex(64);
        let (near, written) = writer();
        let mut connection = connection(outgoing(incoming), near);
        sent.write_all(b"question").await.unwrap();
        sent.shutdown().await.unwrap();
        let mut read = String::new();
        connection.read_to_string(&mut read).await.unwrap();
        assert_eq!(read, "question");

        connection.write_all(b"answer").await.unwrap();
        connection.shutdown().await.unwrap();
        let all: Vec<Bytes> = written.try_collect().await.unwrap();
        assert_eq!(all.concat(), b"answer");
    }
}
