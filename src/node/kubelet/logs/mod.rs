//! Container logs: reading, following, rotation, history, search and forwarding.

pub mod files;
pub mod forward;
pub mod history;
mod paces;
pub mod rotate;
mod rotation_policy;
pub(crate) mod search;
mod store;

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use skiff_cri::logs::{line, open};

/// The end of a log: at most `lines_max` lines and `bytes_max` bytes.
pub fn tail(path: &str, lines_max: usize, bytes_max: usize) -> String {
    // Timestamp and stream precede the text.
    const OVERHEAD: u64 = 64;
    let wanted = bytes_max as u64 + lines_max as u64 * OVERHEAD;
    let content = match open(Path::new(path)).and_then(|file| last_bytes(file, wanted)) {
        Ok(content) => content,
        Err(error) => return format!("Error on reading termination message from logs: {error}"),
    };
    let lines: Vec<&[u8]> = content.split_inclusive(|byte| *byte == b'\n').collect();
    let from = lines.len().saturating_sub(lines_max);
    let mut text = Vec::new();
    for entry in lines[from..].iter().filter_map(|line| line::parse(line)) {
        text.extend_from_slice(entry.text);
        if !entry.is_partial {
            text.push(b'\n');
        }
    }
    let from = text.len().saturating_sub(bytes_max);
    String::from_utf8_lossy(&text[from..]).into_owned()
}

pub(crate) fn last_bytes(mut file: std::fs::File, count: u64) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(count)))?;
    let mut content = Vec::new();
    file.take(count).read_to_end(&mut content)?;
    Ok(content)
}

#[cfg(test)]
mod history_tests;
