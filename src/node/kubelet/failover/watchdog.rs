//! The device that resets this machine unless it is fed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::libc;

use super::softdog;
use skiff_cri::paths::find_program;
use skiff_failover::lease::WATCHDOG_TIMEOUT;

const CLASS: &str = "/sys/class/watchdog";
/// The inode that the kernel gives its first PID namespace.
const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
const SET_TIMEOUT: libc::Ioctl = libc::_IOWR::<libc::c_int>(b'W' as u32, 6);
/// Without `WDIOF_MAGICCLOSE`, the death of the guard would turn the device off.
const MAGIC_CLOSE: u32 = 0x0100;
const GET_SUPPORT: libc::Ioctl = libc::_IOR::<Info>(b'W' as u32, 0);

/// The kernel's `watchdog_info`, which begins with the options.
type Info = [u32; 10];

/// Dropping it leaves the device running.
pub struct Watchdog(File);

impl Watchdog {
    /// Starts `device`, or else the first device that is free. If systemd or another program has them all, it loads softdog.
    pub fn start(device: Option<&Path>) -> io::Result<Self> {
        if let Some(device) = device {
            return Self::open(device).map_err(|error| io::Error::other(format!("{}: {error}", device.display())));
        }
        if fs::metadata("/proc/self/ns/pid").is_ok_and(|namespace| namespace.ino() != HOST_PID_NAMESPACE) {
            return Err(io::Error::other("skiff runs in a container, and resets its host only with --watchdog-device"));
        }

        Self::first_free().or_else(|_| {
            // The second search tells whether that has worked.
            let load = |modprobe| Command::new(modprobe).args(["softdog", "soft_noboot=0"]).output();
            let _ = find_program("modprobe").map(load);
            Self::first_free()
        })
    }

    /// After a failure, nothing may be there to reset the machine, as behind a pipe whose reader has ended.
    pub fn feed(&mut self) -> io::Result<()> {
        self.0.write_all(b".")
    }

    pub fn stop(mut self) {
        let _ = self.0.write_all(b"V");
    }

    fn first_free() -> io::Result<Self> {
        let entries = fs::read_dir(CLASS).into_iter().flatten().flatten();
        let mut devices: Vec<PathBuf> = entries.map(|entry| Path::new("/dev").join(entry.file_name())).collect();
        devices.sort();

        let mut reasons = String::new();
        for device in devices {
            match Self::open(&device) {
                Ok(watchdog) => return Ok(watchdog),
                Err(error) => reasons += &format!(" ({}: {error})", device.display()),
            }
        }
        Err(io::Error::other(format!(
            "no watchdog is free{reasons}; install the kernel module softdog, or take a device from systemd's RuntimeWatchdogSec"
        )))
    }

    fn open(device: &Path) -> io::Result<Self> {
        let open = || OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(device).map(Self);
        // Behind a pipe is a program that cuts the power. Without a reader, it cannot be opened.
        if device.metadata()?.file_type().is_fifo() {
            return open();
        }

        // Opening starts a device, so this has to be known before.
        let real = device.canonicalize()?;
        let name = real.file_name().filter(|name| *name != "watchdog").unwrap_or("watchdog0".as_ref());
        let has = |attribute: &str, value: &str| {
            fs::read_to_string(Path::new(CLASS).join(name).join(attribute)).is_ok_and(|text| text.trim() == value)
        };
        if !Path::new(CLASS).join(name).join("nowayout").exists() {
            return Err(io::Error::other(
                "the kernel lacks CONFIG_WATCHDOG_SYSFS, so it does not show the device's options",
            ));
        }
        if !has("nowayout", "0") {
            return Err(io::Error::other("the kernel does not show it as a watchdog with nowayout=0"));
        }
        if has("identity", softdog::IDENTITY) && softdog::never_resets() {
            return Err(io::Error::other("softdog has the option soft_noboot; remove that, and run `rmmod softdog`"));
        }

        let watchdog = open()?;
        match watchdog.configure() {
            Ok(()) => Ok(watchdog),
            Err(error) => {
                watchdog.stop();
                Err(error)
            }
        }
    }

    #[expect(unsafe_code, reason = "neither nix nor rustix has the calls of watchdogs")]
    fn configure(&self) -> io::Result<()> {
        let mut info = Info::default();
        // SAFETY: the kernel writes one `watchdog_info`, which has the size and the alignment of `Info`.
        nix::Error::result(unsafe { libc::ioctl(self.0.as_raw_fd(), GET_SUPPORT, &raw mut info) })?;
        if info[0] & MAGIC_CLOSE == 0 {
            return Err(io::Error::other("it stops when its program dies"));
        }

        let wanted_secs = WATCHDOG_TIMEOUT.as_secs() as libc::c_int;
        let mut secs = wanted_secs;
        // SAFETY: the kernel reads this number, and replaces it with the timeout that the device has got.
        nix::Error::result(unsafe { libc::ioctl(self.0.as_raw_fd(), SET_TIMEOUT, &raw mut secs) })?;
        if secs == wanted_secs {
            Ok(())
        } else {
            Err(io::Error::other(format!("it has no timeout of {wanted_secs} s")))
        }
    }
}
