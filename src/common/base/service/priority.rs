//! The CPU priority of this process's threads.
//!
//! A node has one worker thread for each core. With a single core, that thread answers every request while it competes
//! with all threads of the container runtime, so it needs a higher priority than they have.

use std::sync::atomic::{AtomicBool, Ordering};

use nix::libc;
use rustix::process::{getpid, getpriority_process, setpriority_process};

/// Such a thread gets nine times the share of an ordinary one. The disk scheduler BFQ also prefers its requests.
const PREFERRED_NICENESS: i32 = -10;

static IS_PREFERRED: AtomicBool = AtomicBool::new(false);

/// Raises the priority of the main thread. Call it there, before the threads of the runtime start and take it over.
///
/// Child processes keep the ordinary priority. It does nothing if an administrator has chosen a priority.
pub fn prefer_this_process() {
    if has_ordinary_policy() && getpriority_process(None) == Ok(0) && reset_in_children() {
        // Without the privilege, the priority stays. That costs only latency.
        IS_PREFERRED.store(setpriority_process(None, PREFERRED_NICENESS).is_ok(), Ordering::Relaxed);
    }
}

/// Sets the priority of this thread, relative to the main thread.
pub(super) fn set_niceness(offset: i32) {
    // Containers would inherit the priority from containerd.
    if !IS_PREFERRED.load(Ordering::Relaxed) || reset_in_children() {
        let _ = getpriority_process(Some(getpid())).and_then(|main| setpriority_process(None, main + offset));
    }
}

#[expect(unsafe_code, reason = "neither nix nor rustix has sched_getscheduler, and musl's is a stub")]
fn has_ordinary_policy() -> bool {
    // SAFETY: the call only returns a number.
    unsafe { libc::syscall(libc::SYS_sched_getscheduler, 0) == libc::c_long::from(libc::SCHED_OTHER) }
}

/// Makes the kernel give the ordinary priority to the processes and threads that this thread starts.
#[expect(unsafe_code, reason = "neither nix nor rustix has sched_setscheduler, and musl's is a stub")]
fn reset_in_children() -> bool {
    let policy = libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK;
    let realtime_priority: libc::c_int = 0;
    // SAFETY: the kernel only reads its `sched_param`, which is this one number.
    unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const realtime_priority) == 0 }
}
