//! What a pod has on this machine that could still write: its processes, and its volumes on the network.
//!
//! All functions block, and need neither the runtime nor the rest of the kubelet.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use crate::cgroups::freezer;
use crate::cgroups::tree::{children, kill_all_in, kill_processes, pod_uid, processes_in};
use skiff_base::mounts;
use skiff_cri::paths::Paths;
use skiff_volumes::holds::{self, Backing, Hold, Progress};

const CGROUPS: &str = "/sys/fs/cgroup";
/// A client of these file systems writes nothing by itself once its cache is flushed.
const PASSIVE_FILE_SYSTEMS: [&str; 6] = ["ceph", "cifs", "nfs", "nfs4", "smb3", "tmpfs"];

pub fn is_gone(paths: &Paths, uid: &str) -> bool {
    let uids = BTreeSet::from([uid.to_owned()]);
    processes_in(cgroups_of(&uids)).is_empty()
        && members_of(&uids).is_ok_and(|pids| pids.is_empty())
        && remote_volumes(paths, uid).is_ok_and(|volumes| volumes.is_empty())
}

/// Kills the processes of these pods. Returns whether they had none.
pub fn kill(uids: &BTreeSet<String>) -> bool {
    let cgroups = cgroups_of(uids);
    let had_none = processes_in(cgroups.clone()).is_empty();
    for cgroup in cgroups {
        kill_all_in(&cgroup);
        // A backup may have frozen the pod, and cgroup v1 then holds back the signal. A pod that stays frozen causes a reset.
        let _ = freezer::thaw(&[cgroup.join(freezer::V1_FILE)]);
    }

    // A cgroup that was not found proves nothing: the hierarchy may be mounted elsewhere, or not at all.
    let Ok(pids) = members_of(uids) else { return false };
    let is_empty = pids.is_empty();
    kill_processes(pids);
    had_none && is_empty
}

/// The living processes that name the cgroup of such a pod as theirs.
fn members_of(uids: &BTreeSet<String>) -> io::Result<BTreeSet<i32>> {
    let mut pids = BTreeSet::new();
    for entry in std::fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // It may have ended meanwhile.
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let is_member =
            read("cgroup").split(['/', '\n']).any(|name| pod_uid(name).is_some_and(|uid| uids.contains(&uid)));
        if is_member && !read("status").contains("State:\tZ") {
            pids.insert(pid);
        }
    }
    Ok(pids)
}

/// Returns when the kernel has nothing more to write to the volumes of a killed pod. Fails if only a reset ensures that.
pub fn flush(paths: &Paths, uid: &str) -> io::Result<()> {
    let table = mounts::read()?;
    for volume in remote_volumes(paths, uid)? {
        let target = volume.target.canonicalize()?;
        let mount = mounts::parse(&table).rfind(|mount| mount.point == target);
        // A file system on a disk would write its journal later, into what another node has mounted by then.
        if !mount.is_some_and(|mount| PASSIVE_FILE_SYSTEMS.contains(&mount.fs_type)) {
            return Err(io::Error::other(format!("{} may be a disk on the network", target.display())));
        }
        nix::unistd::syncfs(File::open(&target)?)?;
    }
    Ok(())
}

fn remote_volumes(paths: &Paths, uid: &str) -> io::Result<Vec<Hold>> {
    let holds = holds::of_pod(&paths.pod(uid))?.into_iter().map(|(_, hold)| hold);
    Ok(holds
        .filter(|hold| hold.progress > Progress::Claimed && !matches!(hold.backing, Backing::Device { .. }))
        .collect())
}

/// It searches all hierarchies, since a pod keeps the cgroup of the driver that it was started with.
fn cgroups_of(uids: &BTreeSet<String>) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut waiting = children(Path::new(CGROUPS));
    while let Some(dir) = waiting.pop() {
        match dir.file_name().and_then(|name| pod_uid(name.to_str()?)) {
            Some(uid) if uids.contains(&uid) => found.push(dir),
            _ => waiting.extend(children(&dir)),
        }
    }
    found
}
