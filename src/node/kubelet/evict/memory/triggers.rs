//! The files through which the kernel announces memory pressure. They stay silent on a quiet machine.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags};
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::choice::TotalStall;

pub(super) const MACHINE_PRESSURE: &str = "/proc/pressure/memory";
pub(super) const CGROUP_PRESSURE: &str = "memory.pressure";
/// A stall of 100 ms within 2 s. A shorter window needs CAP_SYS_RESOURCE. The kernel overwrites the last byte.
const STALL: &[u8] = b"some 100000 2000000\0";

pub(super) enum Trigger {
    /// Pressure stall information, which many kernels for boards leave off.
    Stall(File),
    /// The counters of a cgroup v2, which change when it reaches its limit.
    Events(File),
    /// The kernel reclaims in a cgroup v1.
    Reclaim(EventFd),
}

impl Trigger {
    /// Opens all that this kernel offers for the machine, and for the memory cgroup of all pods.
    pub fn open_all(pods_dir: Option<&Path>) -> Vec<Self> {
        let mut triggers = vec![Self::stall(Path::new(MACHINE_PRESSURE))];
        if let Some(dir) = pods_dir {
            triggers.extend([Self::stall(&dir.join(CGROUP_PRESSURE)), Self::events(dir), Self::reclaim(dir, "low")]);
            // The machine reclaims all the time. Only a reclaim that frees little is news.
            triggers.extend(dir.parent().map(|root| Self::reclaim(root, "medium")));
        }
        triggers.into_iter().flatten().collect()
    }

    pub fn poll_fd(&self) -> PollFd<'_> {
        match self {
            Self::Stall(file) | Self::Events(file) => PollFd::new(file.as_fd(), PollFlags::POLLPRI),
            Self::Reclaim(counter) => PollFd::new(counter.as_fd(), PollFlags::POLLIN),
        }
    }

    /// Makes a trigger that has fired wait for the next event. Fails if its cgroup was removed.
    pub fn rearm(&self) -> io::Result<()> {
        match self {
            Self::Stall(_) => Ok(()),
            Self::Events(file) => file.read_at(&mut [0; 256], 0).map(drop),
            Self::Reclaim(counter) => Ok(counter.read().map(drop)?),
        }
    }

    fn stall(path: &Path) -> io::Result<Self> {
        let mut file = OpenOptions::new().read(true).write(true).open(path)?;
        file.write_all(STALL)?;
        Ok(Self::Stall(file))
    }

    fn events(dir: &Path) -> io::Result<Self> {
        // Linux 5.2 made `memory.events` include every pod that reaches its own limit.
        let file = File::open(dir.join("memory.events.local")).or_else(|_| File::open(dir.join("memory.events")))?;
        let trigger = Self::Events(file);
        trigger.rearm()?;
        Ok(trigger)
    }

    fn reclaim(dir: &Path, level: &str) -> io::Result<Self> {
        let pressure = File::open(dir.join("memory.pressure_level"))?;
        let counter = EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?;
        let request = format!("{} {} {level},local", counter.as_raw_fd(), pressure.as_raw_fd());
        OpenOptions::new().write(true).open(dir.join("cgroup.event_control"))?.write_all(request.as_bytes())?;
        Ok(Self::Reclaim(counter))
    }
}

/// Reads a file of pressure stall information.
pub(super) fn total_stall(path: &Path) -> Option<TotalStall> {
    let text = fs::read_to_string(path).ok()?;
    let total = |kind: &str| {
        let (_, micros) = text.lines().find(|line| line.starts_with(kind))?.rsplit_once("total=")?;
        micros.parse().ok().map(Duration::from_micros)
    };
    Some(TotalStall { of_some: total("some ")?, of_all: total("full ")? })
}
