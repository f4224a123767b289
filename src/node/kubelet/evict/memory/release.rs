//! Frees the memory of killed processes in their place.
//!
//! A process frees its memory when it runs for the last time. With a CPU limit or without a CPU request, that can take many seconds.

use std::os::fd::AsRawFd;

use nix::libc;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// Has no effect on a process that was not killed, nor before Linux 5.15.
#[expect(unsafe_code, reason = "neither nix nor rustix has process_mrelease")]
pub(super) fn release_memory(pid: i32) {
    let Some(Ok(process)) = Pid::from_raw(pid).map(|pid| pidfd_open(pid, PidfdFlags::empty())) else { return };
    // SAFETY: the call takes no pointer, and the kernel refuses it unless the process is ending.
    unsafe { libc::syscall(libc::SYS_process_mrelease, process.as_raw_fd(), 0) };
}
