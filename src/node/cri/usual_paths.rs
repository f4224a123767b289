//! The paths at which add-ons expect the CNI directories and containerd's socket.
//!
//! The node with the default data directory puts symbolic links there, but only where nothing is. Even an empty directory
//! stays: another containerd may watch it, and exits when it is removed.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};

use crate::paths::{DEFAULT_DATA_DIR, Paths, find_program};

const CNI_BIN: &str = "/opt/cni/bin";
const CNI_CONF: &str = "/etc/cni/net.d";
const SOCKET: &str = "/run/containerd/containerd.sock";

/// A usual path, and what the node with the default data directory has in its place.
pub struct Link {
    pub usual: PathBuf,
    pub own: PathBuf,
}

/// The programs come first. Whoever finds the configuration must find them too: a plugin that is configured but missing
/// keeps every pod from starting.
pub fn cni() -> [Link; 2] {
    let paths = Paths::of(Path::new(DEFAULT_DATA_DIR));
    [Link { usual: CNI_BIN.into(), own: paths.cni_bin }, Link { usual: CNI_CONF.into(), own: paths.cni_conf }]
}

pub fn socket() -> Link {
    Link { usual: SOCKET.into(), own: Paths::of(Path::new(DEFAULT_DATA_DIR)).containerd_socket() }
}

/// Docker takes whatever is at the usual socket for its own containerd, even a link that leads nowhere.
pub fn has_docker() -> bool {
    // The daemon of the snap is on no search path.
    find_program("dockerd").is_some() || Path::new("/var/snap/docker").exists()
}

/// What the node has in place of `host_path`, if that is a usual path or one of k3s.
pub fn counterpart(host_path: &Path, paths: &Paths) -> Option<PathBuf> {
    let is_one_of = |known: &[&str]| known.iter().any(|path| host_path == Path::new(path));
    let sockets = [
        SOCKET,
        "/var/run/containerd/containerd.sock",
        "/run/k3s/containerd/containerd.sock",
        "/var/run/k3s/containerd/containerd.sock",
    ];

    if is_one_of(&[CNI_CONF, "/var/lib/rancher/k3s/agent/etc/cni/net.d"]) {
        Some(paths.cni_conf.clone())
    } else if is_one_of(&[CNI_BIN, "/var/lib/rancher/k3s/data/cni", "/var/lib/rancher/k3s/data/current/bin"]) {
        Some(paths.cni_bin.clone())
    } else if is_one_of(&["/run/containerd", "/var/run/containerd", "/run/k3s/containerd", "/var/run/k3s/containerd"]) {
        Some(paths.run.join("containerd"))
    } else {
        is_one_of(&sockets).then(|| paths.containerd_socket())
    }
}

/// Whether the node uses `own`, the [`counterpart`] of `host_path`, and `host_path` does not lead to it. Blocks.
pub fn misses(host_path: &Path, own: &Path, paths: &Paths) -> bool {
    // With an external runtime, the node has containerd's directory but no socket in it.
    let is_absent = own.starts_with(&paths.run) && !paths.containerd_socket().exists();
    !is_absent && own.canonicalize().is_ok_and(|real| host_path.canonicalize().ok() != Some(real))
}

impl Link {
    /// Idempotent. Fails with [`io::ErrorKind::AlreadyExists`] if something else is at the usual path.
    pub fn create(&self) -> io::Result<()> {
        if self.exists() {
            return Ok(());
        }
        let parent = self.usual.parent().unwrap_or(&self.usual);
        fs::create_dir_all(parent)?;

        // Relative, so that it also works where a container has mounted the host's root.
        let mut target: PathBuf = names(&parent.canonicalize()?).iter().map(|_| Component::ParentDir).collect();
        target.push(names(&self.own));
        symlink(target, &self.usual)
    }

    /// Removes the link if it is skiff's, and then its directory if that is empty.
    pub fn remove(&self) -> io::Result<()> {
        if self.exists() {
            fs::remove_file(&self.usual)?;
            let _ = fs::remove_dir(self.usual.with_file_name(""));
        }
        Ok(())
    }

    fn exists(&self) -> bool {
        fs::read_link(&self.usual).is_ok_and(|target| names(&target) == names(&self.own))
    }
}

/// The path without `/` and `..`.
fn names(path: &Path) -> PathBuf {
    path.components().filter(|part| matches!(part, Component::Normal(_))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link_in(root: &Path) -> Link {
        let link = Link { usual: root.join("etc/cni/net.d"), own: root.join("own") };
        fs::create_dir(&link.own).unwrap();
        link
    }

    #[test]
    fn a_free_path_gets_a_link_that_goes_without_a_trace() {
        let root = tempfile::tempdir().unwrap();
        let link = link_in(root.path());
        link.create().unwrap();
        link.create().unwrap();
        assert!(fs::read_link(&link.usual).unwrap().is_relative());
        assert_eq!(link.usual.canonicalize().unwrap(), link.own.canonicalize().unwrap());

        link.remove().unwrap();
        assert!(link.own.exists() && !root.path().join("etc/cni").exists());
    }

    #[test]
    fn what_another_program_has_there_stays() {
        let root = tempfile::tempdir().unwrap();
        let link = link_in(root.path());
        let is_refused = || link.create().unwrap_err().kind() == io::ErrorKind::AlreadyExists;

        fs::create_dir_all(&link.usual).unwrap();
        assert!(is_refused());
        link.remove().unwrap();
        fs::remove_dir(&link.usual).unwrap();

        symlink("other", &link.usual).unwrap();
        assert!(is_refused());
        link.remove().unwrap();
        assert_eq!(fs::read_link(&link.usual).unwrap(), Path::new("other"));
    }

    #[test]
    fn only_the_paths_of_add_ons_have_a_counterpart() {
        let paths = Paths::of(Path::new("/data"));
        let of = |path: &str| counterpart(Path::new(path), &paths);
        assert_eq!(of("/etc/cni/net.d/"), Some(paths.cni_conf.clone()));
        assert_eq!(of("/run/k3s/containerd/containerd.sock"), Some(paths.containerd_socket()));
        assert_eq!(of("/etc"), None);
    }

    #[test]
    fn a_path_misses_only_what_the_node_uses() {
        let root = tempfile::tempdir().unwrap();
        let link = link_in(root.path());
        let paths = Paths { run: root.path().join("run"), ..Paths::of(root.path()) };
        assert!(misses(&link.usual, &link.own, &paths));
        link.create().unwrap();
        assert!(!misses(&link.usual, &link.own, &paths));

        let runtime = paths.run.join("containerd");
        fs::create_dir_all(&runtime).unwrap();
        assert!(!misses(&link.usual, &runtime, &paths));
        fs::write(paths.containerd_socket(), "").unwrap();
        assert!(misses(&link.usual, &runtime, &paths));
    }
}
