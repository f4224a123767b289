//! Tells `drbdadm` about a resource, because the kernel calls that program around each resynchronization. Blocks.
//!
//! For an unknown resource, `drbdadm` fails, and the kernel drops the connection. So each resource gets a configuration of
//! its own, which `drbdadm` finds through its registry. That configuration has no handlers, and the host's is not read.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::{DrbdError, failed};
use skiff_base::fs::{private_dir, remove_if_exists, write_atomic};

const REGISTRY: &str = "/var/run/drbd";
const HELPER_PARAMETER: &str = "/sys/module/drbd/parameters/usermode_helper";

/// Fails if the kernel calls another program, which might report a peer as fenced and so resume the writes.
pub fn check() -> Result<(), DrbdError> {
    let helper = fs::read_to_string(HELPER_PARAMETER).map_err(failed(HELPER_PARAMETER.as_ref()))?;
    let helper = Path::new(helper.trim());
    if helper.ends_with("drbdadm") { Ok(()) } else { Err(DrbdError::Helper(helper.to_owned())) }
}

/// The configuration names this host, so it has to be written again after a change of the host's name.
pub fn register(file: &Path, name: &str, minor: u32) -> Result<(), DrbdError> {
    let host = nix::unistd::gethostname().map_err(|errno| failed(file)(errno.into()))?;
    // `drbdadm` demands disks and addresses, but does not use them for a handler.
    let text = format!(
        "global {{ usage-count no; }}\n\
         resource {name} {{\n\
           device minor {minor}; disk /dev/null; meta-disk internal;\n\
           on {host:?} {{ address 127.0.0.1:1; }}\n\
           on \"skiff.peer\" {{ address 127.0.0.2:1; }}\n\
         }}\n"
    );
    write_atomic(file, text.as_bytes(), 0o600)?;

    private_dir(REGISTRY.as_ref())?;
    for link in links(name, minor).iter().filter(|link| !leads_to(link, file)) {
        remove_if_exists(link)?;
        symlink(file, link).map_err(failed(link))?;
    }
    Ok(())
}

pub fn unregister(file: &Path, name: &str, minor: u32) -> Result<(), DrbdError> {
    // Another copy may have got the minor already.
    links(name, minor).iter().filter(|link| leads_to(link, file)).try_for_each(|link| remove_if_exists(link))?;
    Ok(remove_if_exists(file)?)
}

fn leads_to(link: &Path, file: &Path) -> bool {
    fs::read_link(link).is_ok_and(|target| target == file)
}

fn links(name: &str, minor: u32) -> [PathBuf; 2] {
    [format!("drbd-minor-{minor}.conf"), format!("drbd-resource-{name}.conf")].map(|it| Path::new(REGISTRY).join(it))
}
