//! A volume whose data outlives its pod or comes from a driver: a PersistentVolume, or its inline counterpart.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::ownership::Owner;
use super::{MountedVolume, VolumeError, blocking, fs_group};
use crate::context::Context;
use crate::remote::pin;
use skiff_client::ObjectEvent;
use skiff_object::kind::SECRET;
use skiff_object::{Status, TreePath};
use skiff_pod::spec::volume::{CsiSource, IscsiSource, NfsSource, SecretRef};
use skiff_pod::spec::{NodePod, Volume};
use skiff_volume_api::replicated;

/// In the pod's directory. Backup tools find raw block volumes here.
pub(crate) const DEVICES_DIR: &str = "volumeDevices";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Of the PersistentVolume, or of the inline volume.
    pub name: String,
    /// `None` for an inline volume.
    pub claim: Option<String>,
    pub source: Source,
    /// `volumeMode: Block`.
    pub is_block: bool,
    /// `ReadWriteOncePod`.
    pub is_exclusive: bool,
    pub access_modes: Vec<String>,
    pub read_only: bool,
    pub mount_options: Vec<String>,
    /// Supplemental group for access to the volume.
    pub group: Option<i64>,
}

/// Supported volume types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    HostPath { path: PathBuf, kind: String },
    Local { path: PathBuf, fs_type: String },
    Nfs(NfsSource),
    Iscsi(IscsiSource),
    Csi(CsiSource),
}

impl Source {
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::HostPath { .. } | Self::Local { .. } => false,
            Self::Nfs(source) => source.read_only,
            Self::Iscsi(source) => source.read_only,
            Self::Csi(source) => source.read_only,
        }
    }
}

impl Wanted {
    pub fn of_pod(volume: &Volume) -> Option<Self> {
        let nfs = volume.nfs.as_deref().cloned().map(Source::Nfs);
        let iscsi = volume.iscsi.as_deref().cloned().map(Source::Iscsi);
        let source = nfs.or(iscsi).or(volume.csi.as_deref().cloned().map(Source::Csi))?;
        let read_only = source.is_read_only();
        Some(Self::inline(&volume.name, source, read_only))
    }

    pub(crate) fn inline(name: &str, source: Source, read_only: bool) -> Self {
        Self {
            name: name.to_owned(),
            claim: None,
            source,
            is_block: false,
            is_exclusive: false,
            access_modes: Vec::new(),
            read_only,
            mount_options: Vec::new(),
            group: None,
        }
    }

    pub(crate) fn mounted_at(&self, path: PathBuf) -> MountedVolume {
        // Others than pods use these files, and would lose their access.
        let is_foreign = matches!(self.source, Source::HostPath { .. } | Source::Nfs(_));
        MountedVolume {
            read_only: self.read_only,
            is_device: self.is_block,
            group: self.group,
            may_relabel: !is_foreign && !self.read_only,
            ..MountedVolume::at(path)
        }
    }

    /// As [`Self::mounted_at`], for a volume whose files are in `directory` on this node.
    pub(crate) fn in_directory(&self, directory: &Path, path: PathBuf) -> MountedVolume {
        // A replicated volume has a file system of its own.
        let local_directory = replicated::name_in(directory).is_none().then(|| directory.into());
        MountedVolume { local_directory, ..self.mounted_at(path) }
    }

    /// `None` if no `fsGroup` is to be applied.
    pub fn owner(&self, pod: &NodePod) -> Option<Owner> {
        let policy = pod.spec.security_context.fs_group_change_policy.as_deref();
        let group = fs_group(pod).filter(|_| !self.read_only)?;
        Some(Owner { group, only_on_root_mismatch: policy == Some("OnRootMismatch") })
    }

    /// Links the device of a raw block volume into the pod's directory, and pins it.
    pub(crate) async fn link_device(
        &self,
        ctx: &Context,
        pod: &NodePod,
        plugin: &str,
        device: &Path,
    ) -> Result<(), VolumeError> {
        let dir = ctx.paths.pod(pod.uid()).join(DEVICES_DIR);
        let device = device.to_owned();
        let lock = ctx.volume_locks.lock(&dir.to_string_lossy()).await;
        let set_up = move |link: &Path| {
            let _alone = lock;
            // The link is the record of an earlier pin, so it must not be missing for a moment.
            if !fs::read_link(link).is_ok_and(|present| present == device) {
                fs::create_dir_all(link.parent().unwrap_or(link))?;
                let _ = fs::remove_file(link);
                symlink(device, link)?;
            }
            Ok(pin::hold(link))
        };

        // A machine without loop devices can still use the volume.
        if let Err(error) = blocking(&dir.join(plugin).join(&self.name), set_up).await? {
            let message = format!(
                "cannot pin volume {:?} with a loop device, so another disk can get its number if it disappears: {error}",
                self.name
            );
            ctx.recorder.record(ObjectEvent::warning(pod.reference(None), "FailedMapVolume", message));
        }
        Ok(())
    }

    /// The values of a Secret that the source names; none without a reference.
    pub async fn secret(
        &self,
        ctx: &Context,
        pod: &NodePod,
        reference: Option<&SecretRef>,
    ) -> Result<BTreeMap<String, String>, Status> {
        let Some(reference) = reference else { return Ok(BTreeMap::new()) };
        // Only a PersistentVolume can name another namespace.
        let is_elsewhere = self.claim.is_some() && !reference.namespace.is_empty();
        let namespace = if is_elsewhere { &reference.namespace } else { pod.namespace() };
        let secret = ctx.client.get(&SECRET, namespace, &reference.name).await?.tree();

        let mut values = BTreeMap::new();
        for (key, value) in secret.map("data").into_iter().flatten() {
            let text = value.as_str().and_then(|value| String::from_utf8(BASE64.decode(value).ok()?).ok());
            let binary = || Status::internal(format!("key {key} of Secret {namespace}/{} is not text", reference.name));
            values.insert(key.to_string(), text.ok_or_else(binary)?);
        }
        Ok(values)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    #[test]
    fn only_writable_volumes_that_belong_to_pods_are_relabeled() {
        let local = Source::Local { path: "/disk".into(), fs_type: String::new() };
        for (source, read_only, expected) in [
            (local.clone(), false, true),
            (local, true, false),
            (Source::Iscsi(IscsiSource::default()), false, true),
            (Source::Csi(CsiSource::default()), false, true),
            (Source::Nfs(NfsSource::default()), false, false),
            (Source::HostPath { path: "/etc".into(), kind: String::new() }, false, false),
        ] {
            let wanted = Wanted::inline("v", source, read_only);
            assert_eq!(wanted.mounted_at("/v".into()).may_relabel, expected, "{wanted:?}");
        }
    }

    #[test]
    fn only_a_writable_volume_is_given_to_the_fs_group() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        // The process may always set its own group.
        let spec = format!(r#"{{"spec": {{"securityContext": {{"fsGroup": {}}}}}}}"#, file.metadata().unwrap().gid());
        let pod = NodePod::parse(spec.as_bytes()).unwrap();

        for (read_only, mode) in [(true, 0o600), (false, 0o660)] {
            let wanted = Wanted::inline("v", Source::Csi(CsiSource::default()), read_only);
            if let Some(owner) = wanted.owner(&pod) {
                crate::ownership::give_at(dir.path(), owner).unwrap();
            }
            assert_eq!(file.metadata().unwrap().mode() & 0o777, mode);
        }
    }
}
