//! Who has which device. There are two sources, so that the loss of one gives no device to two pods.
//!
//! A file in the pod's directory reserves devices from before its sandbox until it has ended, across reboots. An annotation
//! of each container says what that one really has.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};

use k8s_cri::v1::ContainerState;
use serde::{Deserialize, Serialize};

use super::host::Identity;
use crate::context::Context;
use crate::dra::usage::ClaimedDevice;
use crate::pods::make::names;
use skiff_base::fs::{self, FileError};
use skiff_base::service::Scope;
use skiff_cri::client::CriResult;
use skiff_object::StringMap;

pub const FILE: &str = "devices.json";
pub const ANNOTATION: &str = "io.skiff.container.devices";
/// In the directory of the device plugins, where a kubelet has left it whose containers skiff has adopted.
const UPSTREAM_CHECKPOINT: &str = "kubelet_internal_checkpoint";

/// Devices that are reserved for a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    pub container: String,
    pub resource: String,
    pub ids: Vec<String>,
    /// The plugin's answer, encoded. Some plugins answer only once.
    pub access: Vec<u8>,
    /// When the plugin last vouched for it.
    pub boot_id: String,
}

/// What a container was created with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// By resource.
    pub ids: BTreeMap<String, Vec<String>>,
    /// Of its host devices.
    pub nodes: BTreeSet<Identity>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claimed: Vec<ClaimedDevice>,
}

/// A container that has not exited.
pub struct Live {
    pub id: String,
    pub pod_uid: String,
    pub name: String,
    pub granted: Granted,
}

pub struct Holders {
    /// By the UID of the pod.
    pub assignments: BTreeMap<String, Vec<Assignment>>,
    pub live: Vec<Live>,
}

impl Granted {
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.claimed.is_empty()
    }

    pub fn of(annotations: &HashMap<String, String>) -> Self {
        annotations.get(ANNOTATION).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }
}

impl Holders {
    pub async fn read(ctx: &Context) -> CriResult<Self> {
        let mut containers = ctx.cri.containers(&StringMap::new()).await?;
        containers.retain(|container| container.state() != ContainerState::ContainerExited);
        let live = containers.into_iter().map(|container| {
            let label = |name: &str| container.labels.get(name).cloned().unwrap_or_default();
            let (pod_uid, name) = (label(names::POD_UID), label(names::CONTAINER_NAME));
            Live { granted: Granted::of(&container.annotations), id: container.id, pod_uid, name }
        });
        let mut live: Vec<Live> = live.collect();

        let pods = ctx.paths.pods();
        let checkpoint = super::plugins::dir(ctx).join(UPSTREAM_CHECKPOINT);
        Ok(Scope::blocking(move || {
            add_upstream(&checkpoint, &mut live);
            let dirs = std::fs::read_dir(pods).into_iter().flatten().flatten();
            let each = dirs.map(|dir| (dir.file_name().to_string_lossy().into_owned(), read(&dir.path())));
            Self { assignments: each.collect(), live }
        })
        .await)
    }

    /// Those of all pods but `except`.
    pub(crate) fn taken(&self, resource: &str, except: &str) -> BTreeSet<&String> {
        let reserved = self.assignments.iter().filter(|(uid, _)| *uid != except).flat_map(|(_, all)| all);
        let reserved = reserved.filter(|assignment| assignment.resource == resource).flat_map(|it| &it.ids);
        let used = self.live.iter().filter(|live| live.pod_uid != except).filter_map(|it| it.granted.ids.get(resource));
        reserved.chain(used.flatten()).collect()
    }
}

/// Blocks. A damaged file counts as empty: the pod's containers get devices anew when they start.
pub fn read(pod_dir: &Path) -> Vec<Assignment> {
    let file = pod_dir.join(FILE);
    match std::fs::read(&file).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        Ok(assignments) => assignments,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Vec::new(),
        Err(error) => {
            tracing::warn!(file = %file.display(), %error, "cannot read the devices of a pod; running containers keep theirs");
            Vec::new()
        }
    }
}

/// Blocks.
pub fn write(pod_dir: PathBuf, assignments: &[Assignment]) -> Result<(), FileError> {
    // The write says what is wrong if this fails.
    let _ = std::fs::create_dir_all(&pod_dir);
    fs::write_atomic(&pod_dir.join(FILE), skiff_object::tree::to_tree(&assignments).to_string().as_bytes(), 0o600)
}

fn add_upstream(checkpoint: &Path, live: &mut [Live]) {
    let json = std::fs::read(checkpoint).unwrap_or_default();
    let checkpoint: serde_json::Value = serde_json::from_slice(&json).unwrap_or_default();

    for entry in checkpoint["Data"]["PodDeviceEntries"].as_array().into_iter().flatten() {
        let is_holder = |live: &&mut Live| entry["PodUID"] == live.pod_uid && entry["ContainerName"] == live.name;
        let by_numa_node = BTreeMap::<String, Vec<String>>::deserialize(&entry["DeviceIDs"]).unwrap_or_default();
        if let (Some(live), Some(resource)) = (live.iter_mut().find(is_holder), entry["ResourceName"].as_str()) {
            live.granted
                .ids
                .entry(resource.to_owned())
                .or_insert_with(|| by_numa_node.into_values().flatten().collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopted_containers_keep_the_devices_of_upstreams_checkpoint() {
        let entry = |uid, id| serde_json::json!({"PodUID": uid, "ContainerName": "c", "ResourceName": "a.io/gpu", "DeviceIDs": {"-1": [id]}});
        let checkpoint = serde_json::json!({"Data": {"PodDeviceEntries": [entry("runs", "0"), entry("ended", "1")]}});
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, checkpoint.to_string()).unwrap();

        let mut live =
            vec![Live { id: "".into(), pod_uid: "runs".into(), name: "c".into(), granted: Granted::default() }];
        add_upstream(file.path(), &mut live);
        let holders = Holders { assignments: BTreeMap::new(), live };
        assert_eq!(Vec::from_iter(holders.taken("a.io/gpu", "new")), ["0"]);
    }
}
