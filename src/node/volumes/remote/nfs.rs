//! Mounts NFS exports with the host's `mount.nfs`. Blocks.

use std::ffi::OsStr;
use std::fs;
use std::net::Ipv6Addr;
use std::path::Path;
use std::time::Duration;

use super::tools::{self, MountLock};
use super::{RemoteError, is_plain_name};
use crate::mounts;
use skiff_pod::spec::volume::NfsSource;

pub const PLUGIN: &str = "kubernetes.io~nfs";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Idempotent.
pub fn mount(source: &NfsSource, options: &[String], read_only: bool, dir: &Path) -> Result<(), RemoteError> {
    let failed = |source| RemoteError::Io { path: dir.to_owned(), source };
    MountLock::check_free(dir)?;
    if mounts::is_mounted(dir).map_err(failed)? {
        return Ok(());
    }
    let export = export(source)?;
    tools::require("mount.nfs")?;
    fs::create_dir_all(dir).map_err(failed)?;

    // The kubelet retries by itself, and reports each failure. Later options win.
    let given = options.iter().map(String::as_str);
    let options = ["retry=0"].into_iter().chain(given).chain(read_only.then_some("ro")).collect::<Vec<_>>().join(",");
    let args: [&OsStr; 6] =
        ["-t".as_ref(), "nfs".as_ref(), "-o".as_ref(), options.as_ref(), export.as_ref(), dir.as_ref()];
    MountLock::acquire(dir)?.run("mount", &args, Some(TIMEOUT))?;

    // With the option `bg`, mount succeeds without it, and the pod would write to the node's disk.
    if mounts::is_mounted(dir).map_err(failed)? { Ok(()) } else { Err(RemoteError::NotMounted(export)) }
}

fn export(NfsSource { server, path, .. }: &NfsSource) -> Result<String, RemoteError> {
    match server.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]:{path}")),
        Err(_) if is_plain_name(server) => Ok(format!("{server}:{path}")),
        Err(_) => Err(RemoteError::Name { field: "server", value: server.clone() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_cannot_pass_for_an_option() {
        let of =
            |server: &str| export(&NfsSource { server: server.into(), path: "/a b".into(), read_only: false }).ok();
        assert_eq!(of("nas.test").as_deref(), Some("nas.test:/a b"));
        assert_eq!(of("fd00::1").as_deref(), Some("[fd00::1]:/a b"));
        assert_eq!([of("--bind"), of("/etc"), of("")], [None, None, None]);
    }
}
