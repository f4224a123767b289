//! Makes the kubelet's directory appear at `/var/lib/kubelet`, which the charts of drivers and backup tools mount.
//! Also decides which of the [`usual_paths`] of other add-ons lead to this node.
//!
//! It is a symbolic link. Unlike a mount it outlives a reboot, and the cleanup scripts of other distributions, which
//! unmount and delete by that path, do not reach through it.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::config::Config;
use skiff_cri::paths::DEFAULT_DATA_DIR;
use skiff_cri::usual_paths::{self, Link};
use skiff_volumes::mounts;

pub const USUAL_ROOT: &str = "/var/lib/kubelet";
/// Relative, so that it also works where a container has mounted the host's root.
const LINK_TARGET: &str = "skiff/agent/kubelet";

/// Directories that pods create by mounting them, with or without a kubelet.
const OF_PODS: [&str; 5] = ["plugins", skiff_cri::plugin::REGISTRY, "pods", "device-plugins", "pod-resources"];

#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("{} is not skiff's", .0.display())]
    Foreign(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Returns the kubelet's directory as plugins know it. Blocks.
pub fn plugin_root(config: &Config) -> PathBuf {
    let root = config.paths().kubelet;
    if config.data_dir != Path::new(DEFAULT_DATA_DIR) || config.root_dir.is_some() {
        return root;
    }
    match link(Path::new(USUAL_ROOT), &root, Path::new(LINK_TARGET)) {
        Ok(()) => USUAL_ROOT.into(),
        Err(error) => {
            tracing::warn!(
                %error,
                "cannot link {USUAL_ROOT} to {}: for CSI drivers, remove it and restart skiff, or give them that directory",
                root.display()
            );
            root
        }
    }
}

/// Must run before containerd starts: with an external CNI plugin, that reads the usual directories themselves.
pub(crate) fn link_usual_paths(config: &Config) {
    if config.data_dir != Path::new(DEFAULT_DATA_DIR) {
        return;
    }
    let cni = usual_paths::cni();
    let directories = if config.has_external_cni {
        cni.iter().rev().try_for_each(Link::remove)
    } else {
        // A containerd of the host cannot start its CRI plugin with a link that leads nowhere.
        cni.iter().try_for_each(|link| fs::create_dir_all(&link.own).and_then(|()| link.create()))
    };
    // No warning: most nodes have no such add-on, and a pod that mounts the path gets an Event.
    if let Err(error) = directories {
        tracing::info!(%error, "leaving /opt/cni/bin or /etc/cni/net.d as it is");
    }

    let offers_socket = config.runtime_endpoint.is_none() && !usual_paths::has_docker();
    let socket = usual_paths::socket();
    let changed = if offers_socket { socket.create() } else { socket.remove() };
    if let Err(error) = changed {
        tracing::info!(%error, "leaving {} as it is", socket.usual.display());
    }
}

fn link(usual: &Path, root: &Path, target: &Path) -> Result<(), LinkError> {
    fs::create_dir_all(root)?;
    if usual.canonicalize().ok() == Some(root.canonicalize()?) {
        return Ok(());
    }

    match fs::symlink_metadata(usual) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (),
        Err(error) => return Err(error.into()),
        Ok(meta) if !meta.is_dir() => return Err(LinkError::Foreign(usual.to_owned())),
        Ok(_) => {
            check_unowned(usual)?;
            merge(usual, root)?;
        }
    }

    // The relative path is wrong if the parent is a link itself.
    let is_beside = usual.with_file_name(target).canonicalize().ok() == Some(root.canonicalize()?);
    Ok(symlink(if is_beside { target } else { root }, usual)?)
}

/// Fails unless the directory has only what the pods of drivers have put there under an older skiff.
fn check_unowned(usual: &Path) -> Result<(), LinkError> {
    if let Some(point) = mounts::mounted_in(usual)?.pop() {
        return Err(LinkError::Foreign(point));
    }
    for entry in fs::read_dir(usual)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_known = entry.file_type()?.is_dir() && OF_PODS.iter().any(|known| name == *known);
        let has_pods = is_known && name == "pods" && fs::read_dir(entry.path())?.next().is_some();
        if !is_known || has_pods || entry.path().join("kubelet.sock").exists() {
            return Err(LinkError::Foreign(entry.path()));
        }
    }
    Ok(())
}

/// Moves the entries of `from` into `to`, and removes it. Running pods keep the directories that are moved as a whole.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        let is_taken = fs::read_dir(&target).is_ok_and(|mut entries| entries.next().is_some());
        if is_taken && entry.file_type()?.is_dir() {
            merge(&entry.path(), &target)?;
        } else {
            fs::rename(entry.path(), target)?;
        }
    }
    fs::remove_dir(from)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    /// The usual path with these files, and the root, which has a pod.
    fn machine(files: &[&str]) -> (tempfile::TempDir, PathBuf, PathBuf) {
        let lib = tempfile::tempdir().unwrap();
        let usual = lib.path().join("kubelet");
        let root = lib.path().join(LINK_TARGET);
        fs::create_dir_all(root.join("pods/own")).unwrap();
        for file in files {
            fs::create_dir_all(usual.join(file).parent().unwrap()).unwrap();
            fs::write(usual.join(file), "").unwrap();
        }
        (lib, usual, root)
    }

    #[test]
    fn the_link_is_made_once() {
        let (_lib, usual, root) = machine(&[]);
        for _ in 0..2 {
            link(&usual, &root, Path::new(LINK_TARGET)).unwrap();
            assert_eq!(fs::read_link(&usual).unwrap(), Path::new(LINK_TARGET));
        }
    }

    #[test]
    fn the_directories_of_a_running_driver_move_along() {
        let (_lib, usual, root) = machine(&["plugins/nfs/csi.sock", "plugins_registry/nfs-reg.sock"]);
        fs::create_dir(usual.join("pods")).unwrap();
        let inode = || fs::metadata(usual.join("plugins_registry")).unwrap().ino();
        let before = inode();

        link(&usual, &root, Path::new(LINK_TARGET)).unwrap();
        assert!(root.join("plugins/nfs/csi.sock").exists() && usual.join("pods/own").exists());
        assert_eq!(inode(), before);
    }

    #[test]
    fn the_files_of_another_kubelet_stay_where_they_are() {
        for file in ["cpu_manager_state", "pods/other/etc-hosts", "device-plugins/kubelet.sock"] {
            let (_lib, usual, root) = machine(&["plugins/a", file]);
            assert!(matches!(link(&usual, &root, Path::new(LINK_TARGET)), Err(LinkError::Foreign(_))), "{file}");
            assert!(usual.join("plugins/a").exists() && !root.join("plugins").exists());
        }
    }
}
