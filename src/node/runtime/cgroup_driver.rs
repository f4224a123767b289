//! The cgroup driver of kubelet and container runtime: systemd or cgroupfs.
//!
//! Both must use the same driver, so the kubelet follows the runtime.

use std::path::Path;

use skiff_cri::client::Cri;
use skiff_object::{Tree, TreePath};

pub const SYSTEM_BUS: &str = "/run/dbus/system_bus_socket";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CgroupDriver {
    Cgroupfs,
    Systemd,
}

impl CgroupDriver {
    pub const ALL: [Self; 2] = [Self::Systemd, Self::Cgroupfs];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cgroupfs => "cgroupfs",
            Self::Systemd => "systemd",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|driver| driver.as_str() == text)
    }

    /// The default driver for a containerd that skiff starts: systemd with cgroup v2, else cgroupfs.
    pub fn preferred() -> Self {
        let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        if is_unified && has_systemd() { Self::Systemd } else { Self::Cgroupfs }
    }

    /// The driver that a container runtime reports.
    pub async fn of_runtime(cri: &Cri) -> Option<Self> {
        if let Ok(config) = cri.runtime_config().await {
            return config.linux.map(|linux| match linux.cgroup_driver() {
                k8s_cri::v1::CgroupDriver::Systemd => Self::Systemd,
                k8s_cri::v1::CgroupDriver::Cgroupfs => Self::Cgroupfs,
            });
        }
        // containerd 1.x does not implement RuntimeConfig; its verbose status contains the configuration.
        let info = cri.status(true).await.ok()?.info;
        Self::of_configuration(&serde_json::from_str(info.get("config")?).ok()?)
    }

    fn of_configuration(config: &Tree) -> Option<Self> {
        let containerd = config.get("containerd")?;
        let runtime = containerd.get("runtimes")?.get(containerd.text("defaultRuntimeName"))?;
        let uses_systemd = runtime.get("options").and_then(|options| options.flag("SystemdCgroup"));
        Some(if uses_systemd == Some(true) { Self::Systemd } else { Self::Cgroupfs })
    }

    /// The cgroup path below `base` with one directory or slice for each of `names`.
    ///
    /// In slice names a dash separates parent and child, so dashes within a name become underscores.
    pub fn path(self, base: &str, names: &[&str]) -> String {
        let mut path = String::new();
        match self {
            Self::Cgroupfs => path = format!("{base}/{}", names.join("/")),
            Self::Systemd => {
                for depth in 1..=names.len() {
                    let slice: Vec<String> = names[..depth].iter().map(|name| name.replace('-', "_")).collect();
                    path.push_str(&format!("/{}.slice", slice.join("-")));
                }
            }
        }
        path
    }
}

/// The cgroup that systemd delegated to this process (`Delegate=`), which runs in `own`.
///
/// `None` without `DelegateSubgroup=`: a cgroup whose children have controllers may not contain processes, so systemd
/// could not restart the service.
pub fn delegated(own: &str) -> Option<&str> {
    let is_unit = |name: &str| name.ends_with(".service") || name.ends_with(".scope");
    let (parent, _) = own.rsplit_once('/')?;
    let unit = own.split('/').rfind(|name| is_unit(name))?;
    let end = own.rfind(unit)? + unit.len();
    (end <= parent.len()).then(|| &own[..end])
}

/// Whether systemd runs this machine and has a system bus, which minimal installations lack.
pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir() && Path::new(SYSTEM_BUS).exists()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn groups_are_named_as_their_driver_wants() {
        let names = ["kubepods-1a2b", "burstable", "pod12-34"];
        assert_eq!(CgroupDriver::Cgroupfs.path("", &names), "/kubepods-1a2b/burstable/pod12-34");
        assert_eq!(CgroupDriver::Cgroupfs.path("/a.service", &["kubepods"]), "/a.service/kubepods");
        assert_eq!(
            CgroupDriver::Systemd.path("", &names),
            "/kubepods_1a2b.slice/kubepods_1a2b-burstable.slice/kubepods_1a2b-burstable-pod12_34.slice"
        );
    }

    #[test]
    fn containerd_shows_its_driver() {
        let config = |options: Tree| {
            let runtimes = json!({"other": {"options": {"SystemdCgroup": true}}, "runc": {"options": options}});
            json!({"containerd": {"defaultRuntimeName": "runc", "runtimes": runtimes}})
        };
        let of = |options| CgroupDriver::of_configuration(&config(options));
        assert_eq!(of(json!({"SystemdCgroup": true})), Some(CgroupDriver::Systemd));
        assert_eq!(of(json!({"SystemdCgroup": false})), Some(CgroupDriver::Cgroupfs));
        assert_eq!(of(Tree::Null), Some(CgroupDriver::Cgroupfs));
        assert_eq!(CgroupDriver::of_configuration(&json!({})), None);
    }

    #[test]
    fn a_unit_s_group_is_used_if_its_processes_are_in_a_subgroup() {
        assert_eq!(delegated("/system.slice/skiff.service/skiff"), Some("/system.slice/skiff.service"));
        for own in ["/system.slice/skiff.service", "/user.slice/user@0.service/app.slice/a.service", "/", "", "/init"] {
            assert_eq!(delegated(own), None, "{own}");
        }
    }
}
