//! Closes the kubelet's directories to other users of the machine, wherever they are and whoever created them.
//!
//! Files in volumes are readable for everybody, because containers run as any user. Only the directories above them
//! protect them.

use std::path::Path;

use skiff_base::error::ErrorChain;
use skiff_base::fs::restricted_dir;
use skiff_cri::paths::Paths;

/// Closes all directories. Failures are logged: a node has to start on a full disk too.
pub fn close_all(data_dir: &Path, paths: &Paths) {
    let state = paths.run.join("containerd");
    let modes = [
        (data_dir.join("agent"), 0o700),
        (paths.pods(), 0o700),
        (paths.containerd.clone(), 0o700),
        // The group is for log collectors, as upstream has it.
        (paths.pod_logs.clone(), 0o750),
        // Pods with a user namespace reach their root file system through these.
        (paths.run.clone(), 0o711),
        (state.clone(), 0o711),
        // It has the shared memory of pods. Older versions of containerd leave it open.
        (state.join("io.containerd.grpc.v1.cri"), 0o700),
    ];

    for (path, mode) in modes {
        if let Err(error) = restricted_dir(&path, mode) {
            tracing::error!(error = %ErrorChain(&error), "cannot close a directory to other users");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn existing_directories_outside_the_data_directory_are_closed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let paths = Paths { kubelet: at("kubelet"), pod_logs: at("logs"), run: at("run"), ..Paths::of(&at("data")) };
        for name in ["kubelet/pods", "logs"] {
            std::fs::create_dir_all(at(name)).unwrap();
            std::fs::set_permissions(at(name), PermissionsExt::from_mode(0o755)).unwrap();
        }

        close_all(&at("data"), &paths);
        let mode = |name: &str| at(name).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(["kubelet/pods", "logs", "data/agent"].map(mode), [0o700, 0o750, 0o700]);
    }
}
