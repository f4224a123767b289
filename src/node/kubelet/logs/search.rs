//! Searches the log files of this node. Blocks.
//!
//! There is no index to write. Files are read backwards, newest first, until older lines cannot be part of the page.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Instant;

use super::files::{LogFile, LogFiles, PodId};
use skiff_cri::logs::line::{self, Entry, JOINED_BYTES_MAX, Stream};
use skiff_object::Timestamp;
use skiff_object::log_search::{Line, Page, PageBuilder, Position, Query, nanos};

const BLOCK_BYTES: u64 = 64 << 10;
/// A search for earlier lines reads one probe for each stride of later lines.
const STRIDE_BYTES: u64 = 256 << 10;
const PROBE_BYTES: u64 = 4 << 10;
/// A file's modification time is coarser than the times of its lines.
const MODIFIED_SLACK_SECS: i64 = 2;

struct Search<'a> {
    node: &'a str,
    query: &'a Query,
    deadline: Instant,
    page: PageBuilder,
}

/// The end of a line whose earlier parts may not have been read yet.
#[derive(Default)]
struct Pending {
    /// Of its last part; `None` if there is no line.
    offset: Option<u64>,
    time: String,
    text: Vec<u8>,
}

/// Returns the newest matching lines. After `deadline`, it returns what it has found, with a failure.
pub fn search(files: &LogFiles, node: &str, query: &Query, deadline: Instant) -> Page {
    let selected = |pods: Vec<Arc<PodId>>| pods.into_iter().filter(|pod| selects(files, query, pod));
    let mut logs: Vec<LogFile> = selected(files.current_pods()).flat_map(|pod| files.current(&pod)).collect();
    logs.extend(selected(files.recorded_pods()).flat_map(|pod| files.retired(&pod)));
    logs.retain(|log| matches(&query.container, &log.container));
    logs.sort_by_key(|log| -log.modified_secs);
    let mut search = Search { node, query, deadline, page: PageBuilder::new(query.limit) };
    for log in &logs {
        if search.is_too_old(Timestamp::from_secs(log.modified_secs + MODIFIED_SLACK_SECS)) {
            break;
        }
        let Err(error) = files.open(log).and_then(|file| file.map_or(Ok(()), |file| search.read(log, &file))) else {
            continue;
        };
        if error.kind() == io::ErrorKind::TimedOut {
            search.page.failures.insert(node.into(), "the search timed out: select fewer pods or less time".into());
            break;
        }
        search.page.failures.insert(node.into(), format!("cannot read {}: {error}", log.path.display()));
    }
    search.page.finish()
}

fn matches(wanted: &str, value: &str) -> bool {
    wanted.is_empty() || wanted == value
}

fn selects(files: &LogFiles, query: &Query, pod: &PodId) -> bool {
    if !matches(&query.namespace, &pod.namespace) || !pod.may_begin_with(&query.pod_prefix) {
        return false;
    }
    let record = files.record(pod);
    matches(&query.namespace_uid, &record.namespace_uid) && query.labels.iter().all(|it| it.matches(&record.labels))
}

/// Returns the end of a line, behind which all lines are later than `until_nanos`.
///
/// It samples every stride, since a bisection would miss the lines that were written after the clock was set back.
pub(super) fn skip_later(file: &File, until_nanos: i64, deadline: Instant) -> io::Result<u64> {
    let mut end = file.metadata()?.len();
    let mut next = end.checked_sub(PROBE_BYTES);
    let mut later_nanos = None;

    while let Some(start) = next.filter(|_| Instant::now() < deadline) {
        next = start.checked_sub(STRIDE_BYTES);
        let Some((line_end, time_nanos)) = probe(file, start)? else { continue };
        if time_nanos <= until_nanos || later_nanos.is_some_and(|later| later < time_nanos) {
            break;
        }
        // Only the lines between two probes are known to be late.
        if later_nanos.replace(time_nanos).is_some() {
            end = line_end;
        }
    }
    Ok(end)
}

/// Returns the end and the time of the first whole line in the probe at `start`.
fn probe(file: &File, start: u64) -> io::Result<Option<(u64, i64)>> {
    let mut block = [0; PROBE_BYTES as usize];
    file.read_exact_at(&mut block, start)?;

    let mut lines = block.split_inclusive(|byte| *byte == b'\n');
    let (Some(rest), Some(raw)) = (lines.next(), lines.next()) else { return Ok(None) };
    let entry = line::parse(raw).filter(|entry| raw.ends_with(b"\n") && !entry.is_partial);
    let end = start + (rest.len() + raw.len()) as u64;
    Ok(entry.and_then(|entry| entry.timestamp()).map(|time| (end, nanos(time))))
}

impl Search<'_> {
    fn is_too_old(&self, time: Timestamp) -> bool {
        Some(nanos(time)) < self.query.since_nanos.max(self.page.older().map(|older| older.nanos))
    }

    fn end_of_wanted(&self, file: &File) -> io::Result<u64> {
        match self.query.until {
            Some(until) => skip_later(file, until.nanos, self.deadline),
            None => Ok(file.metadata()?.len()),
        }
    }

    fn read(&mut self, log: &LogFile, file: &File) -> io::Result<()> {
        let mut pending = [Pending::default(), Pending::default()];
        // `rest` is the part of an entry that began before the last block.
        let (mut start, mut rest) = (self.end_of_wanted(file)?, Vec::new());
        while start > 0 {
            if Instant::now() >= self.deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let mut block = vec![0; start.min(BLOCK_BYTES) as usize];
            start -= block.len() as u64;
            file.read_exact_at(&mut block, start)?;
            block.append(&mut rest);
            let (mut end, mut oldest) = (block.len(), None);
            for raw in block.split_inclusive(|byte| *byte == b'\n').rev() {
                end -= raw.len();
                if !raw.ends_with(b"\n") {
                    continue; // still being written
                }
                if end == 0 && start > 0 {
                    rest = [&raw[..JOINED_BYTES_MAX.min(raw.len() - 1)], b"\n"].concat();
                } else if let Some(entry) = line::parse(raw) {
                    self.prepend(log, &mut pending[entry.stream as usize], &entry, start + end as u64);
                    oldest = Some(entry).filter(|entry| !entry.is_partial).or(oldest);
                }
            }
            if oldest.and_then(|entry| entry.timestamp()).is_some_and(|time| self.is_too_old(time)) {
                break;
            }
        }
        for stream in [Stream::Stdout, Stream::Stderr] {
            self.add(log, stream, &pending[stream as usize]);
        }
        Ok(())
    }

    /// Handles the entry before `line` in the same stream.
    fn prepend(&mut self, log: &LogFile, line: &mut Pending, entry: &Entry<'_>, offset: u64) {
        if entry.is_partial && line.offset.is_some() {
            line.text = [entry.text, &line.text].concat();
        } else {
            self.add(log, entry.stream, line);
            line.offset = Some(offset);
            entry.time.clone_into(&mut line.time);
            entry.text.clone_into(&mut line.text);
        }
        line.text.truncate(JOINED_BYTES_MAX);
    }

    /// Adds a complete line to the page if it matches.
    fn add(&mut self, log: &LogFile, stream: Stream, line: &Pending) {
        let text = String::from_utf8_lossy(&line.text);
        if !self.query.texts.is_empty() {
            let lower = text.to_lowercase();
            if !self.query.texts.iter().all(|wanted| lower.contains(wanted)) {
                return;
            }
        }
        let Some((offset, time)) = line.offset.zip(Timestamp::parse(&line.time)) else { return };
        let position = Position { nanos: nanos(time), inode: log.inode, offset };
        if self.is_too_old(time) || self.query.until.is_some_and(|until| position > until) {
            return;
        }
        self.page.add(Line {
            time: time.micros(),
            node: self.node.into(),
            namespace: log.pod.namespace.clone(),
            pod: log.pod.name.clone(),
            container: log.container.clone(),
            restart: log.restart,
            stream: stream.as_str().into(),
            text: text.into_owned(),
            position,
        });
    }
}
