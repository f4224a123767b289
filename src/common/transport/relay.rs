//! Moves bytes between a client and a server, in both directions independently.
//!
//! A server may end without reading all of its input, as a command of `kubectl exec -i` does. Its last output must reach
//! the client even then, so the rest of the input is read and dropped: closing a socket with unread input resets the
//! connection, which discards what was not delivered yet.

use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, WriteHalf};

const CHUNK_BYTES: usize = 8 << 10;
/// How long a client may go on sending after the server's last output.
const LINGER: Duration = Duration::from_secs(30);

/// One peer. The end of `source` closes only that direction; an error means that the peer is gone.
pub struct Side<R, W> {
    pub source: R,
    pub sink: W,
}

/// Takes the chunks for one peer.
pub trait Sink {
    /// Returns when the chunk is on its way.
    fn send(&mut self, chunk: Bytes) -> impl Future<Output = io::Result<()>>;

    /// Tells the peer that nothing follows.
    fn close(&mut self) -> impl Future<Output = io::Result<()>>;
}

/// The writing half of a connection as a [`Sink`].
pub struct Writer<W>(pub W);

/// Which end of a direction has failed.
enum Broken {
    Source(io::Error),
    Sink(io::Error),
}

/// Relays between two connections without looking at their bytes.
pub async fn bytes(client: impl AsyncRead + AsyncWrite, server: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    run(plain(client), plain(server)).await
}

/// A peer whose chunks are whatever each read returns.
pub fn plain<C: AsyncRead + AsyncWrite>(
    connection: C,
) -> Side<impl Stream<Item = io::Result<Bytes>>, Writer<WriteHalf<C>>> {
    let (reader, writer) = tokio::io::split(connection);
    let source = stream::try_unfold((reader, BytesMut::new()), |(mut reader, mut buffer)| async move {
        buffer.reserve(CHUNK_BYTES);
        let is_open = reader.read_buf(&mut buffer).await? > 0;
        Ok(is_open.then(|| (buffer.split().freeze(), (reader, buffer))))
    });
    Side { source, sink: Writer(writer) }
}

/// Relays until both directions are closed, or a peer is gone. At most one chunk for each direction is in memory.
pub async fn run(
    client: Side<impl Stream<Item = io::Result<Bytes>>, impl Sink>,
    server: Side<impl Stream<Item = io::Result<Bytes>>, impl Sink>,
) -> io::Result<()> {
    let Side { source: input, sink: mut to_client } = client;
    let Side { source: output, sink: mut to_server } = server;
    let mut input = pin!(input.fuse());
    let output = pin!(output);

    let ended = {
        let mut down = pin!(pass(output, &mut to_client));
        let mut down_ended = None;
        let up_ended = {
            let mut up = pin!(pass(input.as_mut(), &mut to_server));
            tokio::select! {
                ended = &mut up => ended,
                ended = &mut down => match down_ended.insert(ended) {
                    // The server has closed only its output.
                    Ok(()) => up.await,
                    Err(_) => Ok(()),
                },
            }
        };

        match (up_ended, down_ended) {
            (Err(Broken::Source(error)), _) => return Err(error),
            (_, Some(ended)) => ended,
            // A client may not read before it has written everything.
            (_, None) => tokio::select! {
                ended = &mut down => ended,
                () = discard(input.as_mut()) => down.await,
            },
        }
    };

    let result = match ended {
        Ok(()) => Ok(()),
        Err(Broken::Sink(error)) => return Err(error),
        Err(Broken::Source(error)) => to_client.close().await.and(Err(error)),
    };
    let _ = tokio::time::timeout(LINGER, discard(input)).await;
    result
}

async fn pass(mut from: Pin<&mut impl Stream<Item = io::Result<Bytes>>>, to: &mut impl Sink) -> Result<(), Broken> {
    while let Some(chunk) = from.next().await {
        to.send(chunk.map_err(Broken::Source)?).await.map_err(Broken::Sink)?;
    }
    to.close().await.map_err(Broken::Sink)
}

async fn discard(mut from: Pin<&mut impl Stream<Item = io::Result<Bytes>>>) {
    while let Some(Ok(_)) = from.next().await {}
}

impl<W: AsyncWrite + Unpin> Sink for Writer<W> {
    async fn send(&mut self, chunk: Bytes) -> io::Result<()> {
        self.0.write_all(&chunk).await?;
        self.0.flush().await
    }

    async fn close(&mut self) -> io::Result<()> {
        self.0.shutdown().await
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinHandle;

    use super::*;

    /// More than all buffers between a client and a server hold.
    const FLOOD_BYTES: usize = 32 << 20;

    fn relayed() -> (DuplexStream, DuplexStream, JoinHandle<io::Result<()>>) {
        let (client, near) = duplex(64);
        let (far, server) = duplex(64);
        (client, server, tokio::spawn(bytes(near, far)))
    }

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let one = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (one, listener.accept().await.unwrap().0)
    }

    async fn rest_of(peer: &mut (impl AsyncRead + Unpin)) -> String {
        let mut text = String::new();
        peer.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test(start_paused = true)]
    async fn either_direction_stays_open_after_the_other_has_closed() {
        for is_client_first in [true, false] {
            let (client, server, relay) = relayed();
            let (mut first, mut second) = if is_client_first { (client, server) } else { (server, client) };
            first.write_all(b"question").await.unwrap();
            first.shutdown().await.unwrap();
            assert_eq!(rest_of(&mut second).await, "question");

            tokio::time::sleep(LINGER * 2).await;
            second.write_all(b"answer").await.unwrap();
            second.shutdown().await.unwrap();
            assert_eq!(rest_of(&mut first).await, "answer");
            relay.await.unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn a_server_that_ends_with_unread_input_is_heard_to_the_end() {
        let (mut client, near) = connected().await;
        let (far, mut server) = connected().await;
        let relay = tokio::spawn(bytes(near, far));
        let command = tokio::spawn(async move {
            server.read_u8().await.unwrap();
            server.set_nodelay(true).unwrap();
            server.write_all(b"exit 3").await.unwrap();
        });

        client.write_all(&vec![0; FLOOD_BYTES]).await.unwrap();
        assert_eq!(rest_of(&mut client).await, "exit 3");
        drop(client);
        command.await.unwrap();
        drop(relay.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_ignores_the_end_is_cut_off() {
        let (mut client, server, relay) = relayed();
        drop(server);
        client.write_all(b"more").await.unwrap();
        assert!(tokio::time::timeout(LINGER * 2, relay).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn output_for_a_client_that_is_gone_ends_the_relay_although_its_input_waits() {
        let (mut client, mut server, relay) = relayed();
        client.write_all(&[0; 150]).await.unwrap();
        drop(client);
        server.write_all(b"output").await.unwrap();
        assert!(tokio::time::timeout(LINGER / 2, relay).await.unwrap().unwrap().is_err());
    }
}
