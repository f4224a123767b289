//! Notices OOM kills by the kernel's counter of a cgroup. Notifications only say when to look at it.
//!
//! Cgroup v2 is watched with epoll: inotify allows a user only 128 instances by default.

use std::fs::{self, File};
use std::future::pending;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use rustix::event::EventfdFlags;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::sleep;

use super::{Cgroup, value_of};
use crate::error::{Doing, Error, Result};
use crate::syscalls;

/// Cgroup v1 notifies before the kernel has chosen a victim, and printing its report can take a while.
const RECHECKS_V1: [Duration; 3] = [Duration::from_millis(20), Duration::from_millis(200), Duration::from_secs(2)];

pub struct OomKills {
    counter: File,
    seen: u64,
    notifications: AsyncFd<OwnedFd>,
    interest: Interest,
    rechecks: &'static [Duration],
}

impl OomKills {
    pub fn watch(cgroup: &Cgroup) -> Result<OomKills> {
        let name = if let Cgroup::V1(_) = cgroup { "memory.oom_control" } else { "memory.events" };
        let path = cgroup.file(name).ok_or_else(|| Error::NotFound("there is no memory controller".into()))?;
        let counter = File::open(&path).doing(format_args!("open {}", path.display()))?;

        let (source, interest, rechecks) = match cgroup {
            Cgroup::V1(_) => {
                let event = rustix::event::eventfd(0, EventfdFlags::CLOEXEC).doing("create an eventfd")?;
                let request = format!("{} {}", event.as_raw_fd(), counter.as_raw_fd());
                fs::write(path.with_file_name("cgroup.event_control"), request).doing("subscribe to OOM events")?;
                (event, Interest::READABLE, &RECHECKS_V1[..])
            }
            Cgroup::V2(_) => (counter.try_clone().doing("duplicate a file")?.into(), Interest::PRIORITY, &[][..]),
        };
        let notifications = syscalls::watch(source, interest).doing("watch for OOM events")?;

        // A cgroup that existed before the container may have a past.
        let mut kills = OomKills { counter, seen: 0, notifications, interest, rechecks };
        kills.has_new();
        Ok(kills)
    }

    /// Returns after the next kill. Can be cancelled without losing one.
    pub async fn next(&mut self) {
        loop {
            // epoll is edge-triggered here, so the eventfd need not be read.
            match self.notifications.ready(self.interest).await {
                Ok(mut readiness) if !readiness.ready().is_read_closed() => readiness.clear_ready(),
                _ => return pending().await,
            }
            if self.has_new() {
                return;
            }
            for pause in self.rechecks {
                sleep(*pause).await;
                if self.has_new() {
                    return;
                }
            }
        }
    }

    /// Whether the counter has risen since the last look. That of a removed cgroup has not.
    pub fn has_new(&mut self) -> bool {
        let mut buffer = [0; 512];
        let Ok(length) = self.counter.read_at(&mut buffer, 0) else { return false };
        let count = str::from_utf8(&buffer[..length]).ok().and_then(|text| value_of(text, "oom_kill"));
        let before = self.seen;
        self.seen = count.unwrap_or(before);
        self.seen > before
    }
}
