//! User namespaces: each pod with `hostUsers: false` gets 65,536 IDs of the host that no other pod has.
//!
//! The range is in the file `userns` of the pod's directory, in upstream's format, so adopted pods keep theirs.

use std::collections::BTreeSet;
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use k8s_cri::v1::{ContainerConfig, IdMapping, NamespaceMode, NamespaceOption, PodSandboxConfig, UserNamespace};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use skiff_base::service::Scope;
use skiff_pod::spec::NodePod;

pub const FILE: &str = "userns";
const IDS_PER_POD: u32 = 1 << 16;
/// The administrator may set the pods' IDs apart with an entry for this user.
const SUBORDINATE_IDS: &str = "/etc/subuid";
const SUBORDINATE_GROUP_IDS: &str = "/etc/subgid";
const OWNER: &str = "kubelet";

/// The same for users and groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mapping {
    host_id: u32,
    container_id: u32,
    length: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    uid_mappings: [Mapping; 1],
    gid_mappings: [Mapping; 1],
}

#[derive(Debug, thiserror::Error)]
pub enum UserNamespaceError {
    #[error(
        "can't set `spec.hostUsers: false`, the runtime does not support user namespaces: they need containerd 2 and runc 1.2"
    )]
    Unsupported,
    #[error(
        "all IDs for user namespaces are in use: enlarge the range of {OWNER} in {SUBORDINATE_IDS} and {SUBORDINATE_GROUP_IDS}"
    )]
    Exhausted,
    #[error("{}: {source}; if that file is damaged, delete its pod", path.display())]
    Record { path: PathBuf, source: io::Error },
}

impl Mapping {
    /// The pod's range, which is chosen at the first call.
    pub async fn of(ctx: &Context, pod: &NodePod) -> Result<Self, UserNamespaceError> {
        let lock = ctx.device_locks.lock(FILE).await;
        let (pods, own) = (ctx.paths.pods(), ctx.paths.pod(pod.uid()));
        Scope::blocking(move || {
            let _alone = lock;
            // Without the files, nothing is set apart for anybody.
            let [users, groups] =
                [SUBORDINATE_IDS, SUBORDINATE_GROUP_IDS].map(|path| fs::read_to_string(path).unwrap_or_default());
            allocate(&pods, &own, common_pool(&users, &groups))
        })
        .await
    }

    pub(crate) fn apply_to_sandbox(self, config: &mut PodSandboxConfig) {
        let security = config.linux.get_or_insert_default().security_context.get_or_insert_default();
        self.apply(security.namespace_options.get_or_insert_default());
    }

    /// Its volumes are mapped too, so their files keep the owners that they have without a user namespace.
    pub(crate) fn apply_to_container(self, config: &mut ContainerConfig) {
        let security = config.linux.get_or_insert_default().security_context.get_or_insert_default();
        self.apply(security.namespace_options.get_or_insert_default());
        for mount in &mut config.mounts {
            (mount.uid_mappings, mount.gid_mappings) = (self.to_cri(), self.to_cri());
        }
    }

    fn apply(self, options: &mut NamespaceOption) {
        options.userns_options =
            Some(UserNamespace { mode: NamespaceMode::Pod.into(), uids: self.to_cri(), gids: self.to_cri() });
    }

    fn to_cri(self) -> Vec<IdMapping> {
        vec![IdMapping { host_id: self.host_id, container_id: self.container_id, length: self.length }]
    }
}

/// The host's IDs for pods, in units of [`IDS_PER_POD`]. The first unit is the host's own, and the last has the invalid ID.
fn pool(subordinate_ids: &str) -> Range<u32> {
    let entry =
        subordinate_ids.lines().find_map(|line| line.trim().strip_prefix(OWNER)?.strip_prefix(':')?.split_once(':'));
    let entry = entry.and_then(|(first, count)| Some((first.parse::<u32>().ok()?, count.parse::<u32>().ok()?)));
    let (first, count) = entry.unwrap_or((0, u32::MAX));
    first.div_ceil(IDS_PER_POD).max(1)..first.saturating_add(count) / IDS_PER_POD
}

/// A pod's group IDs are the same numbers as its user IDs, and must not be those of somebody else's groups.
fn common_pool(subordinate_users: &str, subordinate_groups: &str) -> Range<u32> {
    let users = pool(subordinate_users);
    let groups = pool(subordinate_groups);
    users.start.max(groups.start)..users.end.min(groups.end)
}

/// Fails if another pod's record cannot be read: its containers may have any range.
fn allocate(pods: &Path, own: &Path, pool: Range<u32>) -> Result<Mapping, UserNamespaceError> {
    if let Some(mapping) = read(own)? {
        return Ok(mapping);
    }

    let mut taken = BTreeSet::new();
    for dir in fs::read_dir(pods).into_iter().flatten().flatten() {
        if let Some(Mapping { host_id, length, .. }) = read(&dir.path())? {
            taken.extend(host_id / IDS_PER_POD..host_id.saturating_add(length).div_ceil(IDS_PER_POD));
        }
    }

    // Not the first free range: a pod would get the IDs of its predecessor, and with them whatever that has left.
    let start = BuildHasherDefault::<DefaultHasher>::default().hash_one(own) as usize % pool.len().max(1);
    let mut units = pool.clone().skip(start).chain(pool);
    let free = units.find(|unit| !taken.contains(unit)).ok_or(UserNamespaceError::Exhausted)?;

    let mapping = Mapping { host_id: free * IDS_PER_POD, container_id: 0, length: IDS_PER_POD };
    let json = skiff_object::tree::to_tree(&Record { uid_mappings: [mapping], gid_mappings: [mapping] }).to_string();
    let path = own.join(FILE);
    let write = |()| skiff_base::fs::write_atomic(&path, json.as_bytes(), 0o600).map_err(|error| error.into_parts().2);
    let written = fs::create_dir_all(own).and_then(write);
    written.map(|()| mapping).map_err(|source| UserNamespaceError::Record { path, source })
}

fn read(pod_dir: &Path) -> Result<Option<Mapping>, UserNamespaceError> {
    let path = pod_dir.join(FILE);
    match fs::read(&path).and_then(|json| Ok(serde_json::from_slice::<Record>(&json)?)) {
        Ok(record) => Ok(Some(record.uid_mappings[0])),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(source) => Err(UserNamespaceError::Record { path, source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_pods_have_the_same_ids() {
        let pods = tempfile::tempdir().unwrap();
        let first_id = |pod: &str| {
            let allocated =
                allocate(pods.path(), &pods.path().join(pod), pool("user:100000:65536\nkubelet:131072:131072\n"));
            allocated.map(|mapping| mapping.host_id).map_err(|error| error.to_string())
        };
        let [a, b, again] = ["a", "b", "a"].map(|pod| first_id(pod).unwrap());
        assert_eq!((a.min(b), a.max(b), again), (131_072, 196_608, a));
        assert!(first_id("c").unwrap_err().contains("in use"));

        fs::write(pods.path().join("a/userns"), "").unwrap();
        assert!(first_id("c").unwrap_err().contains("a/userns"));
        fs::remove_dir_all(pods.path().join("a")).unwrap();
        assert_eq!(first_id("c"), Ok(a));
    }

    #[test]
    fn no_pod_gets_the_ids_of_the_host() {
        assert_eq!(pool(""), 1..65_535);
        assert_eq!(pool("kubelet:1000:200000"), 1..3);
    }

    #[test]
    fn pods_get_only_ids_that_are_theirs_as_users_and_as_groups() {
        assert_eq!(common_pool("kubelet:65536:196608", "kubelet:131072:655360"), 2..4);
        assert_eq!(common_pool("kubelet:65536:196608", ""), 1..4);
        assert!(common_pool("kubelet:65536:65536", "kubelet:655360:65536").is_empty());
    }

    #[test]
    fn the_sandbox_its_containers_and_their_volumes_get_the_same_ids() {
        let mapping = Mapping { host_id: 3 * IDS_PER_POD, container_id: 0, length: IDS_PER_POD };
        let ids = vec![IdMapping { host_id: 196_608, container_id: 0, length: 65_536 }];
        let expected = UserNamespace { mode: NamespaceMode::Pod.into(), uids: ids.clone(), gids: ids.clone() };
        // The other namespaces stay as they are.
        let before = NamespaceOption { pid: NamespaceMode::Container.into(), ..NamespaceOption::default() };
        let after = Some(NamespaceOption { userns_options: Some(expected), ..before.clone() });

        let mut sandbox = PodSandboxConfig::default();
        sandbox.linux.get_or_insert_default().security_context.get_or_insert_default().namespace_options =
            Some(before.clone());
        mapping.apply_to_sandbox(&mut sandbox);
        assert_eq!(sandbox.linux.unwrap().security_context.unwrap().namespace_options, after);

        let mut container = ContainerConfig { mounts: vec![Default::default(); 2], ..ContainerConfig::default() };
        container.linux.get_or_insert_default().security_context.get_or_insert_default().namespace_options =
            Some(before);
        mapping.apply_to_container(&mut container);
        assert_eq!(container.linux.unwrap().security_context.unwrap().namespace_options, after);
        assert!(container.mounts.iter().all(|mount| mount.uid_mappings == ids && mount.gid_mappings == ids));
    }
}
