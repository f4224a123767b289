//! `skiff::tunnel::forward`, which the product does not use.

use std::io;
use std::pin::pin;

use bytes::{Buf, Bytes};
use futures_util::stream::{Stream, TryStreamExt};
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Copies the stream to `to`, then shuts `to` down.
pub async fn forward(
    incoming: impl Stream<Item = io::Result<Bytes>>,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut incoming = pin!(incoming);
    while let Some(mut bytes) = incoming.try_next().await? {
        while bytes.has_remaining() {
            to.write_buf(&mut bytes).await?;
        }
        to.flush().await?;
    }
    to.shutdown().await
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn the_reader_gets_all_bytes_and_the_end() {
        let (mut near, mut far) = tokio::io::duplex(64);
        super::forward(skiff_tunnel::outgoing(&b"question"[..]), &mut near).await.unwrap();

        let mut read = String::new();
        far.read_to_string(&mut read).await.unwrap();
        assert_eq!(read, "question");
    }
}
