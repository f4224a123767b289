//! Mounts and unmounts file systems.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use nix::errno::Errno;
pub(crate) use nix::mount::MsFlags as Flags;
use nix::mount::{MntFlags, mount, umount2};
use nix::sys::statvfs::{FsFlags, statvfs};

use skiff_base::beneath::Dir;
use skiff_base::mounts;

const TABLE_READS_MAX: usize = 20;

/// An unknown mount option, or one that bind mounts do not support.
#[derive(Debug, thiserror::Error)]
#[error("mount option {0:?} is not supported")]
pub struct UnknownOption(String);

/// Supported mount options. `ro` and `rw` are set by the containers' mounts.
const OPTIONS: &[(&str, Flags)] = &[
    ("defaults", Flags::empty()),
    ("ro", Flags::empty()),
    ("rw", Flags::empty()),
    ("nosuid", Flags::MS_NOSUID),
    ("nodev", Flags::MS_NODEV),
    ("noexec", Flags::MS_NOEXEC),
    ("noatime", Flags::MS_NOATIME),
    ("nodiratime", Flags::MS_NODIRATIME),
    ("relatime", Flags::MS_RELATIME),
    ("strictatime", Flags::MS_STRICTATIME),
];

/// Parses `mountOptions`, whose items may be comma-separated lists.
pub fn flags(options: &[String]) -> Result<Flags, UnknownOption> {
    let each = options.iter().flat_map(|option| option.split(',')).map(str::trim).filter(|option| !option.is_empty());
    each.map(|option| {
        let known = OPTIONS.iter().find(|(name, _)| *name == option);
        known.map(|(_, flags)| *flags).ok_or_else(|| UnknownOption(option.to_owned()))
    })
    .collect()
}

pub fn is_read_only(options: &[String]) -> bool {
    options.iter().flat_map(|option| option.split(',')).any(|option| option.trim() == "ro")
}

/// Mounts a world-writable tmpfs, with `noswap` if the kernel supports it (6.4).
pub fn tmpfs(dir: &Path, size_bytes: u64, group: Option<u32>) -> io::Result<()> {
    let owner = group.map_or("mode=1777".to_owned(), |group| format!("mode=3777,gid={group}"));
    let with = |more: &str| {
        let options = format!("size={size_bytes},{owner}{more}");
        mount(Some("tmpfs"), dir, Some("tmpfs"), Flags::empty(), Some(options.as_str()))
    };
    Ok(with(",noswap").or_else(|_| with(""))?)
}

/// Mounts hugetlbfs, writable for root and `group`.
pub fn huge_pages(dir: &Path, page_bytes: u64, group: Option<u32>) -> io::Result<()> {
    let owner = group.map_or(String::new(), |group| format!(",mode=2775,gid={group}"));
    let options = format!("pagesize={page_bytes}{owner}");
    Ok(mount(Some("nodev"), dir, Some("hugetlbfs"), Flags::empty(), Some(options.as_str()))?)
}

/// Mounts the file system of a device; read-only if the device is write-protected, as mount(8) does.
pub(super) fn disk(device: &Path, dir: &Path, kind: &str, flags: Flags) -> io::Result<()> {
    let device = device.canonicalize()?;
    let with = |flags: Flags| mount(Some(device.as_path()), dir, Some(kind), flags, None::<&str>);
    match with(flags) {
        Err(Errno::EACCES | Errno::EROFS) => Ok(with(flags | Flags::MS_RDONLY)?),
        result => Ok(result?),
    }
}

/// Remounts a file system that was mounted with `ro`.
pub(super) fn make_writable(dir: &Path) -> io::Result<()> {
    let kept = restrictions(dir)?.difference(Flags::MS_RDONLY);
    Ok(mount(None::<&str>, dir, None::<&str>, Flags::MS_REMOUNT | kept, None::<&str>)?)
}

/// Bind-mounts `from` on `to`, which must exist.
pub fn bind(from: &Path, to: &Path, flags: Flags) -> io::Result<()> {
    let change = |flags| mount(None::<&str>, to, None::<&str>, flags, None::<&str>);
    mount(Some(from), to, None::<&str>, Flags::MS_BIND, None::<&str>)?;
    // Later mounts of the host propagate to `to`, but not in reverse.
    let changed = change(Flags::MS_SLAVE).and_then(|()| change(Flags::MS_SHARED)).and_then(|()| match flags {
        flags if flags.is_empty() => Ok(()),
        flags => change(Flags::MS_BIND | Flags::MS_REMOUNT | flags | restrictions(to)?),
    });
    if changed.is_err() {
        let _ = umount2(to, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }
    Ok(changed?)
}

/// The flags of a mount that a remount would lift unless it repeats them.
fn restrictions(point: &Path) -> nix::Result<Flags> {
    let present = statvfs(point)?.flags();
    let all = [
        (FsFlags::ST_RDONLY, Flags::MS_RDONLY),
        (FsFlags::ST_NOSUID, Flags::MS_NOSUID),
        (FsFlags::ST_NODEV, Flags::MS_NODEV),
        (FsFlags::ST_NOEXEC, Flags::MS_NOEXEC),
    ];
    Ok(all.into_iter().filter(|(reported, _)| present.contains(*reported)).map(|(_, flag)| flag).collect())
}

/// Whether `dir` was mounted with `ro`. Not so a file system that the kernel has made read-only after an error.
pub(super) fn is_mounted_read_only(dir: &Path) -> io::Result<bool> {
    let Some(dir) = real(dir)? else { return Ok(false) };
    Ok(has_read_only_mount(&read_table()?, &dir))
}

fn has_read_only_mount(table: &str, dir: &Path) -> bool {
    mounts::parse(table).rfind(|mount| mount.point == dir).is_some_and(|mount| mount.is_read_only)
}

pub(super) fn has_mounts_below(dir: &Path) -> io::Result<bool> {
    let dir = dir.canonicalize()?;
    Ok(mount_points()?.iter().any(|point| point.starts_with(&dir) && *point != dir))
}

pub fn is_mounted(dir: &Path) -> io::Result<bool> {
    let Some(dir) = real(dir)? else { return Ok(false) };
    Ok(mount_points()?.contains(&dir))
}

/// The mount points in `dir`, including itself, in mount order.
pub fn mounted_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(dir) = real(dir)? else { return Ok(Vec::new()) };
    Ok(mount_points()?.into_iter().filter(|point| point.starts_with(&dir)).collect())
}

/// Unmounts everything in `dir`. Does not wait for a server that is gone.
pub fn unmount_all(dir: &Path) -> io::Result<()> {
    let mut points = mounted_in(dir)?;
    while !points.is_empty() {
        // Inner mounts go with the outer one. Their paths lead through a volume, where another pod could put a link.
        for point in outermost(&points) {
            let _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
        }

        // That may have uncovered others.
        let left = mounted_in(dir)?;
        if let Some(point) = left.last().filter(|_| left.len() >= points.len()) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, format!("{} stays mounted", point.display())));
        }
        points = left;
    }
    Ok(())
}

fn outermost(points: &[PathBuf]) -> Vec<&Path> {
    let mut outer: Vec<&Path> = points.iter().map(PathBuf::as_path).collect();
    outer.sort();
    outer.dedup_by(|next, kept| next.starts_with(*kept));
    outer
}

/// Writes the data of a file system and unmounts it. Fails while it is in use.
pub(crate) fn unmount_now(dir: &Path) -> io::Result<()> {
    if is_mounted(dir)? {
        // A container that has mounted the kubelet's directory may keep a copy of the mount. After an I/O error there is
        // nothing left to save.
        let _ = fs::File::open(dir).map(rustix::fs::syncfs);
        umount2(dir, MntFlags::UMOUNT_NOFOLLOW)?;
    }
    Ok(())
}

/// Another place at which the disk that is staged at `staged` is mounted.
pub(super) fn other_mount_of(staged: &Path) -> io::Result<Option<PathBuf>> {
    let Some(staged) = real(staged)? else { return Ok(None) };
    Ok(other_mount_in(&read_table()?, &staged))
}

fn other_mount_in(table: &str, staged: &Path) -> Option<PathBuf> {
    // Volumes that are directories of one file system, or shares of one server, say nothing about each other.
    let whole_disks = || {
        let of_roots = table.lines().filter(|line| line.split(' ').nth(3) == Some("/")).flat_map(mounts::parse);
        of_roots.filter(|mount| mount.source.starts_with("/dev/"))
    };
    let device = whole_disks().rfind(|mount| mount.point == staged)?.device;

    // The table has a staging path twice if the kubelet's directory is itself a bind mount.
    let is_staging = |point: &Path| point.to_string_lossy().contains("/plugins/kubernetes.io/");
    whole_disks().find(|mount| mount.device == device && !is_staging(&mount.point)).map(|mount| mount.point)
}

/// Makes the mount that has `path` shared, which mount propagation requires. Without systemd, none is by default.
pub fn share(path: &Path) -> io::Result<()> {
    // The runtime creates a missing directory.
    let Some(path) = path.ancestors().find_map(|existing| existing.canonicalize().ok()) else { return Ok(()) };
    match private_mount_of(&read_table()?, &path) {
        Some(point) => Ok(mount(None::<&str>, &point, None::<&str>, Flags::MS_SHARED, None::<&str>)?),
        None => Ok(()),
    }
}

/// The mount point above `path`, unless that mount is shared.
fn private_mount_of(table: &str, path: &Path) -> Option<PathBuf> {
    mounts::containing(table, path).filter(|mount| !mount.is_shared).map(|mount| mount.point)
}

/// Whether SELinux is enabled, and the file system of `path` has a label for each file.
pub fn supports_labels(path: &Path) -> bool {
    let look = || -> io::Result<bool> { Ok(has_labels(&read_table()?, &path.canonicalize()?)) };
    // Without an answer the runtime tries, and reports what it finds.
    Path::new("/sys/fs/selinux/enforce").exists() && look().unwrap_or(true)
}

fn has_labels(table: &str, path: &Path) -> bool {
    mounts::containing(table, path).is_some_and(|mount| mount.fs_options.split(',').any(|option| option == "seclabel"))
}

/// Unmounts everything in `dir` and removes it. Never removes files in mounted file systems.
pub fn remove_all(dir: &Path) -> io::Result<()> {
    unmount_all(dir)?;
    let Some(dir) = real(dir)? else { return Ok(()) };
    let Some((parent, name)) = dir.parent().zip(dir.file_name()) else { return Ok(()) };
    let parent = Dir::open(parent)?;
    // What cannot be erased gets another name, so that it holds up no pod.
    super::volume_dir::erase_in_place(&parent, name, 0).or_else(|_| parent.remove(name))
}

/// `dir` without symbolic links, as in the mount table; `None` if it does not exist.
pub(crate) fn real(dir: &Path) -> io::Result<Option<PathBuf>> {
    let Some((parent, name)) = dir.parent().zip(dir.file_name()) else { return Ok(None) };
    Ok(super::volume_dir::if_exists(parent.canonicalize())?.map(|parent| parent.join(name)))
}

/// All mount points, in mount order.
fn mount_points() -> io::Result<Vec<PathBuf>> {
    Ok(mounts::parse(&read_table()?).map(|mount| mount.point).collect())
}

/// Before Linux 5.8, an unmount during the reading hides other mounts. A tmpfs would then be mounted over a pod's files.
fn read_table() -> io::Result<String> {
    static IS_RELIABLE: LazyLock<bool> = LazyLock::new(|| {
        fs::read_to_string("/proc/sys/kernel/osrelease").is_ok_and(|release| lists_all_mounts(&release))
    });
    if *IS_RELIABLE { mounts::read() } else { read_until_same(mounts::read) }
}

fn lists_all_mounts(kernel_release: &str) -> bool {
    let mut numbers = kernel_release.split(|it: char| !it.is_ascii_digit()).map(|it| it.parse::<u32>().ok());
    (numbers.next().flatten(), numbers.next().flatten()) >= (Some(5), Some(8))
}

fn read_until_same(mut read: impl FnMut() -> io::Result<String>) -> io::Result<String> {
    let mut last = read()?;
    for _ in 1..TABLE_READS_MAX {
        let next = read()?;
        if next == last {
            return Ok(next);
        }
        last = next;
    }
    Err(io::Error::other("the mount table keeps changing while it is read"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn mount_options_are_read() {
        let read = |options: &[&str]| flags(&options.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(read(&["ro", "noexec,nodev"]).unwrap(), Flags::MS_NOEXEC | Flags::MS_NODEV);
        assert_eq!(read(&["hard"]).unwrap_err().to_string(), "mount option \"hard\" is not supported");
    }

    #[test]
    fn mounts_are_found_through_links() {
        let dir = tempfile::tempdir().unwrap();
        symlink("/", dir.path().join("root")).unwrap();
        assert!(is_mounted(&dir.path().join("root/proc")).unwrap());
        for path in ["root/proc/self", "no/proc"] {
            assert!(!is_mounted(&dir.path().join(path)).unwrap(), "{path}");
        }
    }

    #[test]
    fn only_a_mount_that_is_not_shared_has_to_be() {
        let table = "1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 8:2 / /var/my\\040lib rw shared:7 - ext4 /dev/b rw\n";
        assert_eq!(private_mount_of(table, Path::new("/var/my lib/kubelet")), None);
        assert_eq!(private_mount_of(table, Path::new("/var/lib")), Some("/".into()));
    }

    #[test]
    fn no_path_through_a_volume_is_unmounted() {
        let points = ["/p/v/a/b", "/p/v-2", "/p/v", "/p/v", "/p/v/c"].map(PathBuf::from);
        assert_eq!(outermost(&points), ["/p/v", "/p/v-2"].map(Path::new));
    }

    #[test]
    fn a_failed_file_system_is_not_taken_for_a_read_only_mount() {
        let table = "1 0 8:1 / /failed rw,relatime - ext4 /dev/a ro\n2 0 8:2 / /read ro,relatime - ext4 /dev/b ro\n";
        let found = ["/failed", "/read", "/none"].map(|dir| has_read_only_mount(table, dir.as_ref()));
        assert_eq!(found, [false, true, false]);
    }

    #[test]
    fn a_file_system_says_whether_it_has_labels() {
        let table = "1 0 8:1 / / rw - ext4 /dev/a rw,seclabel\n2 1 0:9 / /share rw - cifs //nas/a rw\n";
        assert_eq!(["/pods/a", "/share/a"].map(|path| has_labels(table, path.as_ref())), [true, false]);
    }

    #[test]
    fn a_staged_disk_is_in_use_while_it_is_mounted_elsewhere() {
        const STAGED: &str = "/kubelet/plugins/kubernetes.io/csi/d/1/globalmount";
        let other = |root: &str, source: &str, point: &str| {
            let table = format!("1 0 8:1 {root} {STAGED} rw - x {source} rw\n2 0 8:1 / {point} rw - x {source} rw\n");
            other_mount_in(&table, STAGED.as_ref())
        };

        assert_eq!(other("/", "/dev/a", "/mnt/rescue"), Some("/mnt/rescue".into()));
        assert_eq!(other("/", "/dev/a", &format!("/disk{STAGED}")), None);
        assert_eq!(other("/volumes/1", "/dev/a", "/"), None);
        assert_eq!(other("/", "nas:/share", "/mnt/share"), None);
    }

    #[test]
    fn an_old_kernel_has_to_show_the_same_table_twice() {
        assert_eq!(["4.18.0-553", "5.4.0", "5.10.0", "6.1-rc1"].map(lists_all_mounts), [false, false, true, true]);

        let mut tables = ["a c", "b c", "b c"].into_iter();
        assert_eq!(read_until_same(|| Ok(tables.next().unwrap().into())).unwrap(), "b c");
        let mut endless = 0..;
        assert!(read_until_same(|| Ok(format!("{:?}", endless.next()))).is_err());
    }
}
