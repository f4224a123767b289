//! Checks of the kernel, cgroups, programs, disk and clock.

use std::path::Path;

use super::{Finding, kernel_options};
use skiff_base::error::ErrorChain;
use skiff_config::NodeConfig;
use skiff_cri::paths::find_program;
use skiff_kubelet::images::collect::HIGH_PERCENT;
use skiff_kubelet::node::host;
use skiff_object::Timestamp;
use skiff_runtime::cgroup_driver::CgroupDriver;
use skiff_runtime::containerd::default_runtime::DefaultRuntime;
use skiff_runtime::containerd::runtimes;
use skiff_runtime::containerd::runtimes::{CRUN, RUNC};
use skiff_runtime::containerd::shim::{ShimChoice, shim_of_node};
use skiff_runtime::embedded::{Request, Usage, carries_shim};
use skiff_volumes::disk::Disk;

/// What Kubernetes requires for Services with nftables.
const KERNEL_MIN: [u32; 2] = [5, 13];
/// Modules, and what needs them.
const MODULES: &[(&str, &str)] = &[
    ("bridge", "the pod network"),
    ("veth", "the pod network"),
    ("br_netfilter", "Services"),
    ("nf_tables", "Services"),
    ("nf_conntrack", "Services"),
    ("nf_conntrack_netlink", "network policies"),
    ("overlay", "sharing image layers"),
    ("vxlan", "the default --flannel-backend"),
];
const FREE_MIB_MIN: u64 = 16;
/// 2026-01-01, before the first release.
const PLAUSIBLE_SECS: i64 = 1_767_225_600;

/// Examines the kernel through the files below `root`.
pub fn kernel(root: &Path) -> Vec<Finding> {
    let release = read(root, "proc/sys/kernel/osrelease");
    let release = release.trim();
    let mut findings = vec![version(release), cgroups(root)];
    findings.extend(kernel_options::check(root, release).unwrap_or_default());
    // A kernel may be built with modules that are not installed.
    findings.extend(modules(root, release));
    findings
}

pub fn program(name: &str, package: &str) -> Finding {
    match find_program(name) {
        Some(path) => Finding::Ok(format!("{name} is {}", path.display())),
        None => Finding::Error(format!("{name} is not installed; install the package {package}")),
    }
}

/// Most nodes need none, so what they lack for them is no warning.
pub fn replicated_volumes() -> Finding {
    Finding::Ok(match skiff_volumes::drbd::check_host() {
        Ok(()) => "DRBD is installed, for replicated volumes".into(),
        Err(error) => format!("replicated volumes are not available: {error}"),
    })
}

pub fn embedded_runtime(request: &Request, usage: Usage) -> Finding {
    let programs = match usage {
        Usage::All if find_program("nft").is_some() => "containerd, runc and a spare nft come",
        Usage::All => "containerd, runc and nft come",
        Usage::OnlyNft | Usage::Nothing => "nft comes",
    };
    match request.check() {
        Ok(()) => Finding::Ok(format!("{programs} from the embedded runtime")),
        Err(error) => Finding::Error(ErrorChain(&error).to_string()),
    }
}

pub fn default_runtime(data_dir: &Path, config: &NodeConfig, usage: Usage) -> Option<Finding> {
    let configured = config.default_runtime;
    // The embedded crun and runc are not on the search path, and may not be unpacked yet.
    if usage == Usage::All && matches!(configured, None | Some(CRUN | RUNC)) {
        return None;
    }

    let driver = config.resources.cgroup_driver.unwrap_or_else(CgroupDriver::preferred);
    let chosen = DefaultRuntime::choose(configured, data_dir, driver, &config.kubelet.containerd);
    match runtimes::require(chosen.handler()) {
        Ok(_) => Some(Finding::Ok(chosen.to_string())),
        // A missing runc has its own finding.
        Err(_) if chosen.handler() == RUNC => None,
        Err(error) => Some(Finding::Error(error.to_string())),
    }
}

pub fn shim(data_dir: &Path, config: &NodeConfig, usage: Usage) -> Option<Finding> {
    let choice = config.kubelet.containerd.shim.as_ref();
    // It may not be unpacked yet.
    if (usage == Usage::All || carries_shim()) && choice == Some(&ShimChoice::Skiff) {
        return None;
    }
    shim_of_node(choice, data_dir).err().map(|error| Finding::Error(error.to_string()))
}

pub fn disk(dir: &Path, disk: &Disk) -> Finding {
    let free_mib = disk.available_bytes >> 20;
    let text = format!("{} has {free_mib} MiB free and is {}% full", dir.display(), disk.used_percent());
    if free_mib < FREE_MIB_MIN {
        Finding::Error(format!("{text}; free some space, or set --data-dir"))
    } else if disk.used_percent() >= HIGH_PERCENT {
        Finding::Warning(format!("{text}; free some space, or pods may be evicted"))
    } else {
        Finding::Ok(text)
    }
}

pub fn clock(now: Timestamp) -> Finding {
    match now.as_secs() {
        PLAUSIBLE_SECS.. => Finding::Ok(format!("the clock shows {now}")),
        _ => Finding::Warning(format!("the clock shows {now}; set it, or certificates will be rejected")),
    }
}

fn read(root: &Path, file: &str) -> String {
    std::fs::read_to_string(root.join(file)).unwrap_or_default()
}

fn version(release: &str) -> Finding {
    let [major, minor] = KERNEL_MIN;
    if release.split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok()).ge(KERNEL_MIN) {
        return Finding::Ok(format!("Linux {release}"));
    }
    Finding::Warning(format!(
        "Linux {release} may lack nftables features that Services need; upgrade to {major}.{minor}"
    ))
}

fn modules(root: &Path, release: &str) -> Vec<Finding> {
    let lists = ["builtin", "dep"].map(|list| read(root, &format!("lib/modules/{release}/modules.{list}"))).concat();
    let is_missing =
        |name: &str| !lists.contains(&format!("/{name}.ko")) && !root.join("sys/module").join(name).exists();
    let missing: Vec<_> = MODULES.iter().filter(|(name, _)| is_missing(name)).collect();
    if missing.is_empty() {
        return vec![Finding::Ok("the kernel modules are available".into())];
    }
    if lists.is_empty() {
        let text = format!(
            "cannot check the kernel modules: /lib/modules/{release} is missing; reboot if the kernel was upgraded"
        );
        return vec![Finding::Warning(text)];
    }
    let warning = |(name, purpose): &(&str, &str)| {
        Finding::Warning(format!(
            "the kernel module {name}, for {purpose}, is missing; install the kernel's extra modules"
        ))
    };
    missing.into_iter().map(warning).collect()
}

fn cgroups(root: &Path) -> Finding {
    if root == Path::new("/") && skiff_host::machine::lacks_cgroups() {
        return Finding::Ok("cgroups are not mounted; a start mounts version 2".into());
    }
    let version = if root.join("sys/fs/cgroup/cgroup.controllers").exists() { 2 } else { 1 };
    host::cgroup_problem(root)
        .map_or_else(|| Finding::Ok(format!("cgroup v{version} has cpu, memory, pids")), Finding::Warning)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_board_is_told_what_it_lacks() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("proc/sys/kernel/osrelease", "5.4.0-pi\n"),
            ("sys/fs/cgroup/cgroup.controllers", "cpuset cpu pids\n"),
            ("sys/module/overlay/refcnt", "1"),
            ("lib/modules/5.4.0-pi/modules.builtin", "k/bridge.ko\nk/veth.ko\nk/nf_conntrack_netlink.ko\n"),
            ("lib/modules/5.4.0-pi/modules.dep", "k/br_netfilter.ko.xz:\nk/nf_tables.ko:\nk/nf_conntrack.ko:\n"),
        ] {
            std::fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(file), text).unwrap();
        }
        let findings = kernel(root.path());
        assert_eq!(findings.len(), 3);
        for (finding, advice) in findings.iter().zip(["upgrade to 5.13", "cgroup_enable=memory", "vxlan"]) {
            assert!(matches!(finding, Finding::Warning(text) if text.contains(advice)), "{finding:?}");
        }
        assert!(matches!(version("6.1.0-9-amd64"), Finding::Ok(_)));
        assert!(matches!(clock(Timestamp::UNIX_EPOCH), Finding::Warning(_)));
    }

    #[test]
    fn only_a_full_disk_is_an_error() {
        let free = |mib: u64| {
            disk(Path::new("/"), &Disk { available_bytes: mib << 20, used_bytes: 1 << 30, ..Disk::default() })
        };
        assert!(matches!([1, 100, 1000].map(free), [Finding::Error(_), Finding::Warning(_), Finding::Ok(_)]));
    }
}
