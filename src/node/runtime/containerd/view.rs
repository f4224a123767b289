//! Mounts images read-only, as views of their snapshots.
//!
//! A view prevents garbage collection of the image's layers until it is released, even if the image is deleted.

use std::path::Path;

use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::snapshots::{MountsRequest, RemoveSnapshotRequest, ViewSnapshotRequest};
use containerd_client::types::Mount;
use nix::mount::{MsFlags, mount};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::store::in_namespace;
use skiff_cri::client::Cri;
use skiff_object::TreePath;

/// Prevents garbage collection of the view.
const KEEP: (&str, &str) = ("containerd.io/gc.root", "skiff");
const USUAL_SNAPSHOTTER: &str = "overlayfs";

#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    #[error("cannot create a view of the image: {}", .0.message())]
    View(#[from] Status),
    #[error("cannot mount a view of the image on {dir}")]
    Mount { dir: String, source: std::io::Error },
}

/// The snapshotter that CRI uses; `None` if the runtime is not containerd.
pub async fn snapshotter(cri: &Cri) -> Option<String> {
    if cri.version("v1").await.ok()?.runtime_name != "containerd" {
        return None;
    }
    let info = cri.status(true).await.ok()?.info;
    let config: skiff_object::Tree = serde_json::from_str(info.get("config")?).unwrap_or_default();
    let filesystems = cri.image_filesystems().await.unwrap_or_default().image_filesystems;
    let mountpoint = filesystems.into_iter().next().and_then(|first| first.fs_id).unwrap_or_default().mountpoint;
    Some(snapshotter_name(&config, &mountpoint).to_owned())
}

/// The verbose status of containerd 1.x contains the snapshotter. That of 2.x does not, but the image file system is
/// the directory of the snapshotter plugin.
fn snapshotter_name<'a>(config: &'a skiff_object::Tree, images_dir: &'a str) -> &'a str {
    let by_dir = images_dir.rsplit('/').next().and_then(|dir| dir.strip_prefix("io.containerd.snapshotter.v1."));
    match config.text("containerd.snapshotter") {
        "" => by_dir.unwrap_or(USUAL_SNAPSHOTTER),
        name => name,
    }
}

/// Mounts a view `key` of the snapshot `chain_id` on the existing directory `dir`.
pub async fn show(channel: Channel, snapshotter: &str, key: &str, chain_id: &str, dir: &Path) -> Result<(), ViewError> {
    let mut snapshots = SnapshotsClient::new(channel);
    let request = ViewSnapshotRequest {
        snapshotter: snapshotter.into(),
        key: key.into(),
        parent: chain_id.into(),
        labels: [(KEEP.0.to_owned(), KEEP.1.to_owned())].into(),
    };
    let mounts = match snapshots.view(in_namespace(request)).await {
        Ok(answer) => answer.into_inner().mounts,
        // Left behind by an interrupted start.
        Err(status) if status.code() == Code::AlreadyExists => {
            let request = MountsRequest { snapshotter: snapshotter.into(), key: key.into() };
            snapshots.mounts(in_namespace(request)).await?.into_inner().mounts
        }
        Err(status) => return Err(status.into()),
    };
    for one in &mounts {
        place(one, dir).map_err(|source| ViewError::Mount { dir: dir.display().to_string(), source })?;
    }
    Ok(())
}

/// Removes the view `key`, which must be unmounted. Succeeds if it does not exist.
pub async fn release(channel: Channel, snapshotter: &str, key: &str) -> Result<(), Status> {
    let request = RemoveSnapshotRequest { snapshotter: snapshotter.into(), key: key.into() };
    match SnapshotsClient::new(channel).remove(in_namespace(request)).await {
        Err(status) if status.code() != Code::NotFound => Err(status),
        _ => Ok(()),
    }
}

/// Always mounts read-only, so that containers cannot change the image.
fn place(what: &Mount, dir: &Path) -> std::io::Result<()> {
    let (flags, data) = split_options(&what.options);
    let source = Some(what.source.as_str());
    if flags.contains(MsFlags::MS_BIND) {
        mount(source, dir, None::<&str>, flags, None::<&str>)?;
        let again = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY | MsFlags::MS_NOEXEC;
        return Ok(mount(source, dir, None::<&str>, again, None::<&str>)?);
    }
    let flags = flags | MsFlags::MS_RDONLY | MsFlags::MS_NOEXEC;
    Ok(mount(source, dir, Some(what.r#type.as_str()), flags, Some(data.as_str()))?)
}

/// Splits mount options into flags and file system data.
fn split_options(options: &[String]) -> (MsFlags, String) {
    let known = |option: &str| match option {
        "ro" => Some(MsFlags::MS_RDONLY),
        "bind" => Some(MsFlags::MS_BIND),
        "rbind" => Some(MsFlags::MS_BIND | MsFlags::MS_REC),
        "rw" => Some(MsFlags::empty()),
        _ => None,
    };
    let flags = options.iter().filter_map(|option| known(option)).fold(MsFlags::empty(), |all, one| all | one);
    let rest: Vec<&str> = options.iter().map(String::as_str).filter(|option| known(option).is_none()).collect();
    (flags, rest.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn the_snapshotter_is_found_in_both_versions_of_containerd() {
        let version_1 = json!({ "containerd": { "snapshotter": "native" } });
        let version_2 = json!({ "containerd": { "defaultRuntimeName": "runc" } });
        let dir = |name: &str| format!("/var/lib/containerd/io.containerd.snapshotter.v1.{name}");
        assert_eq!(snapshotter_name(&version_1, &dir("native")), "native");
        assert_eq!(snapshotter_name(&version_2, &dir("zfs")), "zfs");
        assert_eq!(snapshotter_name(&version_2, "/mnt/images"), "overlayfs");
    }

    #[test]
    fn flags_are_told_from_what_the_file_system_reads() {
        let split = |options: &[&str]| split_options(&options.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(split(&["ro", "rbind"]).0, MsFlags::MS_RDONLY | MsFlags::MS_BIND | MsFlags::MS_REC);
        assert_eq!(split(&["index=off", "lowerdir=/a:/b"]), (MsFlags::empty(), "index=off,lowerdir=/a:/b".into()));
    }
}
