//! Chooses the runtime handler of pods without a RuntimeClass.
//!
//! The choice may differ from one start to the next. containerd stores the program's path with each sandbox and gives
//! it to the sandbox's later containers, so only new sandboxes follow a change.

use std::fmt;
use std::path::Path;
use std::process::Command;

use super::runtimes::{self, CRUN, RUNC};
use super::{Options, drop_ins};
use crate::cgroup_driver::CgroupDriver;
use crate::defaults::Defaults;
use crate::embedded::will_use_shim;

/// Ubuntu 24.04 has this version. Earlier ones have faults that pods meet, such as in CPU limits and in an exec right after
/// the start.
const CRUN_VERSION_MIN: [u32; 3] = [1, 14, 1];
/// Earlier ones refuse the versions of the OCI specification that newer containerds write. Only skiff's shim mends that.
const CRUN_VERSION_MIN_WITH_STOCK_SHIM: [u32; 3] = [1, 14, 3];
/// Exists if cgroup v2 is mounted beside v1.
const HYBRID_MARK: &str = "/sys/fs/cgroup/unified/cgroup.controllers";

/// The default runtime, by the reason for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultRuntime {
    /// By `--default-runtime`.
    Configured(&'static str),
    Crun,
    Runc(Obstacle),
}

/// Why crun is not the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    FixedDefaults,
    /// Its settings, such as a base specification with limits, would not apply to crun.
    RuncDropIn,
    /// crun refuses to start containers once a controller is in the v2 hierarchy, where all unmounted ones are.
    HybridCgroups,
    /// crun gives an exec the OOM score of its caller, so a greedy command would get all other pods killed.
    StockShim,
    NotInstalled,
    NoVersion,
    TooOld,
    MissingFeature(&'static str),
}

impl DefaultRuntime {
    /// Runs `crun --version` if the answer depends on it. Blocks.
    pub fn choose(configured: Option<&'static str>, data_dir: &Path, driver: CgroupDriver, options: &Options) -> Self {
        if let Some(handler) = configured {
            return Self::Configured(handler);
        }

        // Invalid files keep containerd from starting, which reports them.
        let drop_ins = drop_ins::read(&options.drop_in_dir_in(data_dir));
        let node = Node {
            defaults: Defaults::of(data_dir),
            has_runc_drop_in: drop_ins.is_ok_and(|drop_ins| drop_ins.has_handler(RUNC)),
            has_hybrid_cgroups: Path::new(HYBRID_MARK).exists(),
            has_own_shim: will_use_shim(data_dir, options.shim.as_ref()),
            has_runc: runtimes::require(RUNC).is_ok(),
            driver,
        };
        match node.admits_crun(crun_version) {
            Ok(()) => Self::Crun,
            Err(obstacle) => Self::Runc(obstacle),
        }
    }

    pub fn handler(self) -> &'static str {
        match self {
            Self::Configured(handler) => handler,
            Self::Crun => CRUN,
            Self::Runc(_) => RUNC,
        }
    }
}

impl fmt::Display for DefaultRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the default runtime is {}: ", self.handler())?;
        match self {
            Self::Configured(_) => f.write_str("--default-runtime is set"),
            Self::Crun => f.write_str("it is installed and supports this machine"),
            Self::Runc(Obstacle::FixedDefaults) => f.write_str("this node first ran with version 0.2 or earlier"),
            Self::Runc(Obstacle::RuncDropIn) => f.write_str("a drop-in file of containerd configures it"),
            Self::Runc(Obstacle::HybridCgroups) => f.write_str("crun does not support hybrid cgroups"),
            Self::Runc(Obstacle::StockShim) => {
                f.write_str("crun needs skiff's shim to run and confine pods as runc does")
            }
            Self::Runc(Obstacle::NotInstalled) => f.write_str("crun is not installed"),
            Self::Runc(Obstacle::NoVersion) => f.write_str("`crun --version` reports no version"),
            Self::Runc(Obstacle::TooOld) => {
                let [major, minor, patch] = CRUN_VERSION_MIN;
                write!(f, "crun is older than {major}.{minor}.{patch}")
            }
            Self::Runc(Obstacle::MissingFeature(feature)) => write!(f, "crun was built without {feature}"),
        }
    }
}

/// The facts that the choice depends on, apart from crun itself.
#[derive(Clone, Copy)]
struct Node {
    defaults: Defaults,
    has_runc_drop_in: bool,
    has_hybrid_cgroups: bool,
    has_own_shim: bool,
    has_runc: bool,
    driver: CgroupDriver,
}

impl Node {
    fn admits_crun(self, crun_version: impl FnOnce() -> Result<String, Obstacle>) -> Result<(), Obstacle> {
        if self.defaults == Defaults::Fixed {
            return Err(Obstacle::FixedDefaults);
        }
        if self.has_runc_drop_in {
            return Err(Obstacle::RuncDropIn);
        }
        if self.has_hybrid_cgroups {
            return Err(Obstacle::HybridCgroups);
        }
        // A node that has only crun goes on running pods.
        if !self.has_own_shim && self.has_runc {
            return Err(Obstacle::StockShim);
        }

        let output = crun_version()?;
        let version = version_in(&output).ok_or(Obstacle::NoVersion)?;
        if version < CRUN_VERSION_MIN {
            return Err(Obstacle::TooOld);
        }
        if !self.has_own_shim && version < CRUN_VERSION_MIN_WITH_STOCK_SHIM {
            return Err(Obstacle::StockShim);
        }

        // The first three confine containers: capabilities, system calls, and devices on cgroup v2.
        let systemd = (self.driver == CgroupDriver::Systemd).then_some("SYSTEMD");
        let mut needed = ["CAP", "SECCOMP", "EBPF"].into_iter().chain(systemd);
        let built: Vec<&str> = output.split_whitespace().filter_map(|word| word.strip_prefix('+')).collect();
        match needed.find(|feature| !built.contains(feature)) {
            Some(feature) => Err(Obstacle::MissingFeature(feature)),
            None => Ok(()),
        }
    }
}

fn crun_version() -> Result<String, Obstacle> {
    let program = runtimes::require(CRUN).map_err(|_| Obstacle::NotInstalled)?;
    // Even for this, crun creates its state directory unless that exists.
    let output = Command::new(program).args(["--root", "/", "--version"]).output().map_err(|_| Obstacle::NoVersion)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// From `crun version 1.21`, or `crun version 1.14.4.0.0.0.5-abcd` for a build between releases.
fn version_in(output: &str) -> Option<[u32; 3]> {
    let text = output.lines().next()?.strip_prefix("crun version ")?;
    let mut numbers = text.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    Some([numbers.next()?, numbers.next()?, numbers.next().unwrap_or(0)])
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Node = Node {
        defaults: Defaults::Light,
        has_runc_drop_in: false,
        has_hybrid_cgroups: false,
        has_own_shim: true,
        has_runc: true,
        driver: CgroupDriver::Systemd,
    };
    const FEATURES: &str = "+SYSTEMD +SELINUX +APPARMOR +CAP +SECCOMP +EBPF +YAJL";

    fn obstacle(node: Node, version: &str, features: &str) -> Option<Obstacle> {
        node.admits_crun(|| Ok(format!("crun version {version}\nspec: 1.0.0\n{features}\n"))).err()
    }

    #[test]
    fn a_new_node_takes_a_crun_that_accepts_every_containerd() {
        for version in ["1.14.1", "1.21", "1.14.4.0.0.0.5-abcd", "2.0"] {
            assert_eq!(obstacle(NEW, version, FEATURES), None, "{version}");
        }
        for version in ["0.17", "1.8.1", "1.14"] {
            assert_eq!(obstacle(NEW, version, FEATURES), Some(Obstacle::TooOld), "{version}");
        }
        assert_eq!(obstacle(NEW, "UNKNOWN", FEATURES), Some(Obstacle::NoVersion));
    }

    #[test]
    fn runc_stays_after_an_upgrade_with_its_drop_in_and_on_hybrid_cgroups() {
        for (node, expected) in [
            (Node { defaults: Defaults::Fixed, ..NEW }, Obstacle::FixedDefaults),
            (Node { has_runc_drop_in: true, ..NEW }, Obstacle::RuncDropIn),
            (Node { has_hybrid_cgroups: true, ..NEW }, Obstacle::HybridCgroups),
        ] {
            assert_eq!(obstacle(node, "1.21", FEATURES), Some(expected));
        }
    }

    #[test]
    fn containerds_shim_gets_crun_only_where_runc_is_missing() {
        let stock = Node { has_own_shim: false, ..NEW };
        assert_eq!(obstacle(stock, "1.26", FEATURES), Some(Obstacle::StockShim));
        assert_eq!(obstacle(Node { has_runc: false, ..stock }, "1.26", FEATURES), None);
        assert_eq!(obstacle(Node { has_runc: false, ..stock }, "1.14.1", FEATURES), Some(Obstacle::StockShim));
    }

    #[test]
    fn crun_must_confine_containers_and_support_the_cgroup_driver() {
        let cgroupfs = Node { driver: CgroupDriver::Cgroupfs, ..NEW };
        assert_eq!(obstacle(cgroupfs, "1.21", "+CAP +SECCOMP +EBPF"), None);
        assert_eq!(obstacle(NEW, "1.21", "+CAP +SECCOMP +EBPF"), Some(Obstacle::MissingFeature("SYSTEMD")));
        assert_eq!(obstacle(NEW, "1.21", "+SYSTEMD +CAP +EBPF"), Some(Obstacle::MissingFeature("SECCOMP")));
    }

    #[test]
    fn the_flag_wins_over_a_drop_in_for_runc() {
        let dir = tempfile::tempdir().unwrap();
        let drop_in = "[plugins.'io.containerd.grpc.v1.cri'.containerd.runtimes.runc]\nbase_runtime_spec = '/a.json'";
        std::fs::write(dir.path().join("a.toml"), drop_in).unwrap();
        let options = Options { drop_in_dir: Some(dir.path().into()), ..Options::default() };
        let choose = |configured| DefaultRuntime::choose(configured, dir.path(), CgroupDriver::Cgroupfs, &options);

        assert_eq!(choose(None), DefaultRuntime::Runc(Obstacle::RuncDropIn));
        assert_eq!(choose(Some(CRUN)).to_string(), "the default runtime is crun: --default-runtime is set");
    }
}
