//! Recognizes ext, XFS and Btrfs on a machine without the `blkid` of util-linux.
//!
//! It knows too few signatures to call a device empty, so nothing is ever formatted on its word.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

const EXT_SUPERBLOCK: usize = 1024;
const RAID_MAGIC: u32 = 0xa92b_4efc;

/// The file system of a device that begins with `head`. `None` if the device may be anything else as well.
pub fn filesystem_of(device: &Path, head: &[u8]) -> io::Result<Option<&'static str>> {
    let Some(kind) = only_filesystem(head) else { return Ok(None) };
    Ok((!is_raid_member(device)?).then_some(kind))
}

fn only_filesystem(head: &[u8]) -> Option<&'static str> {
    let has = |offset: usize, magic: &[u8]| head.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    let has_partition_table = has(510, &[0x55, 0xaa]);
    let is_encrypted = has(0, b"LUKS");
    if has_partition_table || is_encrypted {
        return None;
    }

    match (has(EXT_SUPERBLOCK + 0x38, &[0x53, 0xef]), has(0, b"XFSB"), has(0x1_0040, b"_BHRfS_M")) {
        (true, false, false) => ext_version(head),
        (false, true, false) => Some("xfs"),
        (false, false, true) => Some("btrfs"),
        _ => None,
    }
}

/// The oldest version that has all features of the file system.
fn ext_version(head: &[u8]) -> Option<&'static str> {
    const HAS_JOURNAL: u32 = 0x4;
    const EXT3_INCOMPAT: u32 = 0x16;
    const EXT3_RO_COMPAT: u32 = 0x7;
    let field =
        |offset: usize| head.get(EXT_SUPERBLOCK + offset..)?.first_chunk::<4>().copied().map(u32::from_le_bytes);

    if field(0x60)? & !EXT3_INCOMPAT != 0 || field(0x64)? & !EXT3_RO_COMPAT != 0 {
        return Some("ext4");
    }
    Some(if field(0x5c)? & HAS_JOURNAL != 0 { "ext3" } else { "ext2" })
}

/// With metadata 0.90 or 1.0, which is at its end, half of a mirror begins like the file system on the mirror.
fn is_raid_member(device: &Path) -> io::Result<bool> {
    let mut file = File::open(device)?;
    let size = file.seek(SeekFrom::End(0))?;

    for offset in [(size & !0xffff).checked_sub(0x1_0000), (size & !0xfff).checked_sub(0x2000)].into_iter().flatten() {
        let mut magic = [0; 4];
        file.read_exact_at(&mut magic, offset)?;
        if u32::from_le_bytes(magic) == RAID_MAGIC {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 1 << 20;
    const EXT: (usize, &[u8]) = (1080, &[0x53, 0xef]);
    const XFS: (usize, &[u8]) = (0, b"XFSB");

    fn found(parts: &[(usize, &[u8])]) -> Option<&'static str> {
        let mut bytes = vec![0; SIZE];
        for (offset, part) in parts {
            bytes[*offset..][..part.len()].copy_from_slice(part);
        }
        let image = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(image.path(), &bytes).unwrap();
        filesystem_of(image.path(), &bytes).unwrap()
    }

    #[test]
    fn a_file_system_is_known_by_its_superblock() {
        assert_eq!(found(&[EXT]), Some("ext2"));
        assert_eq!(found(&[EXT, (1116, &[0x4])]), Some("ext3"));
        assert_eq!(found(&[EXT, (1120, &[0x40])]), Some("ext4"));
        assert_eq!(found(&[XFS]), Some("xfs"));
        assert_eq!(found(&[(0x1_0040, b"_BHRfS_M")]), Some("btrfs"));
    }

    #[test]
    fn a_superblock_beside_another_signature_does_not_count() {
        let raid = RAID_MAGIC.to_le_bytes();
        assert_eq!(found(&[]), None);
        assert_eq!(found(&[EXT, XFS]), None);
        assert_eq!(found(&[EXT, (510, &[0x55, 0xaa])]), None);
        assert_eq!(found(&[EXT, (SIZE - 0x2000, &raid)]), None);
        assert_eq!(found(&[EXT, (SIZE - 0x1_0000, &raid)]), None);
    }
}
