//! The files that tell the next process what this one was doing when it died.
//!
//! `running` is lines of equal length: the kernel's boot ID, then one for each piece of work in progress. An orderly end
//! clears the first. It is never synced, since the page cache outlives a process. After a reboot it says nothing.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::suspects::{Suspects, Work};
use skiff_base::version::VERSION;

/// Room for the longest key.
const LINE_BYTES: usize = 1024;
const SUSPECTS_FILE: &str = "suspects.json";

pub struct Journal {
    file: File,
    /// A bit for each line that is in use.
    used: AtomicU64,
}

/// A line of the journal, which is cleared when it is dropped.
pub struct Entry {
    journal: Arc<Journal>,
    line: u32,
}

impl Journal {
    /// With the unfinished work of the last process, if that has crashed.
    pub fn open(dir: &Path) -> io::Result<(Self, Option<Vec<Work>>)> {
        skiff_base::fs::private_dir(dir).map_err(|error| error.into_parts().2)?;
        let mut file = File::options().read(true).write(true).create(true).truncate(false).open(dir.join("running"))?;
        // A second process with the same data directory must not take the first one for crashed.
        file.try_lock()?;

        let mut content = Vec::new();
        Read::by_ref(&mut file).take((LINE_BYTES * u64::BITS as usize) as u64).read_to_end(&mut content)?;
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        let mut lines = content.chunks(LINE_BYTES);
        let has_crashed = lines.next().is_some_and(|first| first.starts_with(boot.trim().as_bytes()));
        let unfinished = has_crashed.then(|| lines.filter_map(|line| serde_json::from_slice(line).ok()).collect());

        let journal = Self { file, used: AtomicU64::new(1) };
        journal.write(0, boot.trim().as_bytes())?;
        journal.file.set_len(LINE_BYTES as u64)?;
        Ok((journal, unfinished))
    }

    /// `None` if the work cannot be recorded. It is then done nevertheless.
    pub fn begin(self: Arc<Self>, work: &Work) -> Option<Entry> {
        let take_lowest = |used: u64| Some(used | used.checked_add(1)?);
        let line = self.used.try_update(Relaxed, Relaxed, take_lowest).ok()?.trailing_ones();
        let entry = Entry { journal: self, line };
        entry.journal.write(line, &serde_json::to_vec(work).ok()?).ok()?;
        Some(entry)
    }

    pub fn close(&self) {
        // If that fails, the next start counts one crash too many.
        let _ = self.write(0, b"");
    }

    fn write(&self, line: u32, text: &[u8]) -> io::Result<()> {
        let mut padded = [b' '; LINE_BYTES];
        padded.get_mut(..text.len()).ok_or(io::ErrorKind::InvalidInput)?.copy_from_slice(text);
        padded[LINE_BYTES - 1] = b'\n';
        self.file.write_all_at(&padded, u64::from(line) * LINE_BYTES as u64)
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        // A line that could be written can be overwritten.
        let _ = self.journal.write(self.line, b"");
        self.journal.used.fetch_and(!(1 << self.line), Relaxed);
    }
}

/// None if the file is missing or damaged, or if another version has written it: this one may not have the bug.
pub fn read_suspects(dir: &Path) -> Suspects {
    let stored = fs::read(dir.join(SUSPECTS_FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    stored
        .and_then(|(version, suspects): (String, Suspects)| (version == VERSION).then_some(suspects))
        .unwrap_or_default()
}

pub fn write_suspects(dir: &Path, suspects: &Suspects) {
    let bytes = serde_json::to_vec_pretty(&(VERSION, suspects)).expect("plain values");
    if let Err(error) = skiff_base::fs::write_atomic(&dir.join(SUSPECTS_FILE), &bytes, 0o600) {
        tracing::warn!(%error, "cannot keep a record of crashes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_process_finds_unfinished_work_only_after_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let work = |key: &str| Work { component: "kubelet".into(), key: key.into(), version: "1".into() };
        let (journal, last) = Journal::open(dir.path()).unwrap();
        assert_eq!(last, None);
        assert!(Journal::open(dir.path()).is_err(), "the first process is still running");

        let journal = Arc::new(journal);
        let [finished, unfinished] = ["a", "b"].map(|key| journal.clone().begin(&work(key)).unwrap());
        drop(finished);
        std::mem::forget(unfinished);
        journal.file.unlock().unwrap();

        let (journal, last) = Journal::open(dir.path()).unwrap();
        assert_eq!(last, Some(vec![work("b")]));
        journal.close();
        journal.file.unlock().unwrap();
        assert_eq!(Journal::open(dir.path()).unwrap().1, None);
    }
}
