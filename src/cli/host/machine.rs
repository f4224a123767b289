//! What a node needs and an init system usually provides: cgroups, `/etc/hosts`, `/dev/stdin`, and protection from the OOM killer.
//!
//! Nothing that exists is changed. A failure is logged, and the node's condition then names the remedy.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use nix::mount::{MsFlags, mount};

use skiff_base::host_files::HOSTS;
use skiff_base::mounts;
use skiff_config::NodeConfig;
use skiff_cri::paths::is_read_only;
use skiff_runtime::embedded::Request;

const CGROUPS: &str = "/sys/fs/cgroup";
const LOCALHOST: &str = "127.0.0.1 localhost\n::1 localhost\n";
/// Shared by all instances, and used by the mount until the next boot.
const ETC_ADDITIONS: &str = "/run/skiff-etc";
/// As in the systemd unit, and below that of any container.
const OOM_SCORE: &str = "-999";

/// What the flags of a node ask of its container runtime.
pub fn runtime_request(data_dir: &Path, node: &NodeConfig) -> Request {
    Request {
        data_dir: data_dir.to_owned(),
        source: node.runtime_source,
        runs_containerd: node.runtime_endpoint.is_none(),
    }
}

pub fn prepare() {
    // Without CAP_SYS_RESOURCE the kernel refuses. Pods that are not Guaranteed have higher scores even then.
    if let Err(error) = lower_oom_score(Path::new("/proc/self/oom_score_adj")) {
        tracing::debug!(%error, "cannot protect skiff from the OOM killer");
    }
    for result in [mount_cgroups(), provide_hosts_file(), provide_stdin(Path::new("/dev/stdin"))] {
        if let Err(error) = result {
            tracing::warn!("{error:#}");
        }
    }
}

/// containerd and its shims inherit the score. Containers and skiff's unprivileged children get their own.
fn lower_oom_score(file: &Path) -> std::io::Result<()> {
    // Any other value is the choice of the init system or the operator.
    if fs::read_to_string(file)?.trim() == "0" { fs::write(file, OOM_SCORE) } else { Ok(()) }
}

/// Whether no cgroups are mounted, so that a start mounts them.
pub fn lacks_cgroups() -> bool {
    mounts::read().is_ok_and(|table| !mounts::parse(&table).any(|mount| matches!(mount.fs_type, "cgroup" | "cgroup2")))
}

fn mount_cgroups() -> Result<()> {
    if !lacks_cgroups() {
        return Ok(());
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("cgroup2"), CGROUPS, Some("cgroup2"), flags, None::<&str>).context("cannot mount cgroups")?;
    tracing::info!("mounted cgroups at {CGROUPS}");
    Ok(())
}

/// containerd copies the file into each sandbox, and starts none without it.
fn provide_hosts_file() -> Result<()> {
    const CANNOT: &str = "no pod can start without /etc/hosts: add it to this machine";
    let hosts = Path::new(HOSTS);
    if hosts.exists() {
        return Ok(());
    }
    if !is_read_only(hosts) {
        return fs::create_dir_all("/etc").and_then(|()| fs::write(hosts, LOCALHOST)).context(CANNOT);
    }

    // A read-only overlay adds the file. It would hide what is mounted in the directory.
    let table = mounts::read().context(CANNOT)?;
    ensure!(
        !mounts::parse(&table).any(|mount| mount.point.starts_with("/etc") && mount.point != Path::new("/etc")),
        CANNOT
    );
    fs::create_dir_all(ETC_ADDITIONS)
        .and_then(|()| fs::write(format!("{ETC_ADDITIONS}/hosts"), LOCALHOST))
        .context(CANNOT)?;
    let layers = format!("lowerdir={ETC_ADDITIONS}:/etc");
    mount(Some("overlay"), "/etc", Some("overlay"), MsFlags::MS_RDONLY, Some(layers.as_str())).context(CANNOT)?;
    tracing::info!("added {HOSTS} with a read-only overlay");
    Ok(())
}

/// crun opens it to read new resources from containerd's shim. A bare devtmpfs has no such link.
fn provide_stdin(link: &Path) -> Result<()> {
    match symlink("/proc/self/fd/0", link) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made.context("crun may fail to resize containers: link /dev/stdin to /proc/self/fd/0"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_oom_score_that_nobody_has_set_is_lowered() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("oom_score_adj");
        for (before, after) in [("0\n", "-999"), ("-500\n", "-500\n"), ("200\n", "200\n")] {
            fs::write(&file, before).unwrap();
            lower_oom_score(&file).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), after);
        }
    }

    #[test]
    fn stdin_is_linked_only_if_it_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        let present = dir.path().join("present");
        symlink("fd/0", &present).unwrap();

        for (link, target) in [(missing, "/proc/self/fd/0"), (present, "fd/0")] {
            provide_stdin(&link).unwrap();
            assert_eq!(fs::read_link(link).unwrap(), Path::new(target));
        }
    }
}
