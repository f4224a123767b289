//! Limits the log of containerd.
//!
//! containerd outlives this process and cannot reopen its output, so the file is copied and truncated. It appends, and
//! thus goes on at the new end. What it writes between the two steps is lost.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use skiff_base::service::Scope;
use skiff_cri::paths::Paths;

const BYTES_MAX: u64 = 10 << 20;
const PERIOD: Duration = Duration::from_secs(10);

pub fn path(paths: &Paths) -> PathBuf {
    paths.containerd.join("containerd.log")
}

pub async fn keep_small(log: &Path) {
    loop {
        if fs::metadata(log).is_ok_and(|meta| meta.len() > BYTES_MAX) {
            let path = log.to_owned();
            if let Err(error) = Scope::blocking(move || rotate(&path, BYTES_MAX)).await {
                tracing::warn!(log = %log.display(), %error, "cannot rotate the log of containerd; check the disk");
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Empties the log, and keeps its end in one old file.
fn rotate(log: &Path, kept_bytes: u64) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).write(true).open(log)?;
    let start = file.metadata()?.len().saturating_sub(kept_bytes);
    file.seek(SeekFrom::Start(start))?;
    let old = File::create(log.with_extension("log.1"));
    let copied = old.and_then(|mut old| io::copy(&mut (&file).take(kept_bytes), &mut old));

    // Also without a copy: the disk may be full because of this log.
    file.set_len(0)?;
    copied.map(drop)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn the_writer_goes_on_in_an_empty_log() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("containerd.log");
        let mut writer = OpenOptions::new().create(true).append(true).open(&log).unwrap();
        writer.write_all(b"one\ntwo\n").unwrap();

        rotate(&log, 4).unwrap();
        writer.write_all(b"three\n").unwrap();
        assert_eq!(fs::read_to_string(&log).unwrap(), "three\n");
        assert_eq!(fs::read_to_string(dir.path().join("containerd.log.1")).unwrap(), "two\n");
    }
}
