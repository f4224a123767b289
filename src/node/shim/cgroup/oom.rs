//! Notices OOM kills by the kernel's counter of a cgroup. Notifications only say when to look at it.
//!
//! systemd removes an empty scope, and the counter with it, sometimes before the shim has looked. What is left as
//! evidence is the counter of the slice on cgroup v2, and on cgroup v1 the notification that precedes a kill.
//!
//! Cgroup v2 is watched with epoll: inotify allows a user only 128 instances by default.

use std::fs::{self, File};
use std::future::pending;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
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
const KILLED_STATUS: u32 = 128 + libc::SIGKILL.unsigned_abs();

pub struct OomKills {
    files: Files,
    tally: Tally,
}

enum Files {
    V1 { counter: File, alarm: AsyncFd<File> },
    V2 { counter: AsyncFd<File>, slice: Option<AsyncFd<File>> },
}

#[derive(Default)]
struct Tally {
    own: u64,
    /// As of the last look at the container's own counter, so none of these kills can have been missed.
    slice: u64,
    is_removed: bool,
    /// There are signs of a kill that the container's own counter has neither shown nor ruled out.
    is_suspected: bool,
}

impl OomKills {
    pub fn watch(cgroup: &Cgroup) -> Result<OomKills> {
        let files = match cgroup {
            Cgroup::V1(_) => {
                let path = cgroup.file("memory.oom_control");
                subscribe_v1(&path.ok_or_else(|| Error::NotFound("there is no memory controller".into()))?)?
            }
            Cgroup::V2(directory) => Files::V2 {
                counter: subscribe_v2(directory)?,
                // The container's own counter is of use without it.
                slice: slice_of(directory).and_then(|slice| subscribe_v2(slice).ok()),
            },
        };

        // A cgroup that existed before the container may have a past.
        let mut kills = OomKills { files, tally: Tally::default() };
        kills.has_new();
        Ok(kills)
    }

    /// Returns after the next kill. Can be cancelled without losing one.
    pub async fn next(&mut self) {
        loop {
            match &self.files {
                Files::V1 { alarm, .. } => notified(Some(alarm), Interest::READABLE).await,
                // The slice too, or an old kill of a neighbour would count as this container's.
                Files::V2 { counter, slice } => tokio::select! {
                    () = notified(Some(counter), Interest::PRIORITY) => (),
                    () = notified(slice.as_ref(), Interest::PRIORITY) => (),
                },
            }
            if self.has_new() || self.has_announced_kill_happened().await {
                return;
            }
        }
    }

    /// Whether there was a kill that `next` has not reported, once the first process has exited with `status`.
    pub fn has_last(&mut self, status: u32) -> bool {
        self.has_new() || self.tally.has_lost_kill(status)
    }

    async fn has_announced_kill_happened(&mut self) -> bool {
        // The removal of a cgroup notifies too.
        if matches!(self.files, Files::V2 { .. }) || self.tally.is_removed {
            return false;
        }
        self.tally.is_suspected = true;
        for pause in RECHECKS_V1 {
            sleep(pause).await;
            if self.has_new() {
                return true;
            }
        }
        self.tally.is_suspected = self.tally.is_removed;
        false
    }

    fn has_new(&mut self) -> bool {
        match &self.files {
            Files::V1 { counter, .. } => self.tally.record(count(counter), None),
            Files::V2 { counter, slice } => {
                // First, since the kernel counts a kill from the victim's cgroup upwards.
                let slice = slice.as_ref().and_then(|slice| count(slice.get_ref()));
                self.tally.record(count(counter.get_ref()), slice)
            }
        }
    }
}

impl Tally {
    /// Returns whether the container's own counter has risen.
    fn record(&mut self, own: Option<u64>, slice: Option<u64>) -> bool {
        let slice = slice.unwrap_or(self.slice);
        self.is_removed = own.is_none();
        let Some(own) = own else {
            self.is_suspected |= slice > self.slice;
            return false;
        };

        let has_risen = own > self.own;
        self.own = own;
        self.slice = slice;
        self.is_suspected &= !has_risen;
        has_risen
    }

    /// The signs could be a neighbour's, so they count only for a process that was killed.
    fn has_lost_kill(&self, status: u32) -> bool {
        self.is_removed && self.is_suspected && status == KILLED_STATUS
    }
}

fn subscribe_v1(path: &Path) -> Result<Files> {
    let counter = File::open(path).doing(format_args!("open {}", path.display()))?;
    let alarm = rustix::event::eventfd(0, EventfdFlags::CLOEXEC).doing("create an eventfd")?;
    let request = format!("{} {}", alarm.as_raw_fd(), counter.as_raw_fd());
    fs::write(path.with_file_name("cgroup.event_control"), request).doing("subscribe to OOM events")?;
    let alarm = syscalls::watch(File::from(alarm), Interest::READABLE).doing("watch for OOM events")?;
    Ok(Files::V1 { counter, alarm })
}

fn subscribe_v2(directory: &Path) -> Result<AsyncFd<File>> {
    let path = directory.join("memory.events");
    let counter = File::open(&path).and_then(|counter| syscalls::watch(counter, Interest::PRIORITY));
    counter.doing(format_args!("watch {}", path.display()))
}

/// The cgroup above a container's scope, which is its pod's. crun puts the processes one level below the scope.
fn slice_of(directory: &Path) -> Option<&Path> {
    directory.ancestors().take(2).find(|path| path.extension().is_some_and(|kind| kind == "scope"))?.parent()
}

async fn notified(file: Option<&AsyncFd<File>>, interest: Interest) {
    let Some(file) = file else { return pending().await };
    // epoll is edge-triggered here, so an eventfd need not be read.
    match file.ready(interest).await {
        Ok(mut readiness) if !readiness.ready().is_read_closed() => readiness.clear_ready(),
        _ => pending().await,
    }
}

/// `None` if the cgroup is removed.
fn count(counter: &File) -> Option<u64> {
    let mut buffer = [0; 512];
    let length = counter.read_at(&mut buffer, 0).ok()?;
    value_of(str::from_utf8(&buffer[..length]).ok()?, "oom_kill")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slice_shows_a_kill_whose_scope_is_gone() {
        let mut tally = Tally::default();
        assert!(!tally.record(Some(0), Some(4)));
        assert!(!tally.record(None, Some(5)));
        assert!(tally.has_lost_kill(137));
        assert!(!tally.has_lost_kill(0));
    }

    #[test]
    fn a_neighbours_earlier_kill_is_not_the_containers() {
        let mut tally = Tally::default();
        tally.record(Some(0), Some(0));
        assert!(!tally.record(Some(0), Some(1)));
        tally.record(None, Some(1));
        assert!(!tally.has_lost_kill(137));
    }

    #[test]
    fn a_notification_counts_only_if_the_counter_is_gone_before_it_rises() {
        let has_lost_kill = |looks: &[Option<u64>]| {
            let mut tally = Tally { is_suspected: true, ..Tally::default() };
            looks.iter().for_each(|own| _ = tally.record(*own, None));
            tally.has_lost_kill(137)
        };
        assert!(has_lost_kill(&[Some(0), None]));
        assert!(!has_lost_kill(&[Some(0)]));
        assert!(!has_lost_kill(&[Some(1), None]));
    }

    #[test]
    fn only_a_scope_has_a_slice() {
        let slice = |directory| slice_of(Path::new(directory));
        assert_eq!(slice("/pod.slice/a.scope"), Some(Path::new("/pod.slice")));
        assert_eq!(slice("/pod.slice/a.scope/container"), Some(Path::new("/pod.slice")));
        assert_eq!(slice("/outer.scope/kubepods/pod/a"), None);
    }
}
