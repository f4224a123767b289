//! Loop devices, for snapshotters that keep a file system in a file: blockfile and erofs.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};

use rustix::mount::MountFlags;

use crate::syscalls;

/// Another process may take a free device first.
const ATTEMPTS_MAX: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Caching {
    Buffered,
    Direct,
}

/// The kernel frees it once it is neither open nor mounted.
pub struct LoopDevice {
    pub path: String,
    file: File,
}

impl LoopDevice {
    pub fn attach(image: &str, flags: MountFlags, caching: Caching) -> io::Result<LoopDevice> {
        // The device is read-only if its file is.
        let mut access = OpenOptions::new();
        access.read(true).write(!flags.contains(MountFlags::RDONLY));
        let image = access.open(image)?;
        let control = File::open("/dev/loop-control")?;

        for _ in 0..ATTEMPTS_MAX {
            let path = format!("/dev/loop{}", syscalls::free_loop_device(&control)?);
            let device = LoopDevice { file: access.open(&path)?, path };
            match syscalls::attach_loop_device(&device.file, &image) {
                Err(error) if error.kind() == ErrorKind::ResourceBusy => continue,
                result => result?,
            }
            if caching == Caching::Direct {
                syscalls::bypass_page_cache(&device.file)?;
            }
            return Ok(device);
        }
        Err(io::Error::other("no loop device stays free"))
    }
}
