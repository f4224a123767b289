//! `ReadWriteOncePod`: gives a PersistentVolume to one pod of this node at a time.
//!
//! The scheduler does the same for the cluster, but it does not see pods that are created with a `nodeName`, and a pod
//! that was deleted by force may still run. A pod holds a volume with a file in its directory. That outlives this
//! process, and is removed with the pod's volumes once its containers have stopped.

use std::fs;
use std::io;
use std::path::Path;

use parking_lot::Mutex;

use super::{VolumeError, local};

/// In the pod's directory. Not in `volumes`, where backup tools expect one entry for each volume.
pub const DIR: &str = "exclusive-volumes";

/// Makes `pod` the holder of the volume, unless another directory in `pods` holds it. Idempotent and blocking.
pub fn acquire(pods: &Path, pod: &str, volume: &str) -> Result<(), VolumeError> {
    static LOCK: Mutex<()> = Mutex::new(());
    let _alone = LOCK.lock();

    let own = pods.join(pod);
    let failed = |source| VolumeError::Io { path: own.join(DIR), source };
    if holds(&own, volume).map_err(failed)? {
        return Ok(());
    }

    fs::create_dir_all(own.join(DIR)).map_err(failed)?;
    for other in fs::read_dir(pods).map_err(failed)? {
        if holds(&other.map_err(failed)?.path(), volume).map_err(failed)? {
            return Err(VolumeError::InUse);
        }
    }
    fs::write(own.join(DIR).join(volume), "").map_err(failed)
}

fn holds(pod: &Path, volume: &str) -> io::Result<bool> {
    // Pods that upstream's kubelet or an older skiff has started have only the entry of the local volume.
    for dir in [pod.join(DIR), pod.join("volumes").join(local::PLUGIN)] {
        match fs::symlink_metadata(dir.join(volume)) {
            Ok(_) => return Ok(true),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => (),
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_has_one_holder_at_a_time() {
        let pods = tempfile::tempdir().unwrap();
        let acquire = |pod, volume| acquire(pods.path(), pod, volume);

        acquire("a", "pv").unwrap();
        acquire("a", "pv").unwrap();
        acquire("b", "other").unwrap();
        assert!(matches!(acquire("b", "pv"), Err(VolumeError::InUse)));

        fs::remove_dir_all(pods.path().join("a").join(DIR)).unwrap();
        acquire("b", "pv").unwrap();
    }

    #[test]
    fn adopted_pods_keep_their_volumes() {
        let pods = tempfile::tempdir().unwrap();
        fs::create_dir_all(pods.path().join("adopted/volumes").join(local::PLUGIN).join("pv")).unwrap();

        assert!(matches!(acquire(pods.path(), "new", "pv"), Err(VolumeError::InUse)));
        acquire(pods.path(), "adopted", "pv").unwrap();
    }
}
