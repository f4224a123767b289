//! Files that an administrator puts on the node.

use std::io;
use std::path::Path;

const BYTES_MAX: u64 = 1 << 20;

/// Reads text in any of the usual encodings. A pipe or a device is refused, since it might never end.
pub fn read_text(path: &Path) -> io::Result<String> {
    match std::fs::metadata(path)? {
        meta if !meta.is_file() => Err(io::Error::other("not a regular file")),
        meta if meta.len() > BYTES_MAX => Err(io::Error::other(format!("larger than {} MiB", BYTES_MAX >> 20))),
        _ => skiff_base::text::read(path),
    }
}
