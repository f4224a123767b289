//! `delete`: removes what a dead shim has left of a task. containerd also runs it after each orderly end.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use std::time::SystemTime;

use containerd_shim_protos::api::DeleteResponse;

use crate::bundle::{self, RuntimeOptions};
use crate::error::{Doing, Error, Result};
use crate::flags::Flags;
use crate::runtime::Runtime;
use crate::{log, rootfs, socket, wire};

const KILLED: u32 = 128 + libc::SIGKILL.unsigned_abs();

pub fn delete(flags: &Flags) -> Result<Vec<u8>> {
    let bundle = match flags.bundle.as_str() {
        "" => std::env::current_dir().doing("find the bundle")?,
        path => PathBuf::from(path),
    };

    if !bundle.join(bundle::DELETED).exists() {
        let deleted = delete_container(flags, &bundle);
        let unmounted = rootfs::unmount(&bundle.join(bundle::ROOTFS));
        // containerd runs this again at its next start if the bundle is still there.
        if deleted.is_ok() && unmounted.is_ok() {
            log::warn_if_failed(&flags.id, bundle::write(&bundle.join(bundle::DELETED), b""));
        }
        log::warn_if_failed(&flags.id, deleted);
        log::warn_if_failed(&flags.id, unmounted);
    }
    // A shim that was only slow keeps its socket. The connection makes it look for the mark.
    if let Ok(address) = fs::read_to_string(bundle.join(bundle::ADDRESS))
        && let Some(path) = address.strip_prefix("unix://")
    {
        log::warn_if_failed(&flags.id, socket::remove_if_stale(Path::new(path)).doing("remove the shim's socket"));
    }

    Ok(wire::encode(&DeleteResponse {
        // A task that was never created has no PID.
        pid: bundle::read_pid(&bundle.join(bundle::INIT_PID)).map_or(0, |pid| pid.as_raw_pid().unsigned_abs()),
        exit_status: KILLED,
        exited_at: wire::timestamp(Some(SystemTime::now())),
        ..Default::default()
    }))
}

fn delete_container(flags: &Flags, bundle: &Path) -> Result<()> {
    let runtime = Runtime::new(RuntimeOptions::load(bundle)?, Rc::default(), &flags.namespace, bundle, &flags.id);
    let mut command = runtime.call("delete").command;
    let status = command.args(["--force", &flags.id]).stderr(Stdio::inherit()).status().doing("run the OCI runtime")?;
    if status.success() { Ok(()) } else { Err(Error::Failed(format!("OCI runtime delete failed: {status}"))) }
}
