//! The calls for which rustix and the standard library have no safe form. All `unsafe` of the shim is here.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// One arena for all threads, and a heap that shrinks when memory is freed.
pub fn keep_heap_small() {
    #[cfg(target_env = "gnu")]
    for (parameter, value) in [(libc::M_ARENA_MAX, 1), (libc::M_TOP_PAD, 16 << 10), (libc::M_TRIM_THRESHOLD, 64 << 10)]
    {
        // SAFETY: takes no pointers.
        unsafe { libc::mallopt(parameter, value) };
    }
}

/// Gives the free pages in the middle of the heap back to the kernel.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes no pointers.
    unsafe {
        libc::malloc_trim(0)
    };
}

/// Registers a file with the event loop.
pub fn watch<T: AsFd + AsRawFd>(file: T, interest: Interest) -> io::Result<AsyncFd<T>> {
    // SAFETY: callers pass a `File` or a `BorrowedFd`, which stays open while it exists, and never replace it.
    Ok(unsafe { AsyncFd::register_with_interest(file, interest) }?)
}

/// Takes any number, since containers also stop on real-time signals.
pub fn kill(pid: Pid, signal: i32) -> io::Result<()> {
    // SAFETY: takes no pointers.
    check(unsafe { libc::kill(pid.as_raw_pid(), signal) })
}

/// Gives this process group and its future children a core scheduling cookie of their own.
pub fn create_core_scheduling_group() -> io::Result<()> {
    const PR_SCHED_CORE: libc::c_int = 62;
    const CREATE: libc::c_ulong = 1;
    const PROCESS_GROUP: libc::c_ulong = 2;
    const NONE: libc::c_ulong = 0;
    // SAFETY: this operation takes no pointers.
    check(unsafe { libc::prctl(PR_SCHED_CORE, CREATE, NONE, PROCESS_GROUP, NONE) })
}

/// Lets the calling thread change its working directory without affecting the others.
pub fn unshare_working_directory() -> io::Result<()> {
    // SAFETY: takes no pointers, and file descriptors stay shared.
    check(unsafe { libc::unshare(libc::CLONE_FS) })
}

/// Maps the owners of a detached tree of mounts through a user namespace, and makes the tree private.
pub fn map_owners(tree: BorrowedFd, user_namespace: BorrowedFd, attributes: u64) -> io::Result<()> {
    const MOUNT_ATTR_IDMAP: u64 = 0x0010_0000;
    set_mount_attributes(tree, MOUNT_ATTR_IDMAP | attributes, user_namespace.as_raw_fd() as u64)
}

/// Makes a detached tree of mounts read-only and private.
pub fn make_read_only(tree: BorrowedFd) -> io::Result<()> {
    const MOUNT_ATTR_RDONLY: u64 = 1;
    set_mount_attributes(tree, MOUNT_ATTR_RDONLY, 0)
}

fn set_mount_attributes(tree: BorrowedFd, attributes: u64, user_namespace: u64) -> io::Result<()> {
    const MS_PRIVATE: u64 = 1 << 18;
    // The fields of `struct mount_attr`: set, clear, propagation, namespace.
    let request: [u64; 4] = [attributes, 0, MS_PRIVATE, user_namespace];
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    let size = size_of_val(&request);
    // SAFETY: the kernel only reads the path and `size` bytes of `request`, which outlive the call.
    let result = unsafe {
        libc::syscall(libc::SYS_mount_setattr, tree.as_raw_fd(), c"".as_ptr(), flags, request.as_ptr(), size)
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// The number of a loop device that has no file, which the kernel makes if necessary.
pub fn free_loop_device(control: &File) -> io::Result<libc::c_int> {
    const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
    // SAFETY: takes no pointers.
    let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE, 0) };
    check(number).map(|()| number)
}

/// Until the device's last user closes it. `LOOP_CONFIGURE` would do it in one call, but only since Linux 5.8.
pub fn attach_loop_device(device: &File, image: &File) -> io::Result<()> {
    const LOOP_SET_FD: libc::Ioctl = 0x4C00;
    const LOOP_CLR_FD: libc::Ioctl = 0x4C01;
    const LOOP_SET_STATUS64: libc::Ioctl = 0x4C04;
    const LO_FLAGS_AUTOCLEAR: u32 = 4;
    // `struct loop_info64` has 232 bytes on all architectures, and its flags at byte 52.
    let mut status = [0_u32; 232 / 4];
    status[52 / 4] = LO_FLAGS_AUTOCLEAR;

    let device = device.as_raw_fd();
    // SAFETY: the only pointer is to `status`, which has the size that the kernel reads and outlives the call.
    unsafe {
        check(libc::ioctl(device, LOOP_SET_FD, libc::c_long::from(image.as_raw_fd())))?;
        let result = check(libc::ioctl(device, LOOP_SET_STATUS64, status.as_ptr()));
        result.inspect_err(|_| _ = libc::ioctl(device, LOOP_CLR_FD, 0))
    }
}

pub fn bypass_page_cache(loop_device: &File) -> io::Result<()> {
    const LOOP_SET_DIRECT_IO: libc::Ioctl = 0x4C08;
    const ON: libc::c_ulong = 1;
    // SAFETY: takes no pointers.
    check(unsafe { libc::ioctl(loop_device.as_raw_fd(), LOOP_SET_DIRECT_IO, ON) })
}

/// The child is killed if the shim dies. Like those below, this makes `spawn` use `fork` instead of `vfork`.
pub fn die_with_parent(command: &mut Command) {
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)) };
}

/// The child has this OOM score before it executes its program, unless the kernel refuses to lower it.
pub fn with_oom_score(command: &mut Command, score: i32) {
    let text = score.to_string();
    let set = move || {
        let file = rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        match rustix::io::write(file, text.as_bytes()) {
            Ok(_) | Err(rustix::io::Errno::ACCESS) => Ok(()),
            Err(error) => Err(error.into()),
        }
    };
    // SAFETY: the closure makes three system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(set) };
}

pub fn in_new_user_namespace(command: &mut Command) {
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| check(libc::unshare(libc::CLONE_NEWUSER))) };
}

/// The child finds `files` as its descriptors 3, 4 and 5.
pub fn pass_files(command: &mut Command, files: [OwnedFd; 3]) -> io::Result<()> {
    // Out of the way first, so that no `dup2` overwrites the source of a later one.
    let mut sources = Vec::new();
    for file in files {
        sources.push(rustix::io::fcntl_dupfd_cloexec(file, 6)?);
    }
    // SAFETY: the closure neither allocates nor locks. It replaces only descriptors that `exec` would close: the
    // server's event loop holds 3 to 5 for good, so none of them is the pipe on which `spawn` learns of a failure.
    unsafe {
        command.pre_exec(move || sources.iter().zip(3..).try_for_each(|(fd, to)| check(libc::dup2(fd.as_raw_fd(), to))))
    };
    Ok(())
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
