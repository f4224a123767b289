//! Kernel modules and parameters that pods' traffic needs.
//!
//! nftables, conntrack, veth, bridge and overlay are not here: the kernel loads them on first use.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use parking_lot::Mutex;
use tokio::process::Command;

use crate::nft::Family;

/// Modules that the kernel does not load by itself, each with a path that exists once it is loaded or built in.
///
/// Without br_netfilter, replies between pods on one bridge bypass conntrack: a pod cannot reach a
/// Service whose endpoint is another pod on its node.
const MODULES: &[(&str, &str)] = &[("br_netfilter", "/proc/sys/net/bridge")];

const IPV4_FORWARDING: &str = "net/ipv4/ip_forward";
const IPV6_FORWARDING: &str = "net/ipv6/conf/all/forwarding";

/// Held while forwarding is on without its mark.
static MARKING: Mutex<()> = Mutex::new(());

/// Why the kernel cannot forward pods' traffic.
#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    #[error("cannot run modprobe to load the kernel module {module}; install kmod, or load the module at boot")]
    Modprobe { module: &'static str, source: io::Error },
    #[error("cannot load the kernel module {module}: {output}")]
    Module { module: &'static str, output: String },
    #[error("cannot set {} to {value}", path.display())]
    Parameter { path: PathBuf, value: &'static str, source: io::Error },
}

/// Loads the modules that are missing.
pub async fn load_modules() -> Result<(), KernelError> {
    for (module, evidence) in MODULES {
        load(module, Path::new(evidence), "modprobe").await?;
    }
    Ok(())
}

async fn load(module: &'static str, evidence: &Path, modprobe: &str) -> Result<(), KernelError> {
    if evidence.exists() {
        return Ok(());
    }
    let output = Command::new(modprobe).arg(module).stdin(Stdio::null()).output().await;
    let output = output.map_err(|source| KernelError::Modprobe { module, source })?;
    if output.status.success() && evidence.exists() {
        tracing::info!(module, "loaded a kernel module");
        return Ok(());
    }
    let mut output = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.is_empty() {
        output = format!("modprobe did not fail, but there is no {}", evidence.display());
    }
    Err(KernelError::Module { module, output })
}

/// Sets a parameter below `/proc/sys`.
pub fn set_parameter(name: &str, value: &'static str) -> Result<(), KernelError> {
    write_parameter(Path::new("/proc/sys").join(name), value)
}

fn write_parameter(path: PathBuf, value: &'static str) -> Result<(), KernelError> {
    // A container may have the right value and no permission to write it.
    if std::fs::read_to_string(&path).is_ok_and(|current| current.trim() == value) {
        return Ok(());
    }
    std::fs::write(&path, value).map_err(|source| KernelError::Parameter { path, value, source })
}

/// Enables forwarding, and marks it as skiff's if it was off.
///
/// Turning it on does so for every link, and means nothing for `lo`. The mark is to turn it off there again. Unlike a
/// file, this lasts exactly as long as the setting, in each network namespace.
pub fn forward(family: Family) -> Result<(), KernelError> {
    let _marking = MARKING.lock();
    let was_off = !is_on(&forwarding(family, "all"));
    match family {
        Family::V4 => set_parameter(IPV4_FORWARDING, "1")?,
        Family::V6 => forward_ipv6()?,
    }
    if was_off { set_parameter(&forwarding(family, "lo"), "0") } else { Ok(()) }
}

/// Whether somebody else than skiff has enabled forwarding.
pub fn forwards_for_others(family: Family) -> bool {
    let _marking = MARKING.lock();
    ["all", "lo"].iter().all(|link| is_on(&forwarding(family, link)))
}

pub fn has_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6").exists()
}

fn forwarding(family: Family, link: &str) -> String {
    format!("net/{}/conf/{link}/forwarding", if family == Family::V4 { "ipv4" } else { "ipv6" })
}

fn is_on(name: &str) -> bool {
    std::fs::read_to_string(Path::new("/proc/sys").join(name)).is_ok_and(|value| value.trim() == "1")
}

/// Enables IPv6 forwarding.
///
/// With forwarding, the kernel ignores router advertisements by default. Interfaces that accept them now are configured
/// to continue, so that the default route stays.
fn forward_ipv6() -> Result<(), KernelError> {
    let interfaces = std::fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten();
    for name in interfaces.filter_map(|entry| entry.file_name().into_string().ok()) {
        let parameter = format!("net/ipv6/conf/{name}/accept_ra");
        if std::fs::read_to_string(Path::new("/proc/sys").join(&parameter)).is_ok_and(|value| value.trim() == "1") {
            set_parameter(&parameter, "2")?;
        }
    }
    set_parameter(IPV6_FORWARDING, "1")
}

/// Keeps whoever is on this link from making itself the node's IPv6 router, also in a cluster without IPv6.
pub fn ignore_router_advertisements(link: &str) -> Result<(), KernelError> {
    ignore_router_advertisements_in(Path::new("/proc/sys/net/ipv6/conf"), link)
}

fn ignore_router_advertisements_in(links: &Path, link: &str) -> Result<(), KernelError> {
    let path = links.join(link).join("accept_ra");
    // A kernel without IPv6 has no such parameter.
    if path.exists() { write_parameter(path, "0") } else { Ok(()) }
}

/// The parameter that keeps the kernel from forwarding, if there is one.
pub fn disabled_forwarding(has_ipv6: bool) -> Option<&'static str> {
    let is_off =
        |name: &&str| std::fs::read_to_string(Path::new("/proc/sys").join(name)).is_ok_and(|value| value.trim() == "0");
    [IPV4_FORWARDING].into_iter().chain(has_ipv6.then_some(IPV6_FORWARDING)).find(is_off)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_present_module_is_not_loaded_again() {
        load("bridge", Path::new("/proc/self"), "/no/such/modprobe").await.unwrap();
    }

    #[tokio::test]
    async fn a_module_that_cannot_be_loaded_is_reported_with_its_reason() {
        let missing = Path::new("/no/such/path");
        // `cat` complains about a file that it cannot find, as modprobe does about a module.
        let error = load("no_such_module", missing, "cat").await.unwrap_err().to_string();
        assert!(error.contains("no_such_module: ") && error.contains("No such file"), "{error}");
        assert!(matches!(load("x", missing, "true").await, Err(KernelError::Module { .. })));
        assert!(matches!(load("x", missing, "/no/such/modprobe").await, Err(KernelError::Modprobe { .. })));
    }

    #[test]
    fn router_advertisements_of_pods_are_ignored() {
        let links = tempfile::tempdir().unwrap();
        let parameter = |link: &str| links.path().join(link).join("accept_ra");
        for link in ["eth0", "pods"] {
            std::fs::create_dir(links.path().join(link)).unwrap();
            std::fs::write(parameter(link), "2\n").unwrap();
        }

        ignore_router_advertisements_in(links.path(), "pods").unwrap();
        ignore_router_advertisements_in(links.path(), "without-ipv6").unwrap();
        assert_eq!(["eth0", "pods"].map(|link| std::fs::read_to_string(parameter(link)).unwrap()), ["2\n", "0"]);
    }
}
