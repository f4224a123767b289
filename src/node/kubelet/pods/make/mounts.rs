//! Mounts of a container: volumes, `/etc/hosts` and the termination message file.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use k8s_cri::v1::{Device, Mount, MountPropagation};

use crate::pods::expand::{self, Budget, TooLarge};
use skiff_cri::paths::Paths;
use skiff_pod::spec::container::VolumeDevice;
use skiff_pod::spec::{Container, NodePod, VolumeMount};
use skiff_volumes::mounts::{share, supports_labels};
use skiff_volumes::{Mounted, subpath};

/// Maximum length of termination messages. Of longer files, the end is used.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("cannot find volume {volume:?} to mount into container {container:?}")]
    NoVolume { volume: String, container: String },
    #[error("cannot find volume {volume:?} to pass into container {container:?}")]
    NoDevice { volume: String, container: String },
    #[error("volume {volume:?} requested recursive read-only mode, but {why}")]
    RecursiveReadOnly { volume: String, why: String },
    /// The cause is only logged, since it could reveal files of the host.
    #[error("failed to prepare subPath for volumeMount {volume:?} of container {container:?}")]
    SubPath { volume: String, container: String },
    #[error("missing value for {names}")]
    Expression { names: String },
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    #[error("cannot make the mount of {} shared: {source}", path.display())]
    Share { path: PathBuf, source: io::Error },
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

/// Inputs of a container's mounts besides its specification.
pub(crate) struct MountInputs<'a> {
    pub attempt: u32,
    pub volumes: &'a Mounted,
    pub env: &'a BTreeMap<String, String>,
    pub paths: &'a Paths,
    /// The content of `/etc/hosts`.
    pub hosts: &'a str,
    /// Whether the runtime supports `recursiveReadOnly`.
    pub recursive_read_only: bool,
}

/// Prepares all mounts of a container. Blocks on file I/O.
pub(crate) fn of_container(
    pod: &NodePod,
    container: &Container,
    around: &MountInputs,
) -> Result<Vec<Mount>, MountError> {
    let mut mounts = prepare(pod, container, around)?;
    for mount in mounts.iter_mut().filter(|mount| mount.selinux_relabel) {
        mount.selinux_relabel = supports_labels(mount.host_path.as_ref());
    }
    Ok(mounts)
}

fn prepare(pod: &NodePod, container: &Container, around: &MountInputs) -> Result<Vec<Mount>, MountError> {
    let MountInputs { attempt, volumes, env, paths, hosts, recursive_read_only } = *around;
    let no_volume = |name: &str| MountError::NoVolume { volume: name.to_owned(), container: container.name.clone() };
    let dir = paths.pod(pod.uid());
    let mut mounts = Vec::new();
    for (index, mount) in container.volume_mounts.iter().enumerate() {
        let volume = volumes.get(&mount.name).filter(|volume| !volume.is_device);
        let volume = volume.ok_or_else(|| no_volume(&mount.name))?;
        let sub_path = sub_path(mount, env)?;
        let host_path = if sub_path.is_empty() {
            volume.path.clone()
        } else {
            let target = dir.join("volume-subpaths").join(&mount.name).join(&container.name).join(index.to_string());
            subpath::prepare(&volume.path, &sub_path, &target).map_err(|error| {
                tracing::warn!(pod = %pod.display(), volume = mount.name, sub_path, %error, "cannot prepare a subPath");
                MountError::SubPath { volume: mount.name.clone(), container: container.name.clone() }
            })?
        };
        if propagation(mount) != MountPropagation::PropagationPrivate {
            share(&host_path).map_err(|source| MountError::Share { path: host_path.clone(), source })?;
        }
        mounts.push(Mount {
            container_path: absolute(&mount.mount_path),
            host_path: host_path.to_string_lossy().into_owned(),
            readonly: mount.read_only || volume.read_only,
            recursive_read_only: is_recursive(mount, recursive_read_only)?,
            propagation: propagation(mount).into(),
            selinux_relabel: volume.may_relabel,
            ..Default::default()
        });
    }
    let has = |path: &str| container.volume_mounts.iter().any(|mount| absolute(&mount.mount_path) == path);
    if !has("/etc/hosts") {
        let path = dir.join("etc-hosts");
        write(&path, hosts.as_bytes(), 0o644)?;
        mounts.push(plain("/etc/hosts", &path));
    }
    let message_path = message_path(container);
    if !message_path.is_empty() && !has(&message_path) {
        let path = dir.join("containers").join(&container.name).join(format!("message-{attempt}"));
        write(&path, b"", 0o666)?;
        mounts.push(plain(&message_path, &path));
    }
    Ok(mounts)
}

/// Block devices of a container (`volumeDevices`).
pub fn devices(container: &Container, volumes: &Mounted) -> Result<Vec<Device>, MountError> {
    let one = |device: &VolumeDevice| {
        let volume = volumes.get(&device.name).filter(|volume| volume.is_device);
        let missing = || MountError::NoDevice { volume: device.name.clone(), container: container.name.clone() };
        let volume = volume.ok_or_else(missing)?;
        Ok(Device {
            container_path: absolute(&device.device_path),
            host_path: volume.path.to_string_lossy().into_owned(),
            permissions: if volume.read_only { "r" } else { "mrw" }.into(),
        })
    };
    container.volume_devices.iter().map(one).collect()
}

/// Resolves `recursiveReadOnly`.
fn is_recursive(mount: &VolumeMount, is_supported: bool) -> Result<bool, MountError> {
    let refuse = |why: &str| Err(MountError::RecursiveReadOnly { volume: mount.name.clone(), why: why.to_owned() });
    let mode = mount.recursive_read_only.as_deref().unwrap_or("Disabled");
    match mode {
        "Disabled" => Ok(false),
        _ if !mount.read_only => refuse("it is not read-only"),
        _ if propagation(mount) != MountPropagation::PropagationPrivate => {
            refuse("it is not compatible with mount propagation")
        }
        "Enabled" if !is_supported => refuse("it is not supported by the runtime"),
        _ => Ok(is_supported),
    }
}

/// Empty if the container has no termination message. A relative path begins at the root, as that of a volume does.
pub(crate) fn message_path(container: &Container) -> String {
    match container.termination_message_path.as_str() {
        "" => String::new(),
        path => absolute(path),
    }
}

fn plain(container_path: &str, host_path: &Path) -> Mount {
    Mount {
        container_path: container_path.into(),
        host_path: host_path.to_string_lossy().into_owned(),
        selinux_relabel: true,
        ..Default::default()
    }
}

fn write(path: &Path, content: &[u8], mode: u32) -> Result<(), MountError> {
    let write = || {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        fs::write(path, content)?;
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
    };
    write().map_err(|source| MountError::Write { path: path.to_owned(), source })
}

fn sub_path(mount: &VolumeMount, env: &BTreeMap<String, String>) -> Result<String, MountError> {
    if mount.sub_path_expr.is_empty() {
        return Ok(mount.sub_path.clone());
    }
    // An empty value could mount a parent directory or the whole volume.
    let has_value = |name: &str| env.get(name).is_some_and(|value| !value.is_empty());
    let mut missing: Vec<&str> = expand::references(&mount.sub_path_expr).filter(|name| !has_value(name)).collect();
    missing.sort();
    missing.dedup();
    match missing.is_empty() {
        true => Ok(Budget::for_sub_path().expand(&mount.sub_path_expr, |name| env.get(name).map(String::as_str))?),
        false => Err(MountError::Expression { names: missing.join(", ") }),
    }
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

fn propagation(mount: &VolumeMount) -> MountPropagation {
    match mount.mount_propagation.as_deref() {
        Some("HostToContainer") => MountPropagation::PropagationHostToContainer,
        Some("Bidirectional") => MountPropagation::PropagationBidirectional,
        _ => MountPropagation::PropagationPrivate,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use skiff_volumes::MountedVolume;

    #[test]
    fn a_sub_path_needs_a_value_for_each_of_its_variables() {
        let env = BTreeMap::from([("A".to_owned(), "1".to_owned()), ("EMPTY".to_owned(), String::new())]);
        let path = |expression: &str| {
            sub_path(&VolumeMount { sub_path_expr: expression.into(), ..VolumeMount::default() }, &env)
        };
        assert_eq!(path("a/$(A)").unwrap(), "a/1");
        assert!(matches!(path(&"$(A)".repeat(4097)), Err(MountError::TooLarge(_))));
        assert_eq!(path("$(NO)/$(EMPTY)").unwrap_err().to_string(), "missing value for EMPTY, NO");
    }

    #[test]
    fn read_only_goes_as_deep_as_the_runtime_can() {
        let is_deep = |mode: &str, read_only, is_supported| {
            let recursive_read_only = Some(mode.to_owned());
            is_recursive(&VolumeMount { recursive_read_only, read_only, ..VolumeMount::default() }, is_supported).ok()
        };
        assert_eq!(is_deep("Disabled", false, true), Some(false));
        assert_eq!((is_deep("IfPossible", true, true), is_deep("IfPossible", true, false)), (Some(true), Some(false)));
        assert_eq!((is_deep("Enabled", true, true), is_deep("Enabled", true, false)), (Some(true), None));
        assert_eq!(is_deep("Enabled", false, true), None);
    }

    #[test]
    fn the_pods_own_files_are_relabeled_but_not_those_of_the_host() {
        let mounts = ["own", "host"].map(|name| json!({"name": name, "mountPath": name}));
        let container = json!({"name": "c", "volumeMounts": mounts, "terminationMessagePath": "/message"});
        let pod = json!({"metadata": {"uid": "u"}, "spec": {"containers": [container]}});
        let pod: NodePod = serde_json::from_value(pod).unwrap();
        let volume = |may_relabel| MountedVolume { may_relabel, ..MountedVolume::at("/x".into()) };
        let dir = tempfile::tempdir().unwrap();
        let around = MountInputs {
            attempt: 0,
            volumes: &Mounted::from([("own".to_owned(), volume(true)), ("host".to_owned(), volume(false))]),
            env: &BTreeMap::new(),
            paths: &Paths::of(dir.path()),
            hosts: "127.0.0.1 localhost",
            recursive_read_only: false,
        };

        let made = prepare(&pod, &pod.spec.containers[0], &around).unwrap();
        let relabeled = made.iter().filter(|mount| mount.selinux_relabel).map(|mount| mount.container_path.as_str());
        assert_eq!(relabeled.collect::<Vec<_>>(), ["/own", "/etc/hosts", "/message"]);
    }

    #[test]
    fn relative_paths_begin_at_the_root() {
        let devices_of = json!([{"name": "v", "devicePath": "dev/x"}]);
        let container: Container =
            serde_json::from_value(json!({"terminationMessagePath": "tmp/last", "volumeDevices": devices_of})).unwrap();
        let volume = MountedVolume { is_device: true, ..MountedVolume::at("/dev/sdb".into()) };

        assert_eq!(message_path(&container), "/tmp/last");
        assert_eq!(message_path(&Container::default()), "");
        assert_eq!(
            devices(&container, &Mounted::from([("v".to_owned(), volume)])).unwrap()[0].container_path,
            "/dev/x"
        );
    }

    #[test]
    fn a_block_volume_is_a_device_and_no_mount() {
        let container: Container =
            serde_json::from_value(json!({"volumeDevices": [{"name": "v", "devicePath": "/dev/x"}]})).unwrap();
        let made = |is_device, read_only| {
            let volume = MountedVolume { is_device, read_only, ..MountedVolume::at("/dev/sdb".into()) };
            devices(&container, &Mounted::from([("v".to_owned(), volume)]))
                .map(|devices| devices[0].permissions.clone())
        };
        assert_eq!((made(true, false).unwrap(), made(true, true).unwrap()), ("mrw".into(), "r".into()));
        assert!(made(false, false).is_err());
    }

    #[test]
    fn volumes_that_show_api_data_are_read_only() {
        let volumes = json!([
            {"name": "a", "configMap": {"name": "a"}}, {"name": "b", "secret": {"secretName": "b"}},
            {"name": "c", "projected": {"sources": []}}, {"name": "d", "downwardAPI": {"items": []}},
            {"name": "e", "emptyDir": {}},
        ]);
        let mounts: Vec<_> = ["a", "b", "c", "d", "e"].map(|name| json!({"name": name, "mountPath": name})).into();
        let pod: NodePod = serde_json::from_value(json!({
            "metadata": {"uid": "u"}, "spec": {"volumes": volumes, "containers": [{"name": "main", "volumeMounts": mounts}]},
        }))
        .unwrap();
        let mounted = |volume: &skiff_pod::spec::Volume| {
            let on_host = MountedVolume { read_only: volume.shows_api_data(), ..MountedVolume::at("/x".into()) };
            (volume.name.clone(), on_host)
        };
        let mounted: Mounted = pod.spec.volumes.iter().map(mounted).collect();
        let dir = tempfile::tempdir().unwrap();
        let (env, paths) = (BTreeMap::new(), Paths::of(dir.path()));
        let around = MountInputs {
            attempt: 0,
            volumes: &mounted,
            env: &env,
            paths: &paths,
            hosts: "",
            recursive_read_only: false,
        };
        let made = of_container(&pod, &pod.spec.containers[0], &around).unwrap();
        let read_only: Vec<&str> =
            made.iter().filter(|mount| mount.readonly).map(|mount| mount.container_path.as_str()).collect();
        assert_eq!(read_only, ["/a", "/b", "/c", "/d"]);
    }
}
