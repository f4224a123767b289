//! Generates containerd's configuration file.

use std::path::PathBuf;

use super::Options;
use super::runtimes::{CRUN, RUNC, Runtime};
use crate::cgroup_driver::CgroupDriver;
use skiff_cri::paths::Paths;

/// Those that containerd has built in.
pub(crate) const SNAPSHOTTERS: [&str; 7] = ["overlayfs", "native", "btrfs", "devmapper", "zfs", "erofs", "blockfile"];
/// They would log errors on most machines.
const DISABLED_SNAPSHOTTERS: [&str; 4] = ["aufs", "btrfs", "devmapper", "zfs"];

/// Capabilities of the machine that the configuration depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// Whether `oom_score_adj` may be lowered (CAP_SYS_RESOURCE).
    pub can_lower_oom_score: bool,
    /// Whether overlayfs can be mounted in the data directory.
    pub has_overlayfs: bool,
    pub cgroup_driver: CgroupDriver,
    pub runtimes: Vec<Runtime>,
    /// skiff's shim, if runc and crun use it.
    pub own_shim: Option<PathBuf>,
}

/// Configuration version 2, which containerd 1.6, 1.7 and 2.x support.
///
/// Snapshot annotations make containerd 2.1 and later pull images with the CRI plugin. The default, the transfer
/// service, unpacks images for overlayfs only.
///
/// Two timers would cost an idle node CPU for each container. The restart monitor, which has another name in 2.x, reads
/// them all to find those of nerdctl. The CPU sampler of the newest versions asks every shim each second, for a rate that
/// the kubelet does not read. Its key exists only in the plugin's own table, which older versions ignore.
///
/// A shim on a starved machine misses containerd's default timeouts of 2 and 5 s. containerd would then start a container
/// in the namespaces of process 0, or delete a running task that it loads after its own restart.
pub fn render(paths: &Paths, pause_image: &str, default_runtime: &str, machine: &Machine, options: &Options) -> String {
    let root = quoted(&paths.containerd);
    let state = quoted(paths.run.join("containerd"));
    let socket = quoted(paths.containerd_socket());
    let cni_bin = quoted(&paths.cni_bin);
    let cni_conf = quoted(&paths.cni_conf);
    let registries = quoted(&paths.registries);

    let detected = if machine.has_overlayfs { "overlayfs" } else { "native" };
    let snapshotter = options.snapshotter.as_deref().unwrap_or(detected);
    let disabled = DISABLED_SNAPSHOTTERS.iter().filter(|name| **name != snapshotter);
    let disabled: String = disabled.map(|name| format!("  \"io.containerd.snapshotter.v1.{name}\",\n")).collect();
    let snapshotter = quoted(snapshotter);

    let Options { has_selinux, has_nonroot_devices, .. } = options;
    let restrict_oom = !machine.can_lower_oom_score;
    let runtimes: String = machine.runtimes.iter().map(|runtime| handler(runtime, machine)).collect();
    format!(
        r#"# Written by skiff at each start; changes made here are lost.
version = 2
root = {root}
state = {state}
oom_score = 0
disabled_plugins = [
{disabled}  "io.containerd.tracing.processor.v1.otlp", "io.containerd.internal.v1.tracing",
  "io.containerd.internal.v1.restart", "io.containerd.monitor.container.v1.restart",
]

[timeouts]
  "io.containerd.timeout.shim.load" = "30s"
  "io.containerd.timeout.task.state" = "30s"

[grpc]
  address = {socket}

[plugins."io.containerd.cri.v1.runtime"]
  stats_collect_period = "1m"

[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause_image}"
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  image_pull_with_sync_fs = true
  enable_cdi = true
  enable_selinux = {has_selinux}
  device_ownership_from_security_context = {has_nonroot_devices}
  enable_unprivileged_ports = true
  enable_unprivileged_icmp = true
  restrict_oom_score_adj = {restrict_oom}
  tolerate_missing_hugetlb_controller = true
  disable_hugetlb_controller = true

[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = {cni_bin}
  conf_dir = {cni_conf}
  max_conf_num = 1
  use_internal_loopback = true

[plugins."io.containerd.grpc.v1.cri".registry]
  config_path = {registries}

[plugins."io.containerd.grpc.v1.cri".containerd]
  snapshotter = {snapshotter}
  default_runtime_name = "{default_runtime}"
  discard_unpacked_layers = false
  disable_snapshot_annotations = false
{runtimes}"#
    )
}

fn handler(runtime: &Runtime, machine: &Machine) -> String {
    let table = format!(r#"plugins."io.containerd.grpc.v1.cri".containerd.runtimes.{}"#, runtime.handler);
    let mut text = format!("\n[{table}]\n  runtime_type = \"{}\"\n", runtime.runtime_type);
    if let Some(shim) = machine.own_shim.as_ref().filter(|_| [RUNC, CRUN].contains(&runtime.handler)) {
        text += &format!("  runtime_path = {}\n", quoted(shim));
    }
    if let Some(binary) = &runtime.binary {
        let has_systemd = machine.cgroup_driver == CgroupDriver::Systemd;
        text += &format!("\n[{table}.options]\n  SystemdCgroup = {has_systemd}\n");
        // runc is the shim's default. Without its path, the file stays the same when runc moves.
        if runtime.handler != RUNC {
            text += &format!("  BinaryName = {}\n", quoted(binary));
        }
    }
    text
}

/// A path or text as a TOML basic string.
pub fn quoted(text: impl AsRef<std::ffi::OsStr>) -> String {
    let text = text.as_ref().to_string_lossy();
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if c.is_control() => out.push_str(&format!("\\u{:04X}", c as u32)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use expect_test::expect;

    use super::*;

    fn machine(runtimes: &[(&'static str, &str)]) -> Machine {
        let runtimes = runtimes.iter().map(|(handler, program)| Runtime::new(handler, program.into())).collect();
        let cgroup_driver = CgroupDriver::Systemd;
        Machine { can_lower_oom_score: false, has_overlayfs: false, cgroup_driver, runtimes, own_shim: None }
    }

    fn rendered(default_runtime: &str, runtimes: &[(&'static str, &str)]) -> String {
        render(
            &Paths::of(Path::new("/data/a \"b\"")),
            "skiff.local/pause:1",
            default_runtime,
            &machine(runtimes),
            &Options::default(),
        )
    }

    #[test]
    fn the_file_says_what_the_machine_lacks() {
        let file = rendered(RUNC, &[(RUNC, "/sbin/runc")]);
        assert!(file.contains("snapshotter = \"native\""));
        assert!(file.contains("restrict_oom_score_adj = true"));
        assert!(file.contains("SystemdCgroup = true"));
        assert!(file.contains(r#"root = "/data/a \"b\"/agent/containerd""#));
    }

    #[test]
    fn a_chosen_snapshotter_is_not_disabled() {
        let cgroup_driver = CgroupDriver::Cgroupfs;
        let machine = Machine { can_lower_oom_score: true, has_overlayfs: true, cgroup_driver, ..machine(&[]) };
        let options = Options { snapshotter: Some("zfs".into()), has_selinux: true, ..Options::default() };
        let file: toml::Table = render(&Paths::of(Path::new("/d")), "p", RUNC, &machine, &options).parse().unwrap();

        let cri = &file["plugins"]["io.containerd.grpc.v1.cri"];
        assert_eq!(
            (cri["containerd"]["snapshotter"].as_str(), cri["enable_selinux"].as_bool()),
            (Some("zfs"), Some(true))
        );
        let disabled = file["disabled_plugins"].to_string();
        assert!(disabled.contains("btrfs") && !disabled.contains("zfs"));
    }

    #[test]
    fn containerd_does_no_work_that_the_kubelet_has_no_use_for() {
        let file: toml::Table = rendered(RUNC, &[]).parse().unwrap();
        let plugins = &file["plugins"];

        assert_eq!(file["disabled_plugins"].to_string().matches(".v1.restart").count(), 2);
        assert_eq!(plugins["io.containerd.cri.v1.runtime"]["stats_collect_period"].as_str(), Some("1m"));
        assert_eq!(plugins["io.containerd.grpc.v1.cri"]["cni"]["use_internal_loopback"].as_bool(), Some(true));
    }

    #[test]
    fn only_runc_and_crun_get_the_own_shim() {
        let runtimes = [(RUNC, "/sbin/runc"), ("crun", "/bin/crun"), ("nvidia", "/bin/nvidia-container-runtime")];
        let machine = Machine { own_shim: Some("/own".into()), ..machine(&runtimes) };
        let text = render(&Paths::of(Path::new("/d")), "p", RUNC, &machine, &Options::default());
        let file: toml::Table = text.parse().unwrap();

        let handlers = &file["plugins"]["io.containerd.grpc.v1.cri"]["containerd"]["runtimes"];
        let paths = runtimes.map(|(name, _)| handlers[name].get("runtime_path").and_then(toml::Value::as_str));
        assert_eq!(paths, [Some("/own"), Some("/own"), None]);
    }

    #[test]
    fn each_installed_runtime_is_a_handler() {
        let runtimes = [(RUNC, "/sbin/runc"), ("crun", "/bin/crun"), ("spin", "/bin/containerd-shim-spin-v2")];
        let file = rendered("crun", &runtimes);
        expect![[r#"
            default_runtime_name = "crun"
              discard_unpacked_layers = false
              disable_snapshot_annotations = false

            [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
              runtime_type = "io.containerd.runc.v2"

            [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
              SystemdCgroup = true

            [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.crun]
              runtime_type = "io.containerd.runc.v2"

            [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.crun.options]
              SystemdCgroup = true
              BinaryName = "/bin/crun"

            [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.spin]
              runtime_type = "io.containerd.spin.v2"
        "#]]
        .assert_eq(&file[file.find("default_runtime_name").unwrap()..]);
    }
}
