//! The options that a kernel must be built with, and the feature that needs each.
//!
//! `docs/kernel.config` is generated from this table: `UPDATE_EXPECT=1 cargo test --lib kernel_options`.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

use super::Finding;

/// Limits what is read of a damaged `config.gz`. A real one has 300 kB.
const CONFIG_BYTES_MAX: u64 = 8 << 20;

struct Feature {
    name: &'static str,
    /// Whether a node needs it with the default settings.
    is_default: bool,
    /// Without `CONFIG_`.
    options: &'static str,
}

const fn needed(name: &'static str, options: &'static str) -> Feature {
    Feature { name, is_default: true, options }
}

const fn optional(name: &'static str, options: &'static str) -> Feature {
    Feature { name, is_default: false, options }
}

const FEATURES: &[Feature] = &[
    needed(
        "containers",
        "NAMESPACES NET_NS PID_NS IPC_NS UTS_NS CGROUPS KEYS SYSVIPC POSIX_MQUEUE TMPFS UNIX INOTIFY_USER",
    ),
    needed("the device rules of containers", "BPF_SYSCALL CGROUP_BPF"),
    needed("seccomp profiles, and the sandbox of the ingress and DNS", "SECCOMP SECCOMP_FILTER"),
    needed("requests and limits", "MEMCG CGROUP_PIDS CGROUP_SCHED FAIR_GROUP_SCHED CFS_BANDWIDTH CPUSETS"),
    needed("sharing image layers", "OVERLAY_FS"),
    needed("the pod network", "INET BRIDGE VETH"),
    needed(
        "Services",
        "NETFILTER NETFILTER_ADVANCED BRIDGE_NETFILTER NF_CONNTRACK NF_CT_NETLINK NF_NAT NF_TABLES NF_TABLES_IPV4 NFT_CT \
         NFT_NAT NFT_MASQ NFT_NUMGEN NFT_REJECT NFT_FIB_IPV4",
    ),
    needed("NetworkPolicies", "IPV6 NF_TABLES_INET"),
    needed("the filter against forged source addresses of pods", "NF_TABLES_BRIDGE"),
    needed("the default --flannel-backend", "VXLAN"),
    optional("Services with IPv6", "NF_TABLES_IPV6 NFT_FIB_IPV6"),
    optional("--flannel-backend wireguard-native", "WIREGUARD"),
    optional("floating addresses of load balancers", "PACKET"),
    optional(
        "the bandwidth annotations of pods",
        "NET_SCHED NET_SCH_TBF NET_SCH_INGRESS NET_CLS_U32 NET_CLS_ACT NET_ACT_MIRRED IFB",
    ),
    optional("fencing by --failover", "WATCHDOG WATCHDOG_CORE WATCHDOG_SYSFS"),
    optional("pods with hostUsers: false", "USER_NS"),
    optional("huge pages", "HUGETLBFS CGROUP_HUGETLB"),
    optional("the sandbox's limits on files", "SECURITY_LANDLOCK"),
    optional("enforcing the size of local volumes on ext4", "QUOTA QFMT_V2"),
    optional("enforcing the size of local volumes on XFS", "XFS_FS XFS_QUOTA"),
    optional("block volumes", "BLK_DEV_LOOP"),
    optional("NFS volumes", "NFS_FS NFS_V4"),
    optional("iSCSI volumes", "ISCSI_TCP"),
    optional("replicated volumes", "BLK_DEV_DRBD BLK_DEV_LOOP CRYPTO_HMAC CRYPTO_SHA256 EXT4_FS"),
];

/// One finding for each feature that lacks options. `None` if the kernel's configuration is not on the machine.
pub fn check(root: &Path, release: &str) -> Option<Vec<Finding>> {
    let config = read_config(root, release)?;
    let enabled = config.lines().filter_map(|line| line.strip_prefix("CONFIG_")?.split_once('='));
    let enabled: BTreeSet<&str> =
        enabled.filter(|(_, value)| matches!(*value, "y" | "m")).map(|(name, _)| name).collect();

    let mut findings = Vec::new();
    for Feature { name, is_default, options } in FEATURES {
        let missing = options.split_whitespace().filter(|option| !enabled.contains(option));
        let missing: Vec<String> = missing.map(|option| format!("CONFIG_{option}")).collect();
        match (missing.join(", "), is_default) {
            (missing, _) if missing.is_empty() => (),
            (missing, true) => findings.push(Finding::Warning(format!(
                "the kernel lacks {missing}, for {name}; use another kernel, or build it with docs/kernel.config"
            ))),
            (missing, false) => findings.push(Finding::Ok(format!("not available without {missing}: {name}"))),
        }
    }

    if !findings.iter().any(|finding| matches!(finding, Finding::Warning(_))) {
        findings.insert(0, Finding::Ok("the kernel has the options that a node needs".into()));
    }
    Some(findings)
}

fn read_config(root: &Path, release: &str) -> Option<String> {
    let of_running_kernel = || {
        let file = std::fs::File::open(root.join("proc/config.gz")).ok()?;
        std::io::read_to_string(flate2::read::GzDecoder::new(file).take(CONFIG_BYTES_MAX)).ok()
    };
    let files = [format!("boot/config-{release}"), format!("lib/modules/{release}/config")];
    of_running_kernel().or_else(|| files.iter().find_map(|file| std::fs::read_to_string(root.join(file)).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment() -> String {
        let mut text = String::from(
            "# Kernel options for skiff, for scripts/kconfig/merge_config.sh, Yocto or Buildroot. Modules work too.\n",
        );
        for Feature { name, is_default, options } in FEATURES {
            text += &format!("\n# {} {name}\n", if *is_default { "For" } else { "Optional, for" });
            text.extend(options.split_whitespace().map(|option| format!("CONFIG_{option}=y\n")));
        }
        text
    }

    fn findings_with(config: &str) -> Vec<Finding> {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("boot")).unwrap();
        std::fs::write(root.path().join("boot/config-6.1"), config).unwrap();
        assert_eq!(check(root.path(), "6.2"), None);
        check(root.path(), "6.1").unwrap()
    }

    #[test]
    fn the_documented_fragment_satisfies_the_check() {
        expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/kernel.config")]
            .assert_eq(&fragment());
        assert!(matches!(findings_with(&fragment())[..], [Finding::Ok(_)]));
    }

    #[test]
    fn each_missing_option_is_named_with_its_feature() {
        let config = fragment()
            .replace("CONFIG_VETH=y", "# CONFIG_VETH is not set")
            .replace("CONFIG_BRIDGE=y", "CONFIG_BRIDGE=m")
            .replace("CONFIG_WIREGUARD=y", "");
        let [Finding::Warning(needed), Finding::Ok(optional)] = &findings_with(&config)[..] else { panic!() };
        assert!(needed.contains("lacks CONFIG_VETH, for the pod network"), "{needed}");
        assert!(optional.contains("CONFIG_WIREGUARD: --flannel-backend wireguard-native"), "{optional}");
    }
}
