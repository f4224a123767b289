//! Reads and follows container logs.

use std::io::SeekFrom;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt};
use tokio::sync::mpsc;

use super::line::{self, Stream};
use skiff_base::service::Scope;
use skiff_object::Timestamp;

const CHUNK_BYTES: usize = 64 << 10;
/// Maximum length of a line.
const LINE_BYTES_MAX: usize = 1 << 20;
/// Poll interval for followed logs.
const FOLLOW_PERIOD: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
pub struct Options {
    pub follow: bool,
    pub tail_lines: Option<u64>,
    pub since: Option<Timestamp>,
    pub timestamps: bool,
    pub limit_bytes: Option<u64>,
    /// Only this stream; `None` is both.
    pub stream: Option<Stream>,
}

/// Sends the log at `path`; with `follow` until the container has exited. Returns when the receiver is dropped.
pub async fn send(
    path: PathBuf,
    options: Options,
    is_running: impl Fn() -> bool + Send,
    out: mpsc::Sender<std::io::Result<Bytes>>,
) -> std::io::Result<()> {
    let mut file = open(&path).await?;
    let length = file.metadata().await?.len();
    let mut start = 0;
    if let Some(lines) = options.tail_lines {
        start = start_of_tail(&mut file, length, lines).await?;
        file.seek(SeekFrom::Start(start)).await?;
    }

    let mut printer = Printer { left: options.limit_bytes, options: &options, starts_line: true };
    let mut pending = BytesMut::new();
    if options.tail_lines.is_some() && !options.follow {
        // What the container writes from now on would add to the lines.
        return read_to_end(&mut file.take(length - start), &mut pending, &mut printer, &out).await.map(drop);
    }
    loop {
        // Check before reading, so that the last lines are not missed.
        let more_may_come = options.follow && is_running();
        let chunk = read_to_end(&mut file, &mut pending, &mut printer, &out).await?;
        if chunk == Sent::Closed {
            return Ok(());
        }
        if let Some(next) = rotated(&file, &path).await {
            read_to_end(&mut file, &mut pending, &mut printer, &out).await?;
            file = next;
            continue;
        }
        if !more_may_come {
            return Ok(());
        }
        tokio::select! {
            () = out.closed() => return Ok(()),
            () = tokio::time::sleep(FOLLOW_PERIOD) => (),
        }
    }
}

#[derive(PartialEq, Eq)]
enum Sent {
    All,
    /// The byte limit is reached, or the receiver was dropped.
    Closed,
}

async fn read_to_end(
    file: &mut (impl AsyncRead + Unpin),
    pending: &mut BytesMut,
    printer: &mut Printer<'_>,
    out: &mpsc::Sender<std::io::Result<Bytes>>,
) -> std::io::Result<Sent> {
    loop {
        pending.reserve(CHUNK_BYTES);
        if file.read_buf(pending).await? == 0 {
            return Ok(Sent::All);
        }
        let mut text = Vec::new();
        while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
            let line = pending.split_to(end + 1);
            printer.print(&line, &mut text);
        }
        if pending.len() > LINE_BYTES_MAX {
            pending.clear();
        }
        if !text.is_empty() && out.send(Ok(text.into())).await.is_err() {
            return Ok(Sent::Closed);
        }
        if printer.left == Some(0) {
            return Ok(Sent::Closed);
        }
    }
}

/// Opens the new file after a rotation.
async fn rotated(file: &File, path: &PathBuf) -> Option<File> {
    let here = file.metadata().await.ok()?;
    let there = tokio::fs::metadata(path).await.ok()?;
    if (here.dev(), here.ino()) == (there.dev(), there.ino()) {
        return None;
    }
    open(path).await.ok()
}

async fn open(path: &Path) -> std::io::Result<File> {
    let path = path.to_owned();
    Scope::blocking(move || super::open(&path)).await.map(File::from_std)
}

struct Printer<'a> {
    options: &'a Options,
    left: Option<u64>,
    /// Whether the last entry was a full line.
    starts_line: bool,
}

impl Printer<'_> {
    fn print(&mut self, raw: &[u8], out: &mut Vec<u8>) {
        let Some(entry) = line::parse(raw) else { return };
        let options = self.options;
        if options.stream.is_some_and(|stream| stream != entry.stream)
            || options.since.is_some_and(|since| entry.timestamp().is_some_and(|time| time < since))
        {
            return;
        }
        let before = out.len();
        if options.timestamps && self.starts_line {
            out.extend_from_slice(with_nanoseconds(entry.time).as_bytes());
            out.push(b' ');
        }
        out.extend_from_slice(entry.text);
        if !entry.is_partial {
            out.push(b'\n');
        }
        self.starts_line = !entry.is_partial;
        if let Some(left) = &mut self.left {
            let added = (out.len() - before) as u64;
            out.truncate(before + added.min(*left) as usize);
            *left = left.saturating_sub(added);
        }
    }
}

/// Runtimes omit trailing zeros, with which lines would neither align nor sort by time.
fn with_nanoseconds(time: &str) -> String {
    let Some((seconds, rest)) = time.split_at_checked("2026-01-02T03:04:05".len()) else { return time.to_owned() };
    let rest = rest.strip_prefix('.').unwrap_or(rest);
    let (fraction, zone) = rest.split_at(rest.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(rest.len()));
    format!("{seconds}.{fraction:0<9}{zone}")
}

/// The offset of the last `lines` complete lines before `length`.
async fn start_of_tail(file: &mut File, length: u64, lines: u64) -> std::io::Result<u64> {
    if lines == 0 {
        return Ok(length);
    }
    let mut end = length;
    let mut found = 0;
    let mut block = vec![0; CHUNK_BYTES];
    while end > 0 {
        let start = end.saturating_sub(CHUNK_BYTES as u64);
        let part = &mut block[..(end - start) as usize];
        file.seek(SeekFrom::Start(start)).await?;
        file.read_exact(part).await?;
        for at in (0..part.len()).rev() {
            // The first one ends the last complete line. The runtime may be in the middle of the next.
            if part[at] == b'\n' {
                if found == lines {
                    return Ok(start + at as u64 + 1);
                }
                found += 1;
            }
        }
        end = start;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(content: &str, options: Options) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        std::fs::write(&path, content).unwrap();
        let (out, mut got) = mpsc::channel(64);
        send(path, options, || false, out).await.unwrap();
        let mut text = Vec::new();
        while let Some(chunk) = got.recv().await {
            text.extend_from_slice(&chunk.unwrap());
        }
        String::from_utf8(text).unwrap()
    }

    const LOG: &str = "2026-01-01T00:00:01.5Z stdout F one\n\
                       2026-01-01T00:00:02Z stderr P tw\n\
                       2026-01-01T00:00:02Z stderr F o\n\
                       2026-01-01T00:00:03Z stdout F three\n";

    #[tokio::test]
    async fn lines_are_joined_chosen_and_cut() {
        assert_eq!(run(LOG, Options::default()).await, "one\ntwo\nthree\n");
        assert_eq!(run(LOG, Options { tail_lines: Some(1), ..Options::default() }).await, "three\n");
        assert_eq!(run(LOG, Options { tail_lines: Some(0), ..Options::default() }).await, "");
        assert_eq!(run(LOG, Options { limit_bytes: Some(5), ..Options::default() }).await, "one\nt");
        let since = Timestamp::parse("2026-01-01T00:00:03Z");
        assert_eq!(run(LOG, Options { since, ..Options::default() }).await, "three\n");
        let stamped = run(LOG, Options { timestamps: true, stream: Some(Stream::Stderr), ..Options::default() }).await;
        assert_eq!(stamped, "2026-01-01T00:00:02.000000000Z two\n");
        assert_eq!(with_nanoseconds("2026-01-01T00:00:01.5+01:00"), "2026-01-01T00:00:01.500000000+01:00");
    }

    #[tokio::test]
    async fn a_tail_has_no_line_that_is_written_meanwhile() {
        let unfinished = format!("{LOG}2026-01-01T00:00:04Z stdout F fo");
        assert_eq!(run(&unfinished, Options { tail_lines: Some(1), ..Options::default() }).await, "three\n");

        // The reader waits for the receiver with most of the tail still to be read.
        let line = "2026-01-01T00:00:01Z stdout F x\n";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, line.repeat(50_000)).unwrap();
        let (out, mut got) = mpsc::channel(1);
        let sending =
            send(file.path().into(), Options { tail_lines: Some(40_000), ..Options::default() }, || true, out);
        let receiving = async {
            let mut bytes = got.recv().await.unwrap().unwrap().len();
            let mut writer = std::fs::File::options().append(true).open(&file).unwrap();
            std::io::Write::write_all(&mut writer, line.as_bytes()).unwrap();
            while let Some(chunk) = got.recv().await {
                bytes += chunk.unwrap().len();
            }
            bytes
        };
        assert_eq!(tokio::join!(sending, receiving).1, 40_000 * "x\n".len());
    }
}
