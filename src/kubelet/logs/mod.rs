//! Container logs: reading, following, rotation, history, search and forwarding.

pub mod files;
pub mod forward;
pub mod history;
pub mod line;
pub mod read;
pub mod rotate;
pub mod search;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use crate::base::beneath::Dir;

/// Opens a log without following symbolic links: see [`dir_of`].
pub fn open(path: &Path) -> io::Result<File> {
    dir_of(path)?.open_file(path.file_name().unwrap_or_default())
}

/// Opens the directory of a log, whose path ends in `<pod>/<container>/<attempt>.log`.
///
/// Log collectors can often write to the host's log directory. None of these three components may be a symbolic link,
/// so that they cannot make the kubelet read, rename or remove other files.
pub fn dir_of(path: &Path) -> io::Result<Dir> {
    let container = path.parent().unwrap_or(Path::new("/"));
    let root = container.ancestors().nth(2).unwrap_or(Path::new("/"));
    let below = container.strip_prefix(root).unwrap_or(container);
    Dir::open(&root.canonicalize()?)?.enter(below)
}

/// The end of a log: at most `lines_max` lines and `bytes_max` bytes.
pub fn tail(path: &str, lines_max: usize, bytes_max: usize) -> String {
    // Timestamp and stream precede the text.
    const OVERHEAD: u64 = 64;
    let read = || -> io::Result<Vec<u8>> {
        let mut file = open(Path::new(path))?;
        let length = file.metadata()?.len();
        let wanted = bytes_max as u64 + lines_max as u64 * OVERHEAD;
        file.seek(SeekFrom::Start(length.saturating_sub(wanted)))?;
        let mut content = Vec::new();
        file.take(wanted).read_to_end(&mut content)?;
        Ok(content)
    };
    let content = match read() {
        Ok(content) => content,
        Err(error) => return format!("Error on reading termination message from logs: {error}"),
    };
    let lines: Vec<&[u8]> = content.split_inclusive(|byte| *byte == b'\n').collect();
    let from = lines.len().saturating_sub(lines_max);
    let mut text = Vec::new();
    for entry in lines[from..].iter().filter_map(|line| line::parse(line)) {
        text.extend_from_slice(entry.text);
        if !entry.is_partial {
            text.push(b'\n');
        }
    }
    let from = text.len().saturating_sub(bytes_max);
    String::from_utf8_lossy(&text[from..]).into_owned()
}

#[cfg(test)]
mod history_tests;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_log_that_is_a_link_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        fs::create_dir_all(at("disk/pod/main")).unwrap();
        fs::write(at("disk/pod/main/0.log"), "").unwrap();
        // The log root itself may be a symbolic link.
        symlink(at("disk"), at("pods")).unwrap();
        open(&at("pods/pod/main/0.log")).unwrap();
        symlink("0.log", at("disk/pod/main/1.log")).unwrap();
        symlink("main", at("disk/pod/other")).unwrap();
        symlink("pod", at("disk/copy")).unwrap();
        for path in ["pods/pod/main/1.log", "pods/pod/other/0.log", "pods/copy/main/0.log"] {
            assert!(open(&at(path)).is_err(), "{path}");
        }
    }
}
