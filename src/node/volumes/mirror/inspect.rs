//! Tells whether directories exist, how much they hold, and how much room is beside them. Blocks.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::MirrorError;
use crate::disk::Disk;
use crate::provision::checked;
use crate::volume_dir::{VolumeDir, if_exists};
use skiff_base::beneath::{Dir, Visit};
use skiff_volume_api::mirror::{DirectoryState, INSPECTED_MAX, Inspect};

const MEASURE_WITHIN: Duration = Duration::from_secs(10);

pub fn inspect(request: &Inspect) -> Result<Vec<DirectoryState>, MirrorError> {
    if request.paths.len() > INSPECTED_MAX {
        return Err(std::io::Error::other(format!("more than {INSPECTED_MAX} paths")).into());
    }
    let deadline = Instant::now() + MEASURE_WITHIN;

    let mut states = Vec::new();
    for text in &request.paths {
        let plain = checked(text, 1)?;
        let dir = if_exists(VolumeDir::at(Path::new(text)).and_then(|volume| volume.open()))?;
        // Not in the directory, where the kernel reports its quota.
        let disk = plain.ancestors().skip(1).find_map(Disk::of);
        states.push(DirectoryState {
            exists: dir.is_some(),
            used_bytes: dir.filter(|_| request.measure).and_then(|dir| used_bytes(&dir, deadline)),
            free_bytes: disk.map(|disk| disk.available_bytes),
        });
    }
    Ok(states)
}

/// `None` after an error, or at the deadline.
fn used_bytes(dir: &Dir, deadline: Instant) -> Option<u64> {
    let device = dir.as_file().metadata().ok()?.dev();
    let mut bytes = 0;
    let mut linked = HashSet::new();

    let walked = dir.walk(&mut |_, entry| {
        if Instant::now() >= deadline {
            return Err(std::io::ErrorKind::TimedOut.into());
        }
        let meta = entry.metadata()?;
        if meta.dev() != device || (!meta.is_dir() && meta.nlink() > 1 && !linked.insert(meta.ino())) {
            return Ok(Visit::Done);
        }
        bytes += meta.blocks() * 512;
        Ok(if meta.is_dir() { Visit::Descend } else { Visit::Done })
    });
    walked.ok().map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn use_is_measured_on_request_and_only_in_time() {
        let base = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(base.path().join("v/data")).unwrap();
        let paths = ["v", "absent/v"].map(|name| base.path().join(name).display().to_string()).to_vec();

        let states = inspect(&Inspect { paths, measure: false }).unwrap();
        assert!(states[0].exists && states[0].used_bytes.is_none());
        assert!(!states[1].exists && states[1].free_bytes.is_some());

        let dir = Dir::open(base.path()).unwrap();
        assert!(used_bytes(&dir, Instant::now() + Duration::from_secs(3600)).is_some());
        assert_eq!(used_bytes(&dir, Instant::now()), None);
    }
}
