//! Copies one stream. All streams share a buffer on the stack; one holds memory only while its sink is full.
//!
//! `splice` would not merge small writes, so that a FIFO would be full after 16 lines.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::pin;

use rustix::io::Errno;
use tokio::io::Interest;
use tokio::task::coop::consume_budget;

use crate::syscalls;

const BUFFER_BYTES: usize = 16 << 10;
/// More than a terminal can buffer.
const REST_BYTES_MAX: usize = 256 << 10;

enum Step {
    Empty,
    Ended,
    Read { count: usize, unwritten: Vec<u8> },
}

/// Copies to the end of `source`, or until `stop` and then what `source` still holds. Neither file may block.
pub async fn copy(source: &OwnedFd, sink: &OwnedFd, stop: impl Future<Output = ()>) -> io::Result<()> {
    let watched = syscalls::watch(source.as_fd(), Interest::READABLE)?;
    let mut stop = pin!(stop);
    loop {
        let mut readiness = tokio::select! {
            biased;
            () = &mut stop => break,
            readiness = watched.readable() => readiness?,
        };
        match step(source, sink)? {
            Step::Ended => return Ok(()),
            // tokio never clears a hang-up, so a FIFO that has found a new writer would make this loop spin.
            Step::Empty if readiness.ready().is_read_closed() => return Ok(()),
            Step::Empty => readiness.clear_ready(),
            Step::Read { unwritten, .. } => write_all(sink, &unwritten).await?,
        }
        // A process that never stops writing must not starve the others.
        consume_budget().await;
    }

    let mut copied = 0;
    while copied < REST_BYTES_MAX {
        let Step::Read { count, unwritten } = step(source, sink)? else { break };
        write_all(sink, &unwritten).await?;
        copied += count;
    }
    Ok(())
}

#[inline(never)]
fn step(source: &OwnedFd, sink: &OwnedFd) -> io::Result<Step> {
    let mut buffer = [std::mem::MaybeUninit::uninit(); BUFFER_BYTES];
    let bytes = match rustix::io::read(source, &mut buffer) {
        // The latter is a terminal whose other side is closed.
        Ok(([], _)) | Err(Errno::IO) => return Ok(Step::Ended),
        Ok((bytes, _)) => bytes,
        Err(Errno::AGAIN) => return Ok(Step::Empty),
        Err(error) => return Err(error.into()),
    };
    let written = write(sink, bytes)?;
    Ok(Step::Read { count: bytes.len(), unwritten: bytes[written..].to_vec() })
}

async fn write_all(sink: &OwnedFd, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = write(sink, bytes)?;
        bytes = &bytes[written..];
        if written == 0 {
            // Watched only while it is full, so that its reader does not wake the shim.
            let watched = syscalls::watch(sink.as_fd(), Interest::WRITABLE)?;
            if watched.writable().await?.ready().is_write_closed() {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
        }
    }
    Ok(())
}

fn write(sink: &OwnedFd, bytes: &[u8]) -> io::Result<usize> {
    match rustix::io::write(sink, bytes) {
        Err(Errno::AGAIN) => Ok(0),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::future::{pending, ready};
    use std::io::{Read, Write};

    use super::super::{non_blocking, pipe};
    use super::*;

    #[tokio::test]
    async fn all_bytes_pass_a_sink_that_is_often_full() {
        let (source, input) = pipe().unwrap();
        let (output, sink) = pipe().unwrap();
        let sent: Vec<u8> = (0..1_000_000_u32).map(|n| (n % 251) as u8).collect();
        let expected = sent.clone();
        std::thread::spawn(move || File::from(input).write_all(&sent).unwrap());
        rustix::pipe::fcntl_setpipe_size(&sink, 4096).unwrap();
        let reader = std::thread::spawn(move || {
            let mut received = Vec::new();
            File::from(output).read_to_end(&mut received).unwrap();
            received
        });

        copy(&non_blocking(source).unwrap(), &non_blocking(sink).unwrap(), pending()).await.unwrap();
        assert!(reader.join().unwrap() == expected);
    }

    #[tokio::test]
    async fn a_stop_still_delivers_what_was_written_before() {
        let (source, input) = pipe().unwrap();
        let (output, sink) = pipe().unwrap();
        rustix::io::write(&input, b"last words").unwrap();
        copy(&non_blocking(source).unwrap(), &non_blocking(sink).unwrap(), ready(())).await.unwrap();
        assert_eq!(io::read_to_string(File::from(output)).unwrap(), "last words");
    }
}
