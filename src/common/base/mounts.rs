//! The mount table of this process.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};

const TABLE: &str = "/proc/self/mountinfo";

/// A line of `/proc/self/mountinfo`. Only `point` is unescaped.
pub struct Mount<'t> {
    /// `MAJOR:MINOR`
    pub device: &'t str,
    pub point: PathBuf,
    /// Of this mount. A file system that the kernel has made read-only says so in `fs_options`.
    pub is_read_only: bool,
    pub is_shared: bool,
    pub fs_type: &'t str,
    pub source: &'t str,
    pub fs_options: &'t str,
}

/// Tells when the table changes.
pub struct Watch(File);

impl Watch {
    pub fn open() -> io::Result<Self> {
        File::open(TABLE).map(Self)
    }

    /// Blocks until the table has changed since the last call, or for `timeout_ms`.
    pub fn wait(&self, timeout_ms: u16) -> io::Result<()> {
        match poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLPRI)], timeout_ms) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// The text of the table. Somebody else's mount point that is not UTF-8 is no error.
pub fn read() -> io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(TABLE)?).into_owned())
}

/// The mounts in the order in which they were made.
pub fn parse(table: &str) -> impl DoubleEndedIterator<Item = Mount<'_>> {
    table.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let device = fields.nth(2)?;
        let escaped_point = fields.nth(1)?;
        let is_read_only = fields.next()?.split(',').any(|option| option == "ro");
        let tags = fields.by_ref().take_while(|field| *field != "-");
        Some(Mount {
            device,
            point: OsString::from_vec(crate::escape::unescape(escaped_point, b'\\', 3, 8)).into(),
            is_read_only,
            is_shared: tags.filter(|tag| tag.starts_with("shared:")).count() > 0,
            fs_type: fields.next()?,
            source: fields.next()?,
            fs_options: fields.next()?,
        })
    })
}

/// The innermost mount above a path without symbolic links. Of several at one point, the last hides the others.
pub fn containing<'t>(table: &'t str, path: &Path) -> Option<Mount<'t>> {
    parse(table).filter(|mount| path.starts_with(&mount.point)).max_by_key(|mount| mount.point.iter().count())
}

/// Returns the number of a device as the table and sysfs write it.
pub fn device_number(device: u64) -> String {
    format!("{}:{}", nix::sys::stat::major(device), nix::sys::stat::minor(device))
}

/// Finds the mount of a directory on the device `number`. Some file systems report another number than their mount has,
/// and a path with links leads to another mount, so either match is enough.
pub fn of_directory<'t>(table: &'t str, number: &str, dir: &Path) -> Option<Mount<'t>> {
    let matches = |mount: &Mount<'_>| (mount.device == number, dir.starts_with(&mount.point));
    let candidates = parse(table).filter(|mount| matches(mount) != (false, false));
    candidates.max_by_key(|mount| (matches(mount), mount.point.iter().count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_on_the_innermost_mount_of_its_device() {
        let table = "\
22 1 179:2 / / rw,relatime shared:1 - ext4 /dev/mmcblk0p2 rw
30 22 0:26 / /var rw - tmpfs tmpfs rw
31 30 259:1 / /var/my\\040disk rw master:3 - xfs /dev/nvme0n1p1 rw
";
        let source = |number: &str, dir: &str| of_directory(table, number, dir.as_ref()).unwrap().source;
        assert_eq!(source("179:2", "/home/x"), "/dev/mmcblk0p2");
        assert_eq!([source("259:1", "/var/my disk/x"), source("259:1", "/link")], ["/dev/nvme0n1p1"; 2]);
        assert_eq!(source("0:99", "/var/lib"), "tmpfs");
    }

    #[test]
    fn tags_escapes_and_an_empty_source_shift_no_field() {
        let table =
            "1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:9 /x /a\\040-\\011b ro shared:2 master:1 - tmpfs  rw,size=4k\n";
        let mount = containing(table, Path::new("/a -\tb/c")).unwrap();
        assert_eq!([mount.device, mount.fs_type, mount.source, mount.fs_options], ["0:9", "tmpfs", "", "rw,size=4k"]);
        assert!(mount.is_read_only && mount.is_shared);
    }

    #[test]
    fn no_line_of_the_kernel_is_skipped() {
        let table = read().unwrap();
        assert_eq!(parse(&table).count(), table.lines().count());
    }
}
