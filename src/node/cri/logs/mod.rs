//! Log files in the format of CRI.

pub mod line;
pub mod read;

use std::fs::File;
use std::io;
use std::path::Path;

use skiff_base::beneath::Dir;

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
