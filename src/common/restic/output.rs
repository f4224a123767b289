//! Reads what restic prints, in bounded memory. Its versions differ: 0.14 has no JSON for restores, and no text in the
//! errors of a backup.

use std::collections::VecDeque;

use serde::Deserialize;
use serde_json::Value;

use crate::{DATA, Error, Snapshot};
use skiff_base::text::abbreviate;
use skiff_object::Timestamp;
use skiff_volume_api::backups::Progress;

const TAIL_LINES_MAX: usize = 6;
const TAIL_LINE_BYTES_MAX: usize = 300;
/// The list of snapshots is one line, with less than 1 KB for each.
const LINE_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub struct Output {
    pub progress: Option<Progress>,
    /// `restic stats` has answered with this size.
    pub total_size: Option<u64>,
    pub totals: Option<Totals>,
    /// The first error with a file that has not just vanished.
    pub file_error: Option<String>,
    pub has_vanished_files: bool,
    /// A restore could not set or remove the label of a security module.
    pub has_refused_labels: bool,
    is_locked: bool,
    listing: Option<String>,
    tail: VecDeque<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// A backup has read files of this size.
    pub bytes: u64,
    /// A restore has written this many bytes, or would write them.
    pub restored_bytes: u64,
}

/// Splits a stream into lines, and cuts off what is too long.
#[derive(Default)]
pub struct Lines(Vec<u8>);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Message {
    message_type: String,
    message: String,
    error: Value,
    during: String,
    item: String,
    bytes_done: u64,
    bytes_restored: u64,
    total_bytes: u64,
    total_bytes_processed: u64,
    total_size: Option<u64>,
}

#[derive(Deserialize)]
struct Listed {
    id: String,
    time: String,
    paths: Option<Vec<String>>,
    tags: Option<Vec<String>>,
    summary: Option<Message>,
    parent: Option<String>,
    original: Option<String>,
}

impl Lines {
    pub fn push(&mut self, bytes: &[u8], mut take: impl FnMut(&str)) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let room = LINE_BYTES_MAX - self.0.len();
            self.0.extend_from_slice(&piece[..piece.len().min(room)]);
            if piece.ends_with(b"\n") {
                take(&String::from_utf8_lossy(&std::mem::take(&mut self.0)));
            }
        }
    }
}

impl Output {
    /// `is_gone` tells whether a path relative to the volume no longer exists.
    pub fn read(&mut self, line: &str, is_gone: &dyn Fn(&str) -> bool) {
        // Even without a terminal, restic may clear the line first.
        let line = line.trim().trim_start_matches("\x1b[2K");
        if line.starts_with("[{") || line == "[]" || line == "null" {
            self.listing = Some(line.to_owned());
            return;
        }
        let Ok(message) = serde_json::from_str::<Message>(line) else { return self.read_text(line) };

        match message.message_type.as_str() {
            "status" => {
                let bytes_done = message.bytes_done.max(message.bytes_restored);
                self.progress = Some(Progress { bytes_done, bytes_total: message.total_bytes });
            }
            "summary" => {
                let restored_bytes = message.bytes_restored;
                self.totals = Some(Totals { bytes: message.total_bytes_processed, restored_bytes });
            }
            // The answer of `stats` has no type.
            "" if message.total_size.is_some() => self.total_size = message.total_size,
            // The scan only estimates the size.
            "error" if message.during == "scan" => (),
            "error" => self.read_error(&message, is_gone),
            _ => message.message.lines().for_each(|line| self.read_text(line)),
        }
    }

    /// The last lines that were meant for people.
    pub fn text(&self) -> String {
        Vec::from_iter(self.tail.iter().map(String::as_str)).join("; ")
    }

    pub fn is_locked(&self) -> bool {
        self.is_locked
    }

    /// The error of a process that has failed for a reason of its own.
    pub fn error(&self) -> Error {
        const DAMAGE: [&str; 8] = [
            "ciphertext verification failed",
            "invalid data returned",
            "contains errors",
            "LoadIndex returned errors",
            "not found in repository",
            "not found in index",
            "is damaged",
            "does not match",
        ];
        let text = self.text();
        if text.contains("wrong password") {
            Error::WrongPassword
        } else if text.contains("unable to open config file") {
            Error::NoRepository
        } else if DAMAGE.iter().any(|sign| text.contains(sign)) {
            Error::Damaged(text)
        } else {
            Error::Failed(text)
        }
    }

    pub fn snapshots(&self) -> Result<Vec<Snapshot>, Error> {
        let invalid = |why: String| Error::Failed(format!("cannot read its list of snapshots: {why}"));
        let listing = self.listing.as_deref().ok_or_else(|| invalid(self.text()))?;
        let listed: Option<Vec<Listed>> = serde_json::from_str(listing).map_err(|error| invalid(error.to_string()))?;

        let snapshot = |it: Listed| {
            Some(Snapshot {
                time: Timestamp::parse(&it.time)?,
                id: it.id,
                tags: it.tags.unwrap_or_default(),
                bytes: it.summary.map_or(0, |summary| summary.total_bytes_processed),
                is_of_volume: it.paths.is_some_and(|paths| paths == [DATA]),
                parent: it.parent,
                is_rewritten: it.original.is_some(),
            })
        };
        let mut snapshots: Vec<Snapshot> = listed.into_iter().flatten().filter_map(snapshot).collect();
        snapshots.sort_by_key(|snapshot| snapshot.time);
        Ok(snapshots)
    }

    fn read_error(&mut self, message: &Message, is_gone: &dyn Fn(&str) -> bool) {
        let errno = message.error["Err"].as_i64().and_then(|errno| i32::try_from(errno).ok());
        let text = message.error["message"].as_str().map(str::to_owned);
        let text = text.or_else(|| errno.map(|errno| std::io::Error::from_raw_os_error(errno).to_string()));

        // The volume itself does not vanish, and a name that is not UTF-8 cannot be looked up.
        let below = message.item.strip_prefix("/data/").filter(|_| message.during == "archival");
        let has_vanished = below.is_some_and(|path| match &text {
            Some(text) => says_vanished(text),
            None => !path.contains(char::REPLACEMENT_CHARACTER) && is_gone(path),
        });
        if has_vanished {
            self.has_vanished_files = true;
        } else if message.during == "restore" && text.as_ref().is_some_and(|text| says_label(text, &message.item)) {
            self.has_refused_labels = true;
        } else {
            self.note_file_error(&format!("{}: {}", message.item, text.as_deref().unwrap_or("restic gives no reason")));
        }
    }

    fn read_text(&mut self, line: &str) {
        if let Some(error) = line.strip_prefix("ignoring error for ") {
            self.note_file_error(error);
        }
        self.is_locked |= line.contains("repository is already locked");

        // Go's stack traces would push the reason out.
        let is_trace = line.starts_with('/') || line.starts_with("github.com/") || line.starts_with("runtime.");
        if line.is_empty() || is_trace || line.starts_with("main.") {
            return;
        }
        if self.tail.len() == TAIL_LINES_MAX {
            self.tail.pop_front();
        }
        self.tail.push_back(abbreviate(line, TAIL_LINE_BYTES_MAX).into_owned());
    }

    fn note_file_error(&mut self, error: &str) {
        self.file_error.get_or_insert_with(|| abbreviate(error, 2 * TAIL_LINE_BYTES_MAX).into_owned());
    }
}

/// Whether the error is `xattr.OPERATION PATH security.NAME: CAUSE`. Labels belong to their machine, capabilities do not.
fn says_label(error: &str, path: &str) -> bool {
    let attribute = || error.strip_prefix("xattr.")?.split_once(' ')?.1.strip_prefix(path)?.strip_prefix(" security.");
    attribute().is_some_and(|name| !name.starts_with("capability:"))
}

/// Only the end counts: a pod chooses the file name before it.
fn says_vanished(error: &str) -> bool {
    // In Go's words and in Rust's. The jail follows no link, so a loop is a link that has replaced a file or directory.
    const ENDS: [&str; 6] = [
        "no such file or directory",
        "not a directory",
        "too many levels of symbolic links",
        "(os error 2)",
        "(os error 20)",
        "(os error 40)",
    ];
    ENDS.iter().any(|end| error.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Output {
        let mut output = Output::default();
        let mut lines = Lines::default();
        for chunk in format!("{text}\n").as_bytes().chunks(7) {
            lines.push(chunk, |line| output.read(line, &|path| path == "gone"));
        }
        output
    }

    #[test]
    fn files_may_vanish_during_a_backup() {
        for line in [
            r#"{"message_type":"error","error":{"Op":"lstat","Path":"/data/v/1945","Err":2},"during":"archival","item":"/data/v/1945"}"#,
            r#"{"message_type":"error","error":{"message":"lstat /data/v/1: no such file or directory"},"during":"archival","item":"/data/v/1"}"#,
            r#"{"message_type":"error","error":{"message":"lstat /data/d/1: too many levels of symbolic links"},"during":"archival","item":"/data/d/1"}"#,
            r#"{"message_type":"error","error":{"Op":"lstat","Path":"/data/d/1","Err":40},"during":"archival","item":"/data/d/1"}"#,
            r#"{"message_type":"error","error":{},"during":"archival","item":"/data/gone"}"#,
        ] {
            let output = read(line);
            assert!(output.has_vanished_files && output.file_error.is_none(), "{line}");
        }
    }

    #[test]
    fn any_other_error_with_a_file_counts() {
        for line in [
            r#"{"message_type":"error","error":{"Op":"open","Path":"/data/secret","Err":13},"during":"archival","item":"/data/secret"}"#,
            r#"{"message_type":"error","error":{"message":"open /data/secret: permission denied"},"during":"archival","item":"/data/secret"}"#,
            r#"{"message_type":"error","error":{},"during":"archival","item":"/data"}"#,
            r#"{"message_type":"error","error":{},"during":"archival","item":"/data/there"}"#,
            r#"{"message_type":"error","error":{"message":"no such file or directory"},"during":"restore","item":"/data/gone"}"#,
            "ignoring error for /data/a: write /data/a: no space left on device",
        ] {
            assert!(read(line).file_error.is_some(), "{line}");
        }
    }

    #[test]
    fn a_restore_may_be_refused_a_label_but_no_other_attribute() {
        let is_tolerated = |path: &str, rest: &str| {
            let error = serde_json::json!({"message": format!("xattr.LSet {path} {rest}: operation not permitted")});
            let line = serde_json::json!({"message_type": "error", "error": error, "during": "restore", "item": path});
            let output = read(&line.to_string());
            output.has_refused_labels && output.file_error.is_none()
        };
        assert!(is_tolerated("/data/a b", "security.selinux"));
        assert!(!is_tolerated("/data/a", "security.capability"));
        assert!(!is_tolerated("/data/a security.selinux", "user.note"));
    }

    #[test]
    fn progress_and_totals_are_read() {
        let output = read(
            r#"{"message_type":"status","percent_done":0.004,"total_files":6,"files_restored":1,"total_bytes":3145731,"bytes_restored":12918}
            {"message_type":"summary","files_new":0,"data_added":338,"total_bytes_processed":7,"snapshot_id":"3981ce7b"}"#,
        );
        assert_eq!(output.progress, Some(Progress { bytes_done: 12_918, bytes_total: 3_145_731 }));
        assert_eq!(output.totals, Some(Totals { bytes: 7, restored_bytes: 0 }));
    }

    #[test]
    fn snapshots_of_the_volume_are_listed_oldest_first() {
        let output = read(concat!(
            r#"[{"time":"2026-12-30T13:12:28.361481497Z","paths":["/data"],"hostname":"skiff","id":"39","short_id":"39"},"#,
            r#"{"time":"2026-12-30T13:12:28.156426008+01:00","paths":["/data"],"tags":["a"],"summary":{"total_bytes_processed":5},"id":"e1"},"#,
            r#"{"time":"2026-12-30T13:12:28Z","paths":["/etc"],"id":"ff"}]"#,
        ));
        let mut listed = output.snapshots().unwrap();
        listed.retain(|snapshot| snapshot.is_of_volume);
        assert_eq!(Vec::from_iter(listed.iter().map(|it| (it.id.as_str(), it.bytes))), [("e1", 5), ("39", 0)]);

        assert!(read("[]").snapshots().unwrap().is_empty());
        assert!(read("").snapshots().is_err());
    }

    #[test]
    fn failures_are_told_apart() {
        assert!(matches!(read("Fatal: wrong password or no key found").error(), Error::WrongPassword));
        let damaged = r#"{"message_type":"exit_error","code":1,"message":"Fatal: repository contains errors"}"#;
        assert!(matches!(read(damaged).error(), Error::Damaged(_)));
        assert!(read("unable to create lock in backend: repository is already locked by PID 1").is_locked());
        assert!(read(&"noise\n".repeat(1_000)).text().len() < 100);
    }
}
