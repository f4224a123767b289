//! Finds the nodes of this network namespace, with their ranges and data directories.
//!
//! A file that cannot be read tells nothing: the node may be of an older release, or have mounts of its own.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use ipnet::IpNet;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::conflict::{Evidence, Node, Owner};
use super::{NAMESPACE, RECORD, Record};
use crate::layout::{entries, file_name};
use crate::{neighbours, processes};
use skiff_config::DATA_DIR;
use skiff_cri::paths::{Paths, instance_id};
use skiff_network::KernelNames;
use skiff_network::netlink::with_netlink;

/// The node of `own_dir` is among them only if an earlier process has left its bridge or its containerd.
pub async fn nodes(own_dir: &Path) -> Result<Vec<Node>> {
    let namespace = Path::new(NAMESPACE).metadata()?.ino();
    let bridges = neighbours::bridges()?;
    let mut run_dirs = entries(Path::new("/run"));
    run_dirs.retain(|dir| file_name(dir).starts_with("skiff"));
    let mut nodes = Vec::new();
    let mut own_ranges = Vec::new();

    let mut known_dirs = vec![own_dir.to_owned(), DATA_DIR.into()];
    for (record, file) in run_dirs.iter().filter_map(|dir| read_record(dir)) {
        if record.namespace != namespace {
            continue;
        }
        let owner = owner_of(&record.data_dir, own_dir);
        if owner == Owner::This {
            own_ranges.extend(record.ranges);
        } else if bridges.contains(&bridge_of(&record.data_dir)) || is_locked(&file) {
            nodes.push(Node { owner, ranges: record.ranges, evidence: Evidence::Record });
        }
        known_dirs.push(record.data_dir);
    }

    // The name of a bridge has only a digest of its data directory.
    known_dirs.extend(last_started_as(own_dir));
    known_dirs.extend(run_dirs.iter().filter_map(|dir| data_dir_of_containerd(dir)));
    for bridge in bridges {
        let has_bridge = |dir: &PathBuf| bridge_of(dir) == bridge;
        let known = known_dirs.iter().find(|dir| has_bridge(dir)).cloned();
        let dir = known.or_else(|| processes::all().into_iter().filter_map(processes::data_dir_of).find(has_bridge));

        let routed = routed_to(&bridge).await?;
        let owner = dir.map_or(Owner::Unknown { bridge }, |dir| owner_of(&dir, own_dir));
        nodes.push(Node { owner, ranges: routed, evidence: Evidence::Routes });
    }

    // With another CNI plugin, a node has no bridge.
    if Paths::of(own_dir).containerd_socket().exists() {
        nodes.push(Node { owner: Owner::This, ranges: Vec::new(), evidence: Evidence::Routes });
    }

    if !own_ranges.is_empty() {
        for node in nodes.iter_mut().filter(|node| node.owner == Owner::This) {
            node.ranges.clone_from(&own_ranges);
            node.evidence = Evidence::Record;
        }
    }
    Ok(nodes)
}

fn read_record(run_dir: &Path) -> Option<(Record, File)> {
    let file = File::open(run_dir.join(RECORD)).ok()?;
    let record = serde_json::from_str(&std::io::read_to_string(&file).ok()?).ok()?;
    Some((record, file))
}

fn is_locked(record: &File) -> bool {
    flock(record, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK)
}

fn bridge_of(data_dir: &Path) -> String {
    KernelNames::of(instance_id(data_dir).as_deref()).bridge
}

/// A directory is the same node under another spelling and after a move. A copy is another node.
fn owner_of(dir: &Path, own_dir: &Path) -> Owner {
    let identity = |dir: &Path| dir.metadata().ok().map(|found| (found.dev(), found.ino()));
    let is_own = match identity(dir) {
        Some(found) => identity(own_dir) == Some(found),
        None => dir == own_dir || last_started_as(own_dir).is_some_and(|former| former == dir),
    };
    if is_own { Owner::This } else { Owner::Other { data_dir: dir.to_owned() } }
}

/// The path that the directory had when its pod network was last set up.
fn last_started_as(data_dir: &Path) -> Option<PathBuf> {
    entries(&Paths::of(data_dir).cni_conf).iter().find_map(|file| {
        let list: serde_json::Value = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
        let plain = list["plugins"][0]["stateDir"].as_str()?.strip_suffix("/agent/network")?;
        spellings(plain).find(|dir| list["name"] == bridge_of(dir))
    })
}

fn data_dir_of_containerd(run_dir: &Path) -> Option<PathBuf> {
    let config = fs::read_to_string(run_dir.join("containerd/config.toml")).ok()?;
    let root: String = serde_json::from_str(config.lines().find_map(|line| line.strip_prefix("root = "))?).ok()?;
    spellings(root.strip_suffix("/agent/containerd")?).find(|dir| Paths::of(dir).run == run_dir)
}

/// A final slash changes the digest of a data directory, and does not show in the paths below it.
fn spellings(plain: &str) -> impl Iterator<Item = PathBuf> {
    [PathBuf::from(plain), Path::new(plain).join("")].into_iter()
}

/// The node's part of the pod range, and the Service range.
async fn routed_to(bridge: &str) -> Result<Vec<IpNet>> {
    with_netlink(|links| async move {
        let Some(index) = links.index(bridge).await? else { return Ok(Vec::new()) };
        let routes = links.routes().await?.into_iter().map(|known| known.route);
        let ranges = routes.filter(|route| route.link == Some(index) && route.via.is_none()).map(|route| route.to);
        Ok(ranges.filter(|range| !matches!(range, IpNet::V6(range) if range.addr().is_unicast_link_local())).collect())
    })
    .await
}

#[cfg(test)]
mod tests {
    use skiff_network::cni::{config::Network, install::install};

    use super::*;

    fn set_up_network(dir: &Path, started_as: &Path) {
        let network = Network {
            bridge: bridge_of(started_as),
            subnets: Vec::new(),
            state_dir: started_as.join("agent/network"),
            mtu: 1500,
            policy_socket: None,
        };
        let paths = Paths::of(dir);
        install(Path::new("/skiff"), &paths.cni_bin, &paths.cni_conf, &network).unwrap();
    }

    #[test]
    fn a_link_or_a_final_slash_leads_to_the_same_node() {
        let root = tempfile::tempdir().unwrap();
        let [dir, link] = ["data/", "link"].map(|name| root.path().join(name));
        set_up_network(&dir, &dir);
        std::os::unix::fs::symlink(&dir, &link).unwrap();

        assert_eq!(owner_of(&dir, &link), Owner::This);
        assert_eq!(bridge_of(&last_started_as(&link).unwrap()), bridge_of(&dir));
    }

    #[test]
    fn a_moved_directory_is_the_same_node_and_a_copy_is_not() {
        let root = tempfile::tempdir().unwrap();
        let [old, new, unrelated] = ["old", "new", "unrelated"].map(|name| root.path().join(name));
        set_up_network(&new, &old);
        assert_eq!(owner_of(&old, &new), Owner::This);
        assert_ne!(owner_of(&old, &unrelated), Owner::This);

        set_up_network(&old, &old);
        assert_ne!(owner_of(&old, &new), Owner::This);
    }
}
