//! The kernel parameters that upstream's kubelet sets, and with `--protect-kernel-defaults` only checks.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::Obstacle;
use crate::config::Config;
use skiff_cri::paths::DEFAULT_DATA_DIR;

pub const ROOT: &str = "/proc/sys";
const CHECK_PERIOD: Duration = Duration::from_secs(10);

const PARAMETERS: [(&str, u64); 6] = [
    // Limits are enforced by cgroups and eviction.
    ("vm.overcommit_memory", 1),
    ("vm.panic_on_oom", 0),
    // A machine with a damaged kernel reboots.
    ("kernel.panic", 10),
    ("kernel.panic_on_oops", 1),
    // Each container has a keyring.
    ("kernel.keys.root_maxkeys", 1_000_000),
    ("kernel.keys.root_maxbytes", 25_000_000),
];

/// Returns when pods may start. A skiff with another data directory may share the machine, and changes nothing.
pub async fn prepare(config: &Config, obstacle: &Obstacle) {
    let root = Path::new(ROOT);
    if !config.settings.protects_kernel_defaults {
        if config.data_dir == Path::new(DEFAULT_DATA_DIR) {
            set(root);
        }
        return;
    }

    while let Some(why) = protection_problem(root) {
        if obstacle.send_replace(Some(why.clone())).as_ref() != Some(&why) {
            tracing::error!("the node starts no pods because of {why}");
        }
        tokio::time::sleep(CHECK_PERIOD).await;
    }
    obstacle.send_replace(None);
}

/// What keeps pods from starting under `--protect-kernel-defaults`, with its remedy.
pub fn protection_problem(root: &Path) -> Option<String> {
    let settings: Vec<String> = differing(root).iter().map(|(name, value)| format!("{name}={value}")).collect();
    (!settings.is_empty()).then(|| {
        format!("--protect-kernel-defaults: set these in /etc/sysctl.d and apply them: {}", settings.join(" "))
    })
}

fn set(root: &Path) {
    for (name, value) in differing(root) {
        match fs::write(root.join(name.replace('.', "/")), value.to_string()) {
            Ok(()) => tracing::info!(name, value, "set a kernel parameter"),
            Err(error) => tracing::warn!(name, value, %error, "cannot set a kernel parameter; set it on the host"),
        }
    }
}

/// Without those that this kernel lacks.
fn differing(root: &Path) -> Vec<(&'static str, u64)> {
    let differs = |(name, value): &(&str, u64)| {
        fs::read_to_string(root.join(name.replace('.', "/"))).is_ok_and(|text| text.trim() != value.to_string())
    };
    PARAMETERS.into_iter().filter(differs).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parameters_that_exist_and_differ_are_set() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("vm")).unwrap();
        for name in ["vm/overcommit_memory", "vm/panic_on_oom"] {
            fs::write(root.path().join(name), "0\n").unwrap();
        }

        assert_eq!(differing(root.path()), [("vm.overcommit_memory", 1)]);
        assert!(protection_problem(root.path()).unwrap().ends_with("apply them: vm.overcommit_memory=1"));
        set(root.path());
        assert_eq!(protection_problem(root.path()), None);
    }
}
