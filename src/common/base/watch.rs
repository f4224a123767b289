//! Reads the files that others put on the node, and waits for their changes.
//!
//! Events are never interpreted: any of them, also an overflow of the queue, tells the caller to read everything again.
//! The kernel reports neither new mounts nor what other machines write to a network file system.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

pub use rustix::fs::inotify::WatchFlags;
use rustix::fs::inotify::{self, CreateFlags};
use rustix::io::Errno;
use tokio::net::unix::pipe::Receiver;

/// A file is complete, has other permissions, or was replaced.
pub const WRITTEN: WatchFlags = WatchFlags::CLOSE_WRITE.union(WatchFlags::ATTRIB);

const BYTES_MAX: u64 = 1 << 20;
/// Without inotify.
const POLL_PERIOD: Duration = Duration::from_secs(5);
/// Editors save a file in several steps.
const SETTLE: Duration = Duration::from_millis(250);

/// Waits for one change. Add paths before reading them, so that no change is missed.
pub struct Watch {
    /// `None` after a failure, such as at the limits of inotify.
    events: Option<Receiver>,
    /// The watched directories and links on the way to the added paths.
    steps: HashSet<PathBuf>,
}

impl Default for Watch {
    fn default() -> Self {
        Self::new()
    }
}

impl Watch {
    pub fn new() -> Self {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(io::Error::from);
        // Not a pipe, but it becomes readable like one.
        let events = events.and_then(Receiver::from_owned_fd_unchecked).inspect_err(warn_once);
        Self { events: events.ok(), steps: HashSet::new() }
    }

    /// Watches one file, for [`Self::file_changed`].
    pub fn of_file(path: &Path) -> Self {
        let mut watch = Self::new();
        watch.add(path, WRITTEN);
        watch
    }

    /// For entries that come and go, for `more`, and for `path` leading elsewhere. A missing path is awaited.
    pub fn add(&mut self, path: &Path, more: WatchFlags) {
        self.add_steps(&Path::new(".").join(path));
        // A directory reports its own removal only when nobody has it open.
        self.request(&path.join(".."), WatchFlags::DELETE);
        self.request(path, WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | more);
    }

    /// Whether [`Self::changed`] returns periodically, because inotify has failed.
    pub fn is_polling(&self) -> bool {
        self.events.is_none()
    }

    pub async fn changed(&self) {
        match &self.events {
            Some(events) => drop(events.readable().await),
            None => tokio::time::sleep(POLL_PERIOD).await,
        }
    }

    /// Returns when the file should be read again, at the latest after `period`, and goes on watching it.
    pub async fn file_changed(&mut self, path: &Path, period: Duration) {
        if tokio::time::timeout(period, self.changed()).await.is_ok() {
            tokio::time::sleep(SETTLE).await;
            self.reset();
            self.add(path, WRITTEN);
        }
    }

    /// Forgets past changes; the paths must be added again. Cheaper than a new watch, since closing one blocks.
    pub fn reset(&mut self) {
        self.steps.clear();
        match &self.events {
            Some(events) => while events.try_read(&mut [0; 4096]).is_ok() {},
            None => *self = Self::new(),
        }
    }

    /// Watches each directory and link on the way for its replacement, but not for its other entries.
    fn add_steps(&mut self, path: &Path) {
        // A final slash would hide that it is a link.
        let path = path.components().as_path();
        let Some(parent) = path.parent().filter(|_| self.steps.insert(path.to_owned())) else { return };
        self.add_steps(parent);

        let replaced = WatchFlags::DONT_FOLLOW | WatchFlags::DELETE_SELF | WatchFlags::MOVE_SELF;
        if !self.request(path, replaced) {
            self.request(parent, WatchFlags::CREATE | WatchFlags::MOVED_TO);
            // It may have appeared in between.
            self.request(path, replaced);
        }
        // From the canonical parent, a loop of links comes back to a known step.
        if let Ok(target) = path.read_link()
            && let Ok(parent) = parent.canonicalize()
        {
            self.add_steps(&parent.join(target));
        }
    }

    /// Returns whether `path` is watched now.
    fn request(&mut self, path: &Path, flags: WatchFlags) -> bool {
        let Some(events) = &self.events else { return false };
        // One event is enough, however much is written.
        match inotify::add_watch(events, path, flags | WatchFlags::MASK_ADD | WatchFlags::ONESHOT) {
            Ok(_) => return true,
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => (),
            Err(error) => {
                warn_once(&error.into());
                self.events = None;
            }
        }
        false
    }
}

/// Reads text in any of the usual encodings. A pipe or a device is refused, since it might never end.
pub fn read_text(path: &Path) -> io::Result<String> {
    match std::fs::metadata(path)? {
        meta if !meta.is_file() => Err(io::Error::other("not a regular file")),
        meta if meta.len() > BYTES_MAX => Err(io::Error::other(format!("larger than {} MiB", BYTES_MAX >> 20))),
        _ => crate::text::read(path),
    }
}

fn warn_once(error: &io::Error) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(%error, "cannot watch files, polling them; check fs.inotify.max_user_instances and max_user_watches");
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a watch of `path` reports a change. Both scripts run in a new directory.
    fn notices(setup: &str, path: &str, change: &str) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let run = |script| {
            assert!(
                std::process::Command::new("sh").args(["-ec", script]).current_dir(&dir).status().unwrap().success()
            );
        };
        run(setup);
        let _held_open = std::fs::File::open(dir.path().join(path));
        let watch = Watch::of_file(&dir.path().join(path));
        let has_events = || rustix::io::ioctl_fionread(watch.events.as_ref().unwrap()).unwrap() > 0;

        assert!(!has_events());
        run(change);
        has_events()
    }

    #[tokio::test]
    async fn every_way_to_replace_a_path_is_noticed() {
        for (setup, path, change) in [
            ("touch f", "f", "echo 1 >f"),
            ("touch f g", "f", "mv g f"),
            ("", "a/b/f", "mkdir a"),
            ("mkdir a", "a", "rmdir a"),
            ("mkdir -p a/b/c", "a/b/c", "mv a old"),
            ("mkdir a b; ln -s a l; ln -s b new", "l/", "mv -T new l"),
            ("mkdir a b; touch a/f; ln -s a ..data; ln -s ..data/f f; ln -s b new", "f", "mv -T new ..data"),
            ("mkdir a; ln -s a/f dangling", "dangling", "touch a/f"),
            ("mkdir a; ln -s ../a/loop a/loop", "a/loop", "rm a/loop"),
        ] {
            assert!(notices(setup, path, change), "{setup}: {change}");
        }
    }

    #[tokio::test]
    async fn reads_and_neighbours_wake_nobody() {
        assert!(!notices("mkdir a; touch a/f", "a/f", "cat a/f; touch b a/g; rm b a/g"));
    }

    #[tokio::test]
    async fn a_file_is_followed_after_its_replacement() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let mut watch = Watch::of_file(&path);
        for _ in 0..3 {
            tempfile::NamedTempFile::new_in(&dir).unwrap().persist(&path).unwrap();
            tokio::time::timeout(Duration::from_secs(60), watch.file_changed(&path, Duration::MAX)).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_watch_polls_and_recovers() {
        let mut watch = Watch::of_file(Path::new(&"too long".repeat(1000)));
        assert!(watch.is_polling());
        watch.changed().await;
        watch.reset();
        assert!(!watch.is_polling());
    }
}
