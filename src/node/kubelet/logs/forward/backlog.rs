//! Counts the bytes of log files that were removed before they were read for forwarding. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::logs::files::LogFile;

#[derive(Default)]
pub struct Backlog {
    /// Each inode has the part of its file that was unread at the last look.
    unread: BTreeMap<u64, Range<u64>>,
    lost_bytes: u64,
}

impl Backlog {
    /// Notes the size of a file. A file that is new to this process has been forwarded up to `offset`.
    pub fn see(&mut self, file: &LogFile, offset: u64) {
        let unread = self.unread.entry(file.inode).or_insert(offset..file.bytes);
        // A new file has the inode of a removed one.
        if file.bytes < unread.end {
            self.lost_bytes += unread.end.saturating_sub(unread.start);
            unread.start = 0;
        }
        unread.end = file.bytes;
    }

    pub fn note_read(&mut self, inode: u64, end: u64) {
        self.unread.entry(inode).and_modify(|unread| unread.start = end);
    }

    /// Notes bytes that the history has freed in the middle of a file.
    pub fn note_hole(&mut self, bytes: u64) {
        self.lost_bytes += bytes;
    }

    pub fn retain(&mut self, exists: impl Fn(u64) -> bool) {
        self.unread.retain(|inode, unread| {
            let is_kept = exists(*inode);
            if !is_kept {
                self.lost_bytes += unread.end.saturating_sub(unread.start);
            }
            is_kept
        });
    }

    /// Returns how many bytes were lost since the last call.
    pub fn take_lost_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.lost_bytes)
    }
}
