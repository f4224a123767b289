//! `hostPath` volumes: checks their type and creates missing paths.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use skiff_base::beneath::Dir;

#[derive(Debug, thiserror::Error)]
pub enum HostPathError {
    #[error("hostPath type check failed: {} is not a {wanted}", path.display())]
    Type { path: PathBuf, wanted: &'static str },
    #[error("hostPath type {0:?} is not known")]
    UnknownType(String),
    #[error("cannot create {}", path.display())]
    Make { path: PathBuf, source: io::Error },
}

struct Rule {
    name: &'static str,
    wanted: &'static str,
    holds: fn(&fs::Metadata) -> bool,
    /// Creates the missing path; `None` if the type requires an existing one.
    make: Option<fn(&Path) -> io::Result<()>>,
}

static RULES: &[Rule] = &[
    Rule {
        name: "DirectoryOrCreate",
        wanted: "directory",
        holds: fs::Metadata::is_dir,
        make: Some(|path| {
            fs::create_dir_all(path)?;
            // Another pod may have replaced the directory with a link.
            Dir::open(path)?.as_file().set_permissions(fs::Permissions::from_mode(0o755))
        }),
    },
    Rule { name: "Directory", wanted: "directory", holds: fs::Metadata::is_dir, make: None },
    Rule {
        name: "FileOrCreate",
        wanted: "file",
        holds: fs::Metadata::is_file,
        make: Some(|path| {
            let file = fs::OpenOptions::new().write(true).create_new(true).open(path)?;
            file.set_permissions(fs::Permissions::from_mode(0o644))
        }),
    },
    Rule { name: "File", wanted: "file", holds: fs::Metadata::is_file, make: None },
    Rule { name: "Socket", wanted: "socket file", holds: |meta| meta.file_type().is_socket(), make: None },
    Rule {
        name: "CharDevice",
        wanted: "character device",
        holds: |meta| meta.file_type().is_char_device(),
        make: None,
    },
    Rule { name: "BlockDevice", wanted: "block device", holds: |meta| meta.file_type().is_block_device(), make: None },
];

/// Checks `path` against the type `kind`; an empty type is not checked.
pub fn check(path: &Path, kind: &str) -> Result<(), HostPathError> {
    if kind.is_empty() {
        return Ok(());
    }
    let rule =
        RULES.iter().find(|rule| rule.name == kind).ok_or_else(|| HostPathError::UnknownType(kind.to_owned()))?;
    if let (Some(make), false) = (rule.make, path.exists()) {
        // Another pod may be creating it too.
        let made =
            make(path).or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) });
        made.map_err(|source| HostPathError::Make { path: path.to_owned(), source })?;
    }
    match fs::metadata(path) {
        Ok(meta) if (rule.holds)(&meta) => Ok(()),
        _ => Err(HostPathError::Type { path: path.to_owned(), wanted: rule.wanted }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_paths_are_created_or_rejected_by_type() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        assert!(check(&path, "Directory").is_err());
        check(&path, "DirectoryOrCreate").unwrap();
        let error = check(&path, "File").unwrap_err().to_string();
        assert!(error.ends_with("a/b is not a file"), "{error}");
        assert!(check(&path, "").is_ok() && check(&path, "Odd").is_err());
    }

    #[test]
    fn symlink_targets_are_not_created() {
        let dir = tempfile::tempdir().unwrap();
        let (link, target) = (dir.path().join("link"), dir.path().join("target"));
        std::os::unix::fs::symlink(&target, &link).unwrap();
        for kind in ["FileOrCreate", "DirectoryOrCreate"] {
            assert!(check(&link, kind).is_err(), "{kind}");
        }
        assert!(!target.exists());
        // The path may be a link, such as /var/run.
        fs::write(&target, "").unwrap();
        check(&link, "FileOrCreate").unwrap();
    }

    #[test]
    fn pods_may_create_one_file_at_the_same_time() {
        let dir = tempfile::tempdir().unwrap();
        let create_all = || (0..500).try_for_each(|name| check(&dir.path().join(name.to_string()), "FileOrCreate"));

        std::thread::scope(|threads| {
            let other = threads.spawn(create_all);
            create_all().unwrap();
            other.join().unwrap().unwrap();
        });
    }
}
