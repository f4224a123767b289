//! Lets skiff's kubelet take over the container runtime of kubeadm's, with the containers in it.
//!
//! k3s and k0s run containerd themselves, so it ends with them.

use std::os::unix::fs::FileTypeExt;

use super::settings::Flags;
use super::source::{self, Source};
use super::{Distribution, MigrateError, Plan};
use skiff_object::TreePath;

const KUBELET_DIR: &str = "/var/lib/kubelet";
const DEFAULT_ENDPOINT: &str = "unix:///run/containerd/containerd.sock";
/// Variables with the kubelet's arguments. Later files win.
const ARGUMENT_FILES: [&str; 3] =
    ["/var/lib/kubelet/kubeadm-flags.env", "/etc/default/kubelet", "/etc/sysconfig/kubelet"];
/// Flags that running pods depend on, and their fields in a KubeletConfiguration.
const SETTINGS: [(&str, &str); 3] = [
    ("container-runtime-endpoint", "containerRuntimeEndpoint"),
    ("cgroup-driver", "cgroupDriver"),
    ("max-pods", "maxPods"),
];

/// Adds the settings if the runtime's socket and the pods' volumes exist. Returns whether they do.
pub fn adopt(source: &Source, plan: &mut Plan) -> Result<bool, MigrateError> {
    if source.distribution != Distribution::Kubeadm {
        return Ok(false);
    }
    let kubelet = kubelet_flags(source)?;
    let socket = kubelet.last("container-runtime-endpoint").unwrap_or_default().trim_start_matches("unix://");
    let dir = kubelet.last("root-dir").unwrap_or(KUBELET_DIR);
    let has_runtime = source.path(socket).metadata().is_ok_and(|file| file.file_type().is_socket());
    if !has_runtime || !source.path(dir).join("pods").is_dir() {
        return Ok(false);
    }
    for (flag, _) in SETTINGS {
        plan.flags.add(flag, kubelet.last(flag).unwrap_or_default());
    }
    plan.flags.add("kubelet-root-dir", dir);
    plan.warnings.push(format!(
        "the containers in {socket} are adopted: keep that runtime and {dir}, and do not run `kubeadm reset`"
    ));
    Ok(true)
}

fn kubelet_flags(source: &Source) -> Result<Flags, MigrateError> {
    let files = ARGUMENT_FILES.iter().map(|path| source.path(path)).filter(|path| path.exists());
    let text = files.map(|path| source::read(&path)).collect::<Result<Vec<_>, _>>()?.join("\n");
    let values = text.lines().filter(|line| line.starts_with("KUBELET_")).filter_map(|line| line.split_once('='));
    let mut flags =
        Flags::parse(values.flat_map(|(_, value)| value.trim().trim_matches(['"', '\'']).split_whitespace()));
    for file in ["instance-config.yaml", "config.yaml"] {
        let config = source::read_yaml(&source.path(KUBELET_DIR).join(file))?;
        for (flag, field) in SETTINGS {
            flags.set_default(
                flag,
                &config.int(field).map_or_else(|| config.text(field).into(), |number| number.to_string()),
            );
        }
    }
    flags.set_default("container-runtime-endpoint", DEFAULT_ENDPOINT);
    Ok(flags)
}
