//! Reads the files that others put on the node, and waits for their changes.

use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::net::unix::pipe::Receiver;

const BYTES_MAX: u64 = 1 << 20;
/// Without inotify.
const POLL_PERIOD: Duration = Duration::from_secs(5);

/// Waits for one change. Add directories before reading them, so that no change is missed.
pub struct Watch {
    /// `None` after a failure, such as at the limit of inotify instances.
    events: Option<Receiver>,
}

impl Watch {
    pub fn new() -> Self {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(io::Error::from);
        // Not a pipe, but it becomes readable like one.
        Self { events: events.and_then(Receiver::from_owned_fd_unchecked).ok() }
    }

    /// For entries that come and go, and for `more`. A missing directory is awaited.
    pub fn add(&mut self, dir: &Path, more: WatchFlags) {
        let Some(events) = &self.events else { return };
        let of_self = WatchFlags::DELETE_SELF | WatchFlags::MOVE_SELF;
        let flags = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::MASK_ADD | of_self | more;
        let existing = dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(dir);
        if inotify::add_watch(events, existing, flags).is_err() {
            self.events = None;
        }
    }

    pub async fn changed(&self) {
        match &self.events {
            Some(events) => drop(events.readable().await),
            None => tokio::time::sleep(POLL_PERIOD).await,
        }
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
