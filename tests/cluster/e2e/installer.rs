//! Installs, upgrades and uninstalls a service next to the test cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use skiff_harness::binary;
use skiff_harness::cluster::node::{ctr, digest_of, import_busybox};
use skiff_harness::command::{printed, run};

use super::cluster::{Cluster, IMAGE, slowdown, with_slowdown};

/// Settings that avoid conflicts with other installations.
const SETTINGS: &[(&str, &str)] = &[
    ("SKIFF_INSTALL_NAME", "skiff-walk"),
    ("SKIFF_INSTALL_SKIP_PACKAGES", "true"),
    ("SKIFF_HTTPS_LISTEN_PORT", "26543"),
    ("SKIFF_KUBELET_PORT", "21251"),
    ("SKIFF_CLUSTER_CIDR", "10.52.0.0/16"),
    ("SKIFF_SERVICE_CIDR", "10.53.0.0/16"),
    ("SKIFF_NODE_NAME", "installed"),
];

struct Installation {
    data_dir: PathBuf,
    bin_dir: PathBuf,
}

impl Installation {
    fn install(&self) {
        let output = Command::new("sh")
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("install.sh"))
            .envs(SETTINGS.iter().copied())
            .env_remove("SKIFF_BINARY")
            .env("SKIFF_INSTALL_BINARY", binary())
            .env("SKIFF_INSTALL_BIN_DIR", &self.bin_dir)
            .env("SKIFF_DATA_DIR", &self.data_dir)
            .env("SKIFF_INSTALL_WAIT_SECS", (120 * slowdown()).to_string())
            .output()
            .unwrap();
        let printed = printed(&output);
        assert!(output.status.success() && printed.contains("ready. Next:"), "{printed}");
    }

    fn kubectl(&self, line: &str) -> String {
        let mut command = Command::new("kubectl");
        command.arg("--kubeconfig").arg(self.data_dir.join("skiff.yaml")).args(line.split(' ').map(with_slowdown));
        run(command.env("HOME", &self.bin_dir))
    }

    /// Leftovers of the installation on this machine.
    fn traces(&self) -> Vec<String> {
        let digest = digest_of(&self.data_dir);
        let data_dir = self.data_dir.display().to_string();
        let output_of = |program: &str, args: &[&str]| {
            String::from_utf8(Command::new(program).args(args).output().unwrap().stdout).unwrap()
        };
        let mut places = vec![
            output_of("ip", &["-o", "link"]),
            output_of("ip", &["route"]),
            output_of("nft", &["list", "tables"]),
            output_of("ps", &["-eo", "args"]),
            fs::read_to_string("/proc/self/mounts").unwrap(),
        ];
        for dir in ["/run", "/etc/skiff", "/var/log", "/var/lib/cni/results", "/etc/systemd/system", "/etc/init.d"] {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            places.push(entries.map(|entry| format!("{}\n", entry.path().display())).collect());
        }
        places.push(output_of("find", &["/sys/fs/cgroup", "-name", &format!("*{digest}*")]));
        let marks = [digest.as_str(), data_dir.as_str(), "skiff-walk"];
        let lines = places.iter().flat_map(|text| text.lines());
        lines.filter(|line| marks.iter().any(|mark| line.contains(mark))).map(str::to_owned).collect()
    }
}

pub fn install_upgrade_uninstall(c: &mut Cluster) {
    let it = Installation { data_dir: c.scratch("installed"), bin_dir: c.scratch("bin") };
    fs::create_dir_all(&it.bin_dir).unwrap();
    it.install();
    assert!(it.kubectl("get nodes").contains("installed"));
    import_busybox(&it.data_dir, &[IMAGE]);
    it.kubectl(&format!("create deployment kept --image={IMAGE} -- sleep 3600"));
    it.kubectl("rollout status deployment/kept --timeout=60s");
    let container = "get pods -l app=kept -o jsonpath={.items[*].status.containerStatuses[*].containerID}";
    let before = it.kubectl(container);

    it.install();
    assert_eq!(it.kubectl(container), before, "an upgrade stops no container");
    assert!(ctr(&it.data_dir, &["tasks", "list"]).contains(before.trim_start_matches("containerd://")));

    let status = Command::new(it.bin_dir.join("skiff-uninstall.sh")).status().unwrap();
    assert!(status.success(), "the uninstaller failed");
    assert!(!it.data_dir.exists(), "the data is still there");
    assert_eq!(fs::read_dir(&it.bin_dir).unwrap().flatten().filter(|entry| entry.file_name() != ".kube").count(), 0);
    assert_eq!(it.traces(), Vec::<String>::new());
}
