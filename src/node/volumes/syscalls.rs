//! System calls for loop devices and project quotas, for which neither nix nor rustix has a safe function.
//!
//! The structures are those of `linux/loop.h` and `linux/fs.h`. They have no pointer, `long` or padding, so they are the
//! same on 32-bit processors.

#![expect(unsafe_code, reason = "the compiler cannot know what an ioctl does with its argument")]

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::libc;
use rustix::ioctl::{Getter, NoArg, Opcode, Setter, ioctl, opcode};

const LOOP_CLR_FD: Opcode = 0x4C01;
const LOOP_SET_CAPACITY: Opcode = 0x4C07;
const LOOP_CONFIGURE: Opcode = 0x4C0A;
const LOOP_CTL_GET_FREE: u16 = 0x4C82;
const LO_FLAGS_READ_ONLY: u32 = 1;
const LO_FLAGS_DIRECT_IO: u32 = 16;

const FS_IOC_FSGETXATTR: Opcode = opcode::read::<FsXattr>(b'X', 31);
const FS_IOC_FSSETXATTR: Opcode = opcode::write::<FsXattr>(b'X', 32);
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// `QCMD(Q_SETQUOTA, PRJQUOTA)`
const SET_PROJECT_QUOTA: libc::c_int = 0x8000_0802_u32.cast_signed();
const QUOTA_BLOCK_BYTES: u64 = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoopUse {
    /// The device is read-only.
    Pin { offset: u64 },
    /// The device bypasses the page cache. With a length of zero, it reaches to the end of the file.
    Disk { offset: u64, length: u64 },
}

/// `loop_config` with its `loop_info64`. What begins with `_` stays zero.
#[repr(C)]
#[derive(Default)]
struct LoopConfig {
    fd: u32,
    _block_size: u32,
    _identity: [u64; 3],
    offset: u64,
    size_limit: u64,
    _number_and_encryption: [u32; 3],
    flags: u32,
    _names_and_reserved: [u64; 30],
}

#[repr(C)]
struct FsXattr {
    flags: u32,
    _extents: [u32; 2],
    project: u32,
    _rest: [u32; 3],
}

// Here, and not in a test, so that a build for another processor checks them too.
const _: () = assert!(size_of::<LoopConfig>() == 304 && size_of::<FsXattr>() == 28);

/// The number of a loop device that is free at this moment. `control` is `/dev/loop-control`.
pub fn free_loop_number(control: &File) -> io::Result<i32> {
    // SAFETY: the request has no argument.
    let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE.into()) };
    Ok(Errno::result(number)?)
}

/// Attaches `backing` in one step. Fails with `EBUSY` if the loop device is taken.
pub fn attach_loop(device: &File, backing: &File, purpose: LoopUse) -> io::Result<()> {
    let fd = backing.as_raw_fd().cast_unsigned();
    let config = match purpose {
        LoopUse::Pin { offset } => LoopConfig { fd, offset, flags: LO_FLAGS_READ_ONLY, ..LoopConfig::default() },
        LoopUse::Disk { offset, length } => {
            LoopConfig { fd, offset, size_limit: length, flags: LO_FLAGS_DIRECT_IO, ..LoopConfig::default() }
        }
    };

    // SAFETY: the kernel reads a `loop_config`.
    let result = unsafe { ioctl(device, Setter::<LOOP_CONFIGURE, LoopConfig>::new(config)) };
    Ok(result?)
}

/// Takes effect when the last process closes the loop device.
pub fn detach_loop(device: &File) -> io::Result<()> {
    // SAFETY: the request has no argument.
    let result = unsafe { ioctl(device, NoArg::<LOOP_CLR_FD>::new()) };
    Ok(result?)
}

/// Makes a loop device notice that its file has grown.
pub fn grow_loop(device: &File) -> io::Result<()> {
    // SAFETY: the request has no argument.
    let result = unsafe { ioctl(device, NoArg::<LOOP_SET_CAPACITY>::new()) };
    Ok(result?)
}

/// Puts a regular file or a directory into a project. What is created in such a directory belongs to it too.
pub fn set_project(file: &File, project: u32) -> io::Result<()> {
    // SAFETY: the kernel fills a whole `fsxattr`.
    let mut attributes = unsafe { ioctl(file, Getter::<FS_IOC_FSGETXATTR, FsXattr>::new()) }?;

    attributes.project = project;
    if file.metadata()?.is_dir() {
        attributes.flags |= FS_XFLAG_PROJINHERIT;
    }

    // SAFETY: the kernel reads an `fsxattr`.
    let result = unsafe { ioctl(file, Setter::<FS_IOC_FSSETXATTR, FsXattr>::new(attributes)) };
    Ok(result?)
}

/// Limits a project of the file system that has `dir` and is on `device`. 0 lifts the limit.
pub fn set_project_limit(dir: &File, device: &str, project: u32, bytes: u64) -> io::Result<()> {
    let mut limits = block_limits(bytes);
    let data = (&raw mut limits).cast::<libc::c_char>();
    let id = project.cast_signed();

    // SAFETY: the kernel reads an `if_dqblk`, which outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_quotactl_fd, dir.as_raw_fd(), SET_PROJECT_QUOTA, id, data) };
    match Errno::result(result) {
        Err(Errno::ENOSYS) => (),
        other => return Ok(other.map(drop)?),
    }

    // Before Linux 5.14. It comes second because the mount table may name a device that has no file, such as `/dev/root`.
    let device = CString::new(device)?;
    // SAFETY: as above, and the name ends with a NUL.
    let result = unsafe { libc::quotactl(SET_PROJECT_QUOTA, device.as_ptr(), id, data) };
    Ok(Errno::result(result).map(drop)?)
}

fn block_limits(bytes: u64) -> libc::dqblk {
    let blocks = bytes.div_ceil(QUOTA_BLOCK_BYTES);
    libc::dqblk {
        dqb_bhardlimit: blocks,
        dqb_bsoftlimit: blocks,
        dqb_curspace: 0,
        dqb_ihardlimit: 0,
        dqb_isoftlimit: 0,
        dqb_curinodes: 0,
        dqb_btime: 0,
        dqb_itime: 0,
        dqb_valid: libc::QIF_BLIMITS,
    }
}

#[cfg(test)]
mod tests {
    use std::mem::offset_of;

    use super::*;

    #[test]
    fn fields_and_requests_are_where_the_kernel_has_them() {
        assert_eq!([offset_of!(LoopConfig, offset), offset_of!(LoopConfig, flags)], [32, 60]);
        assert_eq!(offset_of!(FsXattr, project), 12);
        assert_eq!([FS_IOC_FSGETXATTR, FS_IOC_FSSETXATTR], [0x801c_581f, 0x401c_5820]);
    }

    #[test]
    fn a_small_limit_is_not_rounded_to_none() {
        assert_eq!([0, 1, 1 << 20].map(|bytes| block_limits(bytes).dqb_bhardlimit), [0, 1, 1024]);
    }
}
