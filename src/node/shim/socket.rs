//! The socket of a shim. Its path follows from the group as with the stock shim, and whoever binds it serves the group.

use std::fmt::Write;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

pub const DEFAULT_DIRECTORY: &str = "/run/containerd/s";

pub enum Socket {
    Bound(UnixListener),
    Served(UnixStream),
}

pub fn path(directory: &str, containerd: &str, namespace: &str, group: &str) -> PathBuf {
    let mut name = String::new();
    for byte in Sha256::digest(format!("{containerd}/{namespace}/{group}")) {
        let _ = write!(name, "{byte:02x}");
    }
    Path::new(directory).join(name)
}

pub fn address(path: &Path) -> String {
    format!("unix://{}", path.display())
}

pub fn bind_or_connect(path: &Path) -> io::Result<Socket> {
    let _lock = lock_directory(path)?;
    if let Some(stream) = connect_or_remove(path)? {
        return Ok(Socket::Served(stream));
    }
    bind(path).map(Socket::Bound)
}

pub fn bind(path: &Path) -> io::Result<UnixListener> {
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

pub fn remove_if_stale(path: &Path) -> io::Result<()> {
    let _lock = lock_directory(path)?;
    connect_or_remove(path).map(drop)
}

/// Only a refusal proves that the shim is dead. A slow one keeps its socket.
fn connect_or_remove(path: &Path) -> io::Result<Option<UnixStream>> {
    let result = match UnixStream::connect(path) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path).map(|()| None),
        result => result.map(Some),
    };
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

/// Between `bind` and `listen`, a new socket refuses connections like a stale one.
fn lock_directory(socket: &Path) -> io::Result<File> {
    let directory = socket.parent().ok_or(ErrorKind::InvalidInput)?;
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let lock = File::open(directory)?;
    lock.lock()?;
    Ok(lock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_live_socket_is_joined_and_a_stale_one_replaced() {
        let directory = std::env::temp_dir().join(format!("shim-socket-{}", std::process::id()));
        let path = directory.join("s");
        let first = bind_or_connect(&path).unwrap();
        assert!(matches!(first, Socket::Bound(_)));
        remove_if_stale(&path).unwrap();
        assert!(matches!(bind_or_connect(&path).unwrap(), Socket::Served(_)));

        drop(first);
        assert!(matches!(bind_or_connect(&path).unwrap(), Socket::Bound(_)));
        remove_if_stale(&path).unwrap();
        fs::remove_dir(directory).unwrap();
    }
}
