//! Ends the shims that containerd leaves behind if it dies while it starts or stops a sandbox.
//!
//! Only runc's shims of skiff's own containerd count. They are the parents of their containers; others need not be.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::Path;

use k8s_cri::v1::{ContainerState, PodSandboxState};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Pods;
use skiff_base::process_stat::ProcessStat;
use skiff_base::service::Scope;
use skiff_cri::NAMESPACE;
use skiff_cri::client::CriResult;
use skiff_object::StringMap;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shim {
    pid: i32,
    sandbox_id: String,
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
        let mut sandboxes = self.ctx.cri.sandboxes(&StringMap::new()).await?;
        sandboxes.retain(|one| one.state == PodSandboxState::SandboxReady as i32);
        unused.retain(|shim| sandboxes.iter().all(|one| one.id != shim.sandbox_id));
        let mut containers = self.ctx.cri.containers(&StringMap::new()).await?;
        containers.retain(|one| one.state != ContainerState::ContainerExited as i32);
        unused.retain(|shim| containers.iter().all(|one| one.pod_sandbox_id != shim.sandbox_id));

        for shim in unused.intersection(&earlier) {
            if kill(Pid::from_raw(shim.pid), Signal::SIGKILL).is_ok() {
                tracing::info!(sandbox = shim.sandbox_id, "ended a shim without containers");
            }
        }
        *suspects = unused;
        Ok(())
    }
}

fn childless_shims(proc: &Path, socket: &Path) -> BTreeSet<Shim> {
    let mut parents = HashSet::new();
    let mut shims = BTreeSet::new();
    for entry in fs::read_dir(proc).into_iter().flatten().flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse() else { continue };
        let Ok(stat) = ProcessStat::read(&entry.path()) else { continue };

        parents.insert(stat.parent);
        if stat.name == "containerd-shim" {
            shims.extend(sandbox_of(&entry.path(), socket).map(|sandbox_id| Shim { pid, sandbox_id }));
        }
    }
    shims.retain(|shim| !parents.contains(&shim.pid));
    shims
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
        assert_eq!(found, BTreeSet::from([Shim { pid: 2, sandbox_id: "lost".into() }]));
    }
}
