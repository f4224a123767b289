//! Mounts the file system of a block device, and creates one only on a device that has nothing. Blocks.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::superblock;
use super::tools::{self, MountLock, ToolError};
use crate::local::SetupLock;
use crate::mounts;

const DEFAULT_TYPE: &str = "ext4";
/// Signatures of the usual file systems are within this.
const HEAD_BYTES: u64 = 1 << 20;
const DOS_TABLE: std::ops::Range<usize> = 446..510;
/// Exit codes of blkid and e2fsck.
const NOTHING_FOUND: i32 = 2;
const ERRORS_LEFT: i32 = 4;

#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error("cannot use {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot mount {} as {kind} (dmesg may say more): {source}", device.display())]
    Mount { device: PathBuf, kind: String, source: io::Error },
    #[error("fsType {0:?} is not the name of a file system")]
    Type(String),
    #[error("{} is not formatted as {wanted}, because it already contains {found}", device.display())]
    Occupied { device: PathBuf, wanted: String, found: String },
    #[error(
        "{} is not formatted, because it has data that blkid does not recognize: if that is a damaged file system, \
         repair it; if the device is unused, run mkfs on it yourself",
        .0.display()
    )]
    Unrecognized(PathBuf),
    #[error("{} has no file system, and a read-only volume is not formatted", .0.display())]
    ReadOnly(PathBuf),
    #[error("{} is mounted read-only, and other nodes may use it: end the pods that read it on this node", .0.display())]
    HasReaders(PathBuf),
}

/// Who else uses a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Users {
    Nobody,
    /// Pods of this node, which has the disk to itself.
    ThisNode,
    /// Pods of this node, and perhaps of others.
    AnyNode,
}

pub struct Filesystem {
    /// Empty: whatever the device has, or the default.
    pub kind: String,
    pub options: Vec<String>,
    pub read_only: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Content {
    Nothing,
    /// No signature, but not blank: a damaged file system, the pages of a database, encryption without a header.
    Unrecognized,
    Filesystem(String),
    /// A partition table, a member of an array, an encrypted volume, or something unknown.
    Other(String),
}

/// Idempotent.
pub fn mount(device: &Path, dir: &Path, wanted: &Filesystem) -> Result<(), DeviceError> {
    let failed = |source| DeviceError::Io { path: dir.to_owned(), source };
    MountLock::check_free(dir)?;
    if mounts::is_mounted(dir).map_err(failed)? {
        return Ok(());
    }
    // It becomes part of a program's name.
    if !wanted.kind.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(DeviceError::Type(wanted.kind.clone()));
    }

    let _alone = lock(device)?;
    let programs = MountLock::acquire(dir)?;
    let kind = if wanted.kind.is_empty() { DEFAULT_TYPE } else { &wanted.kind };
    let kind = match probe(device)? {
        Content::Nothing if wanted.read_only => return Err(DeviceError::ReadOnly(device.to_owned())),
        Content::Unrecognized => return Err(DeviceError::Unrecognized(device.to_owned())),
        Content::Nothing => format(&programs, device, kind).map(|()| kind.to_owned())?,
        Content::Filesystem(found) if wanted.kind.is_empty() || is_compatible(&found, kind) => {
            if found.starts_with("ext") && !wanted.read_only {
                repair(&programs, device)?;
            }
            found
        }
        Content::Filesystem(found) | Content::Other(found) => {
            return Err(DeviceError::Occupied { device: device.to_owned(), wanted: kind.to_owned(), found });
        }
    };

    fs::create_dir_all(dir).map_err(failed)?;
    if let Some(flags) = kernel_flags(&kind, wanted) {
        let failed = |source| DeviceError::Mount { device: device.to_owned(), kind: kind.clone(), source };
        return mounts::disk(device, dir, &kind, flags).map_err(failed);
    }

    let access = if wanted.read_only { "ro" } else { "defaults" };
    let options = wanted.options.iter().map(String::as_str).chain([access]).collect::<Vec<_>>().join(",");
    let args: [&OsStr; 6] =
        ["-t".as_ref(), kind.as_ref(), "-o".as_ref(), options.as_ref(), device.as_ref(), dir.as_ref()];
    Ok(programs.run("mount", &args, None).map(drop)?)
}

/// `None` if it takes mount(8): that knows the helpers of other file systems, and which options are not for the kernel.
fn kernel_flags(kind: &str, wanted: &Filesystem) -> Option<mounts::Flags> {
    let mut flags = mounts::flags(&wanted.options).ok()?;
    flags.set(mounts::Flags::MS_RDONLY, wanted.read_only);
    matches!(kind, "ext2" | "ext3" | "ext4" | "xfs" | "btrfs").then_some(flags)
}

/// Two volumes may name one device, and must not both find it empty.
fn lock(device: &Path) -> Result<SetupLock, DeviceError> {
    let real = device.canonicalize().map_err(|source| DeviceError::Io { path: device.to_owned(), source })?;
    Ok(SetupLock::with(&real))
}

/// Prepares [`mount`] for a writer, if the device was mounted for readers.
pub fn admit_writer(device: &Path, dir: &Path, wanted: &Filesystem, users: Users) -> Result<(), DeviceError> {
    let failed = |source| DeviceError::Io { path: dir.to_owned(), source };
    if !mounts::is_mounted_read_only(dir).map_err(failed)? || is_write_protected(device) {
        return Ok(());
    }

    match users {
        Users::Nobody => unmount(dir)?,
        // The bind mounts of the readers stay read-only.
        Users::ThisNode if mounts::flags(&wanted.options).is_ok() => mounts::make_writable(dir).map_err(failed)?,
        Users::ThisNode => {
            MountLock::acquire(dir)?.run("mount", &["-o".as_ref(), "remount,rw".as_ref(), dir.as_os_str()], None)?;
        }
        // If another node has written meanwhile, writing from this one's cache would destroy the file system.
        Users::AnyNode => return Err(DeviceError::HasReaders(device.to_owned())),
    }
    Ok(())
}

/// Such a device is mounted read-only, whatever is asked.
fn is_write_protected(device: &Path) -> bool {
    let Ok(number) = fs::metadata(device).map(|meta| meta.rdev()) else { return false };
    let flag = format!("/sys/dev/block/{}:{}/ro", rustix::fs::major(number), rustix::fs::minor(number));
    fs::read_to_string(flag).is_ok_and(|text| text.trim() == "1")
}

fn is_compatible(found: &str, wanted: &str) -> bool {
    found == wanted || (found.starts_with("ext") && wanted == "ext4")
}

/// Whether the device has anything that blkid recognizes.
pub(super) fn has_signature(device: &Path) -> Result<bool, DeviceError> {
    Ok(matches!(probe(device)?, Content::Filesystem(_) | Content::Other(_)))
}

fn probe(device: &Path) -> Result<Content, DeviceError> {
    // blkid also finds nothing on a device that it cannot read.
    let mut head = Vec::new();
    let read = File::open(device).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    let read = read.and_then(|bytes| if bytes == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) });
    read.map_err(|source| DeviceError::Io { path: device.to_owned(), source })?;

    let args: [&OsStr; 4] = ["-p".as_ref(), "-o".as_ref(), "export".as_ref(), device.as_ref()];
    let answer = tools::run("blkid", &args, None);

    // BusyBox's version does not know this format.
    let is_unanswered = match &answer {
        Ok(output) => !output.contains("DEVNAME="),
        Err(error) => matches!(error, ToolError::Missing { .. }),
    };
    let failed = |source| DeviceError::Io { path: device.to_owned(), source };
    if is_unanswered && let Some(kind) = superblock::filesystem_of(device, &head).map_err(failed)? {
        return Ok(Content::Filesystem(kind.to_owned()));
    }

    match answer {
        Ok(output) => Ok(content_of(&output, &head)),
        Err(ToolError::Failed { status, output, .. }) if status.code() == Some(NOTHING_FOUND) && output.is_empty() => {
            Ok(without_signature(&head))
        }
        Err(error) => Err(error.into()),
    }
}

/// A missing signature alone does not prove that a device is empty. Erased flash memory reads as ones.
fn without_signature(head: &[u8]) -> Content {
    let is_blank = [0x00, 0xff].iter().any(|blank| head.iter().all(|byte| byte == blank));
    if is_blank { Content::Nothing } else { Content::Unrecognized }
}

/// What blkid has printed. Success alone never means that there is nothing: BusyBox's version succeeds without looking.
fn content_of(output: &str, head: &[u8]) -> Content {
    let field = |name: &str| output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let only_says_where = output.lines().all(|line| line.starts_with("DEVNAME=") || line.starts_with("PART_ENTRY_"));
    match (field("TYPE"), field("PTTYPE")) {
        // Their boot sector ends like a DOS table, and blkid may report it as one.
        (Some(kind @ ("vfat" | "exfat" | "ntfs")), Some("dos")) if !has_dos_partition(head) => {
            Content::Filesystem(kind.to_owned())
        }
        // Partitioning leaves the superblock of an earlier file system, which would overwrite the partitions.
        (_, Some(table)) => Content::Other(format!("a {table} partition table")),
        (Some(kind), None) if field("USAGE") == Some("filesystem") => Content::Filesystem(kind.to_owned()),
        (Some(kind), None) => Content::Other(kind.to_owned()),
        // For a partition, blkid always finds its entry in the disk's table.
        (None, None) if only_says_where && field("PART_ENTRY_NUMBER").is_some() => without_signature(head),
        (None, None) => Content::Other("something that blkid does not name (is it the one of util-linux?)".into()),
    }
}

/// Whether one of the four entries starts behind sector 0. One that starts there is the file system itself.
fn has_dos_partition(head: &[u8]) -> bool {
    head.get(DOS_TABLE).is_none_or(|table| table.as_chunks::<16>().0.iter().any(|entry| entry[8..12] != [0; 4]))
}

fn format(programs: &MountLock, device: &Path, kind: &str) -> Result<(), ToolError> {
    tracing::info!(device = %device.display(), kind, "formatting an empty device");
    // No blocks are reserved for root: the volume has no other user than its pods.
    let flags: &[&str] = if kind.starts_with("ext") { &["-m0"] } else { &[] };
    let args: Vec<&OsStr> = flags.iter().map(OsStr::new).chain([device.as_os_str()]).collect();
    programs.run(&format!("mkfs.{kind}"), &args, None).map(drop)
}

/// Fails only if e2fsck has found errors that it must not repair unattended. The kernel can replay a journal without it.
fn repair(programs: &MountLock, device: &Path) -> Result<(), ToolError> {
    match programs.run("e2fsck", &["-p".as_ref(), device.as_os_str()], None) {
        Err(error) if error.exit_code().is_some_and(|code| code & ERRORS_LEFT != 0) => Err(error),
        _ => Ok(()),
    }
}

/// Unmounts with all data written, and removes the mount point. Idempotent.
pub fn unmount(dir: &Path) -> Result<(), DeviceError> {
    let failed = |source| DeviceError::Io { path: dir.to_owned(), source };
    MountLock::check_free(dir)?;
    mounts::unmount_now(dir).map_err(failed)?;
    fs::remove_dir(dir)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(failed(error)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_system_is_mounted() {
        assert_eq!(content_of("DEVNAME=/dev/a\nTYPE=xfs\nUSAGE=filesystem", &[]), Content::Filesystem("xfs".into()));
        for output in ["TYPE=crypto_LUKS\nUSAGE=crypto", "TYPE=LVM2_member\nUSAGE=raid", "PTTYPE=gpt", ""] {
            assert!(matches!(content_of(output, &[]), Content::Other(_)), "{output}");
        }
    }

    #[test]
    fn a_device_with_other_content_stays_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        let mount_as = |kind: &str, read_only| {
            let before = fs::read(&image).unwrap();
            let wanted = Filesystem { kind: kind.into(), options: Vec::new(), read_only };
            let error = mount(&image, &dir.path().join("mount"), &wanted).unwrap_err().to_string();
            assert!(fs::read(&image).unwrap() == before, "{error}");
            error
        };

        fs::write(&image, "").unwrap();
        assert!(mount_as("", false).contains("unexpected end of file"));
        File::create(&image).unwrap().set_len(4 << 20).unwrap();
        assert!(mount_as("", true).contains("is not formatted"));
        assert!(mount_as("../ext4", false).contains("is not the name of a file system"));

        format(&MountLock::acquire(&image).unwrap(), &image, "ext4").unwrap();
        assert!(mount_as("xfs", false).contains("already contains ext4"));

        let mut bytes = fs::read(&image).unwrap();
        bytes[DOS_TABLE][..16].copy_from_slice(&[0, 0, 0, 0, 0x83, 0, 0, 0, 0, 16, 0, 0, 0, 16, 0, 0]);
        bytes[510..512].copy_from_slice(&[0x55, 0xaa]);
        fs::write(&image, bytes).unwrap();
        assert!(mount_as("xfs", false).contains("already contains a dos partition table"));
    }

    #[test]
    fn a_device_with_data_but_no_signature_is_not_formatted() {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        File::create(&image).unwrap().set_len(4 << 20).unwrap();
        assert_eq!(probe(&image).unwrap(), Content::Nothing);

        // e2fsck could still repair this from a backup of the superblock.
        format(&MountLock::acquire(&image).unwrap(), &image, "ext4").unwrap();
        let mut damaged = fs::read(&image).unwrap();
        damaged[..4096].fill(0);
        fs::write(&image, &damaged).unwrap();

        let wanted = Filesystem { kind: String::new(), options: Vec::new(), read_only: false };
        assert_eq!(probe(&image).unwrap(), Content::Unrecognized);
        assert!(matches!(mount(&image, &dir.path().join("mount"), &wanted), Err(DeviceError::Unrecognized(_))));
        assert!(fs::read(&image).unwrap() == damaged);
    }

    #[test]
    fn a_partition_is_empty_if_only_its_entry_is_found() {
        let entry = "DEVNAME=/dev/a1\nPART_ENTRY_SCHEME=dos\nPART_ENTRY_TYPE=0x83\nPART_ENTRY_NUMBER=1";
        assert_eq!(content_of(entry, &[]), Content::Nothing);
        assert_eq!(content_of(entry, b"pages of a database"), Content::Unrecognized);
        for more in ["TYPE=swap", "PTTYPE=dos", "LABEL=data"] {
            assert!(matches!(content_of(&format!("{entry}\n{more}"), &[]), Content::Other(_)), "{more}");
        }
    }

    #[test]
    fn a_boot_sector_without_partitions_is_no_table() {
        let output = "TYPE=exfat\nUSAGE=filesystem\nPTTYPE=dos";
        let mut sector = [0; 512];
        assert_eq!(content_of(output, &sector), Content::Filesystem("exfat".into()));

        sector[DOS_TABLE][9] = 8;
        assert_eq!(content_of(output, &sector), Content::Other("a dos partition table".into()));
    }

    #[test]
    fn a_device_is_not_probed_while_it_is_formatted_under_another_name() {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        let link = dir.path().join("link");
        File::create(&image).unwrap().set_len(4 << 20).unwrap();
        std::os::unix::fs::symlink(&image, &link).unwrap();
        let wanted = Filesystem { kind: "xfs".into(), options: Vec::new(), read_only: true };

        std::thread::scope(|threads| {
            let first = lock(&image).unwrap();
            let second = threads.spawn(|| mount(&link, &dir.path().join("mount"), &wanted));
            format(&MountLock::acquire(&image).unwrap(), &image, "ext4").unwrap();
            drop(first);
            assert!(matches!(second.join().unwrap(), Err(DeviceError::Occupied { .. })));
        });
    }

    #[test]
    fn a_device_is_neither_probed_nor_released_while_an_earlier_program_works_on_it() {
        let dir = tempfile::tempdir().unwrap();
        let point = dir.path().join("mount");
        let wanted = Filesystem { kind: String::new(), options: Vec::new(), read_only: true };
        let _earlier = MountLock::acquire(&point).unwrap();

        for result in [mount(&dir.path().join("image"), &point, &wanted), unmount(&point)] {
            assert!(matches!(result, Err(DeviceError::Tool(ToolError::StillRunning(_)))));
        }
    }

    #[test]
    fn the_usual_file_systems_and_options_need_no_mount_program() {
        let flags = |kind: &str, option: &str| {
            kernel_flags(kind, &Filesystem { kind: String::new(), options: vec![option.into()], read_only: true })
        };
        assert_eq!(flags("ext4", "noexec"), Some(mounts::Flags::MS_NOEXEC | mounts::Flags::MS_RDONLY));
        assert_eq!([flags("ext4", "_netdev"), flags("ntfs", "noexec")], [None, None]);
    }
}
