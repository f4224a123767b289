//! Ends the shims that containerd leaves behind if it dies while it starts or stops a sandbox.
//!
//! Only runc's shims of skiff's own containerd count. They are the parents of their containers; others need not be.
//! The shim of a group has the ID of its first sandbox, which may be gone. Only its socket tells the group.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use k8s_cri::v1::{ContainerState, PodSandboxState};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sha2::{Digest, Sha256};

use super::Pods;
use crate::cri::CriResult;
use crate::pods::shim_groups;
use skiff_base::hex::hex;
use skiff_base::service::Scope;
use skiff_cri::NAMESPACE;
use skiff_object::StringMap;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shim {
    pid: i32,
    sandbox_id: String,
    /// File names of the sockets on which it listens.
    sockets: BTreeSet<String>,
}

impl Pods {
    /// `suspects` were unused at the last sweep. One sweep proves nothing: each shim begins and ends that way.
    pub(super) async fn end_shims(&self, suspects: &mut BTreeSet<Shim>) -> CriResult<()> {
        let earlier = std::mem::take(suspects);
        let socket = self.ctx.paths.containerd_socket();
        // Another runtime knows nothing of their containers.
        if socket != self.ctx.config.runtime_socket() {
            return Ok(());
        }
        let mut unused = Scope::blocking(move || childless_shims(Path::new("/proc"), &socket)).await;
        if unused.is_empty() {
            return Ok(());
        }

        // A shim keeps the exit codes that containerd has yet to fetch.
        let sandboxes = self.ctx.cri.sandboxes(&StringMap::new()).await?;
        let mut containers = self.ctx.cri.containers(&StringMap::new()).await?;
        containers.retain(|one| one.state != ContainerState::ContainerExited as i32);
        unused.retain(|shim| containers.iter().all(|one| one.pod_sandbox_id != shim.sandbox_id));
        let containerd = self.ctx.paths.containerd_socket();
        for sandbox in &sandboxes {
            let is_ready = sandbox.state == PodSandboxState::SandboxReady as i32;
            if is_ready || containers.iter().any(|one| one.pod_sandbox_id == sandbox.id) {
                let socket = sandbox.labels.get(shim_groups::LABEL).map(|group| socket_name(&containerd, group));
                unused.retain(|shim| !shim.serves(&sandbox.id, socket.as_deref()));
            }
        }

        for shim in unused.intersection(&earlier) {
            if kill(Pid::from_raw(shim.pid), Signal::SIGKILL).is_ok() {
                tracing::info!(sandbox = shim.sandbox_id, "ended a shim without containers");
            }
        }
        *suspects = unused;
        Ok(())
    }
}

impl Shim {
    fn serves(&self, sandbox_id: &str, socket_of_group: Option<&str>) -> bool {
        self.sandbox_id == sandbox_id || socket_of_group.is_some_and(|name| self.sockets.contains(name))
    }
}

fn socket_name(containerd: &Path, group: &str) -> String {
    hex(&Sha256::digest(format!("{}/{NAMESPACE}/{group}", containerd.display())))
}

fn childless_shims(proc: &Path, socket: &Path) -> BTreeSet<Shim> {
    let mut parents = HashSet::new();
    let mut shims = Vec::new();
    for entry in fs::read_dir(proc).into_iter().flatten().flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
        let Ok(stat) = fs::read(entry.path().join("stat")) else { continue };

        // "PID (NAME) STATE PARENT", where a process chooses its name.
        let stat = String::from_utf8_lossy(&stat);
        let Some((name, fields)) = stat.rsplit_once(") ") else { continue };
        parents.extend(fields.split(' ').nth(1).and_then(|parent| parent.parse::<i32>().ok()));
        if name.ends_with("(containerd-shim") {
            shims.extend(sandbox_of(&entry.path(), socket).map(|sandbox_id| (pid, sandbox_id)));
        }
    }
    shims.retain(|(pid, _)| !parents.contains(pid));
    let with_sockets =
        |(pid, sandbox_id): (i32, String)| Shim { pid, sandbox_id, sockets: sockets_of(&proc.join(pid.to_string())) };
    shims.into_iter().map(with_sockets).collect()
}

/// Empty for a process that has ended.
fn sockets_of(process: &Path) -> BTreeSet<String> {
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let open: HashSet<PathBuf> = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
    let table = fs::read(process.join("net/unix")).unwrap_or_default();

    let mut names = BTreeSet::new();
    for line in String::from_utf8_lossy(&table).lines() {
        // The seventh column is the inode, and the eighth the path.
        let mut columns = line.split_whitespace().skip(6);
        let Some(inode) = columns.next() else { continue };
        let Some(path) = columns.next() else { continue };
        if open.contains(Path::new(&format!("socket:[{inode}]"))) {
            names.extend(path.rsplit('/').next().map(str::to_owned));
        }
    }
    names
}

fn sandbox_of(process: &Path, socket: &Path) -> Option<String> {
    let command = fs::read_to_string(process.join("cmdline")).ok()?;
    let flag = |name: &str| command.split('\0').skip_while(|word| *word != name).nth(1);
    let is_runc = command.split('\0').next()?.ends_with("containerd-shim-runc-v2");
    let is_own = flag("-namespace")? == NAMESPACE && Path::new(flag("-address")?) == socket;
    flag("-id").filter(|_| is_runc && is_own).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_shims_without_children_are_found() {
        let proc = tempfile::tempdir().unwrap();
        for (pid, stat, command) in [
            (2, "(containerd-shim) S 1", "runc-v2 -namespace k8s.io -id lost -address /own"),
            (3, "(containerd-shim) S 1", "runc-v2 -namespace k8s.io -id busy -address /own"),
            (4, "(a) S 2 ) S 3", ""),
            (5, "(containerd-shim) S 1", "runc-v2 -namespace k8s.io -id a -address /other"),
            (6, "(containerd-shim) S 1", "runc-v2 -namespace moby -id b -address /own"),
            (7, "(containerd-shim) S 1", "kata-v2 -namespace k8s.io -id c -address /own"),
        ] {
            let dir = proc.path().join(pid.to_string());
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("stat"), format!("{pid} {stat} 0")).unwrap();
            fs::write(dir.join("cmdline"), format!("/bin/containerd-shim-{command} ").replace(' ', "\0")).unwrap();
        }

        let found = childless_shims(proc.path(), Path::new("/own"));
        assert_eq!(found, BTreeSet::from([Shim { pid: 2, sandbox_id: "lost".into(), sockets: BTreeSet::new() }]));
    }

    #[test]
    fn the_shim_of_a_group_is_known_by_its_socket() {
        let process = tempfile::tempdir().unwrap();
        let [own, other] = ["v2/0", "v2/1"].map(|group| socket_name(Path::new("/own"), group));
        let row = |inode: u32, name: &str| format!("0: 2 0 10000 0001 01 {inode} /run/containerd/s/{name}\n");
        fs::create_dir(process.path().join("fd")).unwrap();
        fs::create_dir(process.path().join("net")).unwrap();
        fs::write(process.path().join("net/unix"), [row(7, &own), row(8, &other)].concat()).unwrap();
        std::os::unix::fs::symlink("socket:[7]", process.path().join("fd/3")).unwrap();

        let shim = Shim { pid: 2, sandbox_id: "first".into(), sockets: sockets_of(process.path()) };
        assert!(shim.serves("first", None) && shim.serves("second", Some(own.as_str())));
        assert!(!shim.serves("second", None) && !shim.serves("second", Some(other.as_str())));
    }
}
