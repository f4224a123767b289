//! Puts a loop device on a file. Blocks.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::libc::{EBUSY, ENXIO};

use super::tools;
use crate::syscalls::{self, LoopUse};

const LOOP_CONTROL: &str = "/dev/loop-control";
const MODPROBE_TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPTS_MAX: u32 = 100;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(10);

/// Returns the path of the loop device, and the device opened.
pub fn attach(backing: &File, purpose: LoopUse) -> io::Result<(PathBuf, File)> {
    let control = open_control()?;

    // Others may take a free loop device first.
    let mut attempts = 1;
    loop {
        let path = PathBuf::from(format!("/dev/loop{}", syscalls::free_loop_number(&control)?));
        let device = File::options().read(true).write(matches!(purpose, LoopUse::Disk { .. })).open(&path);
        match device.and_then(|device| syscalls::attach_loop(&device, backing, purpose).map(|()| device)) {
            Err(error) if attempts < ATTEMPTS_MAX && matches!(error.raw_os_error(), Some(EBUSY | ENXIO)) => {
                attempts += 1
            }
            result => return Ok((path, result?)),
        }
        std::thread::sleep(ATTEMPT_PAUSE);
    }
}

fn open_control() -> io::Result<File> {
    // Without udev, the file appears only with the module. If that is missing too, the error below says so.
    if !Path::new(LOOP_CONTROL).exists() {
        let _ = tools::run("modprobe", &["loop"], Some(MODPROBE_TIMEOUT));
    }
    File::open(LOOP_CONTROL).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot open {LOOP_CONTROL}, which needs CONFIG_BLK_DEV_LOOP: {error}"))
    })
}
