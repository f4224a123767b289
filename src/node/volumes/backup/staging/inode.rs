//! Makes the content of one file of the copy equal to that of its original.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, ioctl_ficlone, seek};
use rustix::io::Errno;

/// The unit in which files are compared and written.
const CHUNK_BYTES: usize = 128 << 10;

/// Has the buffers, which would cost more to allocate than a small file to copy.
pub struct Copier {
    original: Vec<u8>,
    copy: Vec<u8>,
    /// Whether all files so far are reflinks.
    pub has_reflinks: bool,
}

impl Copier {
    pub fn new() -> Self {
        Self { original: vec![0; CHUNK_BYTES], copy: vec![0; CHUNK_BYTES], has_reflinks: true }
    }

    /// Writes only what differs: the kernel slows down a process that writes much, and pods may be waiting.
    ///
    /// Reads up to `length`, or a growing file would never end. `go_on` is asked with the bytes that a step will write.
    pub fn content(
        &mut self,
        from: &File,
        to: &File,
        length: u64,
        go_on: &dyn Fn(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        // A clone does not shorten its target.
        if ioctl_ficlone(to, from).is_ok() {
            return to.set_len(length);
        }
        self.has_reflinks = false;
        to.set_len(length)?;

        let mut offset = 0;
        loop {
            // Data of the copy may have become a hole.
            offset = next_data(from, offset)?.min(next_data(to, offset)?);
            if offset >= length {
                return Ok(());
            }
            let bytes = (length - offset).min(CHUNK_BYTES as u64);
            let original = &mut self.original[..bytes as usize];
            let copy = &mut self.copy[..bytes as usize];
            from.read_exact_at(original, offset)?;
            to.read_exact_at(copy, offset)?;

            let differs = original != copy;
            go_on(if differs { bytes } else { 0 })?;
            if differs {
                to.write_all_at(original, offset)?;
            }
            offset += bytes;
        }
    }
}

/// Like a clone, this waits for the inode's lock, and so for a buffered write that has set the ctime long ago.
fn next_data(file: &File, offset: u64) -> io::Result<u64> {
    match seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(u64::MAX),
        found => Ok(found?),
    }
}
