//! Serves an exec with an input in place of containerd's streaming server, which loses input.
//!
//! The protocol is `v4.channel.k8s.io` over SPDY. The headers of streams are not decoded: a client opens its streams in
//! the order of [`Wanted::channels`], and data on any stream but the input ends the session.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, TryStreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::forward::frames;
use super::websocket::Wanted;
use skiff_base::error::ErrorChain;
use skiff_object::Tree;
use skiff_object::tree::json;
use skiff_runtime::containerd::exec::{Command, ExecError, Pipes};
use skiff_runtime::containerd::sessions;
use skiff_transport::spdy::{self, Frame};

const READ_BYTES: usize = 32 << 10;
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

type Outbox = mpsc::Sender<Bytes>;

/// The IDs of the client's streams.
struct Streams {
    stdin: u32,
    stdout: Option<u32>,
    stderr: Option<u32>,
    error: u32,
}

/// Returns when the command has ended. If the client leaves earlier, the input ends, and the command runs on.
pub async fn serve(client: impl AsyncRead + AsyncWrite, command: Command, wanted: Wanted) {
    let (reader, mut writer) = split(client);
    let (outbox, mut due) = mpsc::channel::<Bytes>(1);
    let sending = async move {
        while let Some(frame) = due.recv().await {
            writer.write_all(&frame).await?;
        }
        writer.shutdown().await
    };

    let session = async move {
        let mut received = pin!(frames(reader).map_ok(|(_, frame)| frame));
        let streams = timeout(OPEN_TIMEOUT, accept(&mut received, &outbox, wanted)).await??;
        let ended = run(command, received, &outbox, &streams).await;
        send(&outbox, spdy::data(streams.error, status(ended).to_string().as_bytes(), true)).await
    };
    if let (Err(error), _) | (_, Err(error)) = tokio::join!(session, sending) {
        tracing::debug!(%error, "a stream ended");
    }
}

async fn accept(
    received: &mut (impl Stream<Item = io::Result<Frame>> + Unpin),
    outbox: &Outbox,
    wanted: Wanted,
) -> io::Result<Streams> {
    let mut replies = spdy::Writer::default();
    let mut ids = [None; 5];
    for channel in wanted.channels() {
        while ids[channel].is_none() {
            match received.try_next().await?.ok_or(io::ErrorKind::UnexpectedEof)? {
                Frame::Open { stream } => {
                    ids[channel] = Some(stream);
                    send(outbox, replies.reply(stream)).await?;
                }
                Frame::Ping { raw } => send(outbox, raw).await?,
                Frame::Data { data, .. } if !data.is_empty() => return Err(io::ErrorKind::InvalidData.into()),
                Frame::Data { .. } | Frame::Reset { .. } | Frame::GoAway | Frame::Other => (),
            }
        }
    }

    let [Some(stdin), stdout, stderr, Some(error), _] = ids else { return Err(io::ErrorKind::InvalidInput.into()) };
    Ok(Streams { stdin, stdout, stderr, error })
}

/// Why the client must not take the command for a success.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("cannot pass on the command's input or output")]
    Stream(#[from] io::Error),
}

/// Returns the exit code, after the whole output.
async fn run(
    command: Command,
    received: impl Stream<Item = io::Result<Frame>> + Unpin,
    outbox: &Outbox,
    streams: &Streams,
) -> Result<u32, Failure> {
    let (mut process, Pipes { stdin, stdout, stderr }) = command.start().await?;
    let mut end = pin!(async {
        let outputs =
            async { tokio::try_join!(emit(stdout, streams.stdout, outbox), emit(stderr, streams.stderr, outbox)) };
        let (emitted, code) = tokio::join!(outputs, process.wait());
        process.delete().await;
        emitted?;
        Ok(code?)
    });

    // A command may end without reading all of its input.
    tokio::select! {
        ended = &mut end => ended,
        fed = sessions::during(feed(received, stdin, streams.stdin, outbox)) => {
            let ended = end.await;
            fed?;
            ended
        }
    }
}

/// Passes on the input, and answers pings, until the client closes its connection.
async fn feed(
    mut received: impl Stream<Item = io::Result<Frame>> + Unpin,
    stdin: impl AsyncWrite + Unpin,
    id: u32,
    outbox: &Outbox,
) -> io::Result<()> {
    let mut stdin = Some(stdin);
    while let Some(frame) = received.try_next().await? {
        match frame {
            Frame::Data { stream, data, is_last } if stream == id => {
                if let Some(stdin) = &mut stdin {
                    stdin.write_all(&data).await?;
                }
                stdin.take_if(|_| is_last);
            }
            Frame::Data { data, .. } if !data.is_empty() => return Err(io::ErrorKind::InvalidData.into()),
            Frame::Reset { stream } if stream == id => stdin = None,
            // The input must not wait for a client that reads nothing.
            Frame::Ping { raw } => _ = outbox.try_send(raw),
            Frame::Data { .. } | Frame::Reset { .. } | Frame::Open { .. } | Frame::GoAway | Frame::Other => (),
        }
    }
    Ok(())
}

/// Sends an output, or discards it if the client has no stream for it.
async fn emit(mut output: impl AsyncRead + Unpin, id: Option<u32>, outbox: &Outbox) -> io::Result<()> {
    let mut chunk = BytesMut::with_capacity(READ_BYTES);
    loop {
        chunk.clear();
        let is_last = output.read_buf(&mut chunk).await? == 0;
        if let Some(id) = id {
            send(outbox, spdy::data(id, &chunk, is_last)).await?;
        }
        if is_last {
            return Ok(());
        }
    }
}

async fn send(outbox: &Outbox, frame: Bytes) -> io::Result<()> {
    outbox.send(frame).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
}

fn status(ended: Result<u32, Failure>) -> Tree {
    match ended {
        Ok(0) => json!({"metadata": {}, "status": "Success"}),
        Ok(code) => json!({
            "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
            "message": format!("command terminated with non-zero exit code: {code}"),
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        Err(failure) => json!({
            "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
            "message": format!("Internal error occurred: error executing command in container: {}", ErrorChain(&failure)),
        }),
    }
}
