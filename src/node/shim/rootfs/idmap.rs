//! Mounts with mapped owners, which let a pod in a user namespace use an image without a copy of it.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::CWD;
use rustix::mount::{MountAttrFlags, MoveMountFlags, OpenTreeFlags};

use super::options::IdMaps;
use crate::error::{Doing, Result};
use crate::reaper::Reaper;
use crate::syscalls;

/// Only a process can make a user namespace. This one ends when the function returns and closes its input.
pub fn user_namespace(reaper: &Reaper, maps: &IdMaps) -> Result<OwnedFd> {
    let (input, _writer) = io::pipe().doing("create a pipe")?;
    let mut command = Command::new("/proc/self/exe");
    command.arg("hold").stdin(input).stdout(Stdio::null()).stderr(Stdio::null());
    syscalls::in_new_user_namespace(&mut command);

    // Nothing is reaped before this returns, so the PID stays the holder's.
    let holder = format!("/proc/{}", reaper.spawn(command)?.pid());
    fs::write(format!("{holder}/uid_map"), &maps.users).doing("map the users of a mount")?;
    fs::write(format!("{holder}/gid_map"), &maps.groups).doing("map the groups of a mount")?;
    File::open(format!("{holder}/ns/user")).map(OwnedFd::from).doing("open the user namespace of a mount")
}

/// Read-only, so that nobody who cleans up after a crash can delete the layers through it.
pub fn bind_read_only(source: &Path, target: &Path, namespace: &OwnedFd) -> io::Result<()> {
    bind(source, target, namespace, MountAttrFlags::MOUNT_ATTR_RDONLY)
}

/// Covers a mount with a mapped view of itself.
pub fn remap(target: &Path, namespace: &OwnedFd) -> io::Result<()> {
    bind(target, target, namespace, MountAttrFlags::empty())
}

fn bind(source: &Path, target: &Path, namespace: &OwnedFd, attributes: MountAttrFlags) -> io::Result<()> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let tree = rustix::mount::open_tree(CWD, source, flags)?;
    syscalls::map_owners(tree.as_fd(), namespace.as_fd(), attributes.bits().into())?;
    Ok(rustix::mount::move_mount(tree, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}
