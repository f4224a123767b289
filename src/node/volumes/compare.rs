//! Reads the files of a copy back from their disk, and compares them with a source that a pod may be changing. Blocks.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{Advice, SeekFrom, fadvise, seek};
use rustix::io::Errno;

use crate::volume_dir::if_exists;
use skiff_base::beneath::{Dir, Pinned};

/// Covers the clock ticks of file systems, and writes that were under way when the copy began.
const SETTLED_AFTER_SECONDS: i64 = 3;
/// ext4, XFS, Btrfs and F2FS. They set the ctime when a clean page is written through a mapping; tmpfs does not.
const RELIABLE_CTIME: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
const CHUNK_BYTES: u64 = 256 << 10;

/// A ctime, in seconds. An entry that has an earlier one cannot change from now on without getting a later one.
///
/// A write to a mapped page that is dirty already sets no time. After the sync, all are clean.
pub fn settle(root: &Dir, now_seconds: i64) -> io::Result<i64> {
    let kind = rustix::fs::fstatfs(root)?.f_type;
    if !RELIABLE_CTIME.contains(&(kind as u32)) {
        return Ok(i64::MIN);
    }
    rustix::fs::syncfs(root)?;
    Ok(now_seconds - SETTLED_AFTER_SECONDS)
}

/// Fails if a file of the synced `copy` differs from its source, although that has not changed since [`settle`].
pub fn compare_contents(
    source: &Dir,
    copy: &Dir,
    settled_before: i64,
    go_on: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    for entry in fs::read_dir(copy.handle())? {
        go_on()?;
        let entry = entry?;
        let name = entry.file_name();
        let Some(original) = if_exists(source.pin(&name))? else { continue };
        let copied = entry.metadata()?;
        let meta = original.metadata()?;

        // The copy ends at mount points and at the limit of depth, so this does too.
        if copied.is_dir() && meta.is_dir() {
            if let Some(below) = if_exists(Dir::open(&original.path().join(".")))? {
                compare_contents(&below, &copy.enter(&name)?, settled_before, go_on)?;
            }
            continue;
        }
        // If the pod has renamed a directory, the name may lead to another file than the one that was copied.
        if !copied.is_file()
            || !meta.is_file()
            || meta.ctime() >= settled_before
            || meta.modified()? != copied.modified()?
        {
            continue;
        }

        let written = open_unnoticed(&copy.pin(&name)?)?;
        drop_cache(&written)?;
        let is_same = meta.len() == copied.len() && has_same_bytes(&open_unnoticed(&original)?, &written, go_on)?;
        if !is_same && original.metadata()?.ctime() < settled_before {
            let name = Path::new(&name).display();
            return Err(io::Error::other(format!("the copy of the file {name} differs from it: check the disk")));
        }
    }
    Ok(())
}

/// Opens a regular file for reading, which leaves its access time as it is where the file system allows that.
pub fn open_unnoticed(pinned: &Pinned) -> io::Result<File> {
    match OpenOptions::new().read(true).custom_flags(nix::libc::O_NOATIME).open(pinned.path()) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => File::open(pinned.path()),
        opened => opened,
    }
}

/// Makes the next reads of a synced file come from its disk.
pub fn drop_cache(file: &File) -> io::Result<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// The first offset from `offset` on that is in no hole.
pub fn next_data(file: &File, offset: u64) -> io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(None),
        start => Ok(Some(start?)),
    }
}

/// Fills up with zeros beyond the end of the file.
pub fn read_block(file: &File, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut data = vec![0; length as usize];
    let mut filled = 0;
    while filled < data.len() {
        match file.read_at(&mut data[filled..], offset + filled as u64)? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(data)
}

/// Up to the end of `copy`. Skips what is a hole in both.
fn has_same_bytes(source: &File, copy: &File, go_on: &dyn Fn() -> io::Result<()>) -> io::Result<bool> {
    let length = copy.metadata()?.len();
    let mut next = 0;
    while let Some(offset) = next_data(source, next)?.into_iter().chain(next_data(copy, next)?).min() {
        if offset >= length {
            break;
        }
        go_on()?;
        let bytes = (length - offset).min(CHUNK_BYTES);
        if read_block(source, offset, bytes)? != read_block(copy, offset, bytes)? {
            return Ok(false);
        }
        next = offset + bytes;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_copy_is_found_unless_its_source_may_have_changed() {
        let root = tempfile::tempdir().unwrap();
        let [source, copy] = ["source", "copy"].map(|name| Dir::open(root.path()).unwrap().create_dir(name).unwrap());
        for dir in [&source, &copy] {
            let file = dir.create_dir("dir").unwrap().create_file("file").unwrap();
            file.write_all_at(b"end", 1 << 30).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        let compare = |settled_before| compare_contents(&source, &copy, settled_before, &|| Ok(()));
        compare(i64::MAX).unwrap();

        let file = File::options().write(true).open(root.path().join("copy/dir/file")).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(b"in a hole", 1 << 20).unwrap();
        file.set_modified(modified).unwrap();

        assert!(compare(i64::MAX).unwrap_err().to_string().contains("file differs"));
        compare(i64::MIN).unwrap();
    }
}
