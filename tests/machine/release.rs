//! Signed releases: the piped installer, upgrades by Plan, and rollbacks under systemd.

use std::fs;
use std::path::Path;
use std::process::Command;

use skiff_harness::command::run;

use super::image;
use super::machine::Machine;
use super::steps::{IMAGE, binary};

pub const URL: &str = "http://127.0.0.1:8001";
const VERSION: &str = "kubectl get node vm1 -o jsonpath={.status.nodeInfo.kubeletVersion}";
const STATUS: &str = "kubectl -n kube-system get plan all --no-headers";

/// Publishes three channels: the binary, a copy with a higher version, and a program that never becomes ready.
const PUBLISH: &str = r#"
cp "$BINARY" stable
LC_ALL=C sed 's/+skiff[0-7]/+skiff8/g' stable >latest
cat >broken <<'END'
#!/bin/sh
case $* in
--version) echo skiff v9.0.0+skiff9.0.0 ;;
install*) exec /usr/local/bin/skiff "$@" ;;
server) exec sleep 9999 ;;
esac
END
for channel in stable latest broken; do
    "$SOURCES/release.sh" --binary x86_64=$channel --channel $channel --url "$URL" --key key --out site
done
"#;

/// Runs a `script` that makes releases in `dir`, which has a new signing key.
pub fn publish(dir: &Path, script: &str) {
    let script = format!("openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key\n{script}");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).current_dir(dir).env("BINARY", fs::canonicalize(binary()).unwrap());
    run(shell.env("SOURCES", env!("CARGO_MANIFEST_DIR")).env("URL", URL));
}

/// The two lines of the README.
pub fn download(m: &Machine) {
    let dir = tempfile::tempdir().unwrap();
    publish(dir.path(), PUBLISH);
    m.put(&[&dir.path().join("site"), Path::new("/bin/busybox")], "/srv");
    serve(m);
    let archive = dir.path().join("busybox.tar");
    image::write_busybox(&archive, &[IMAGE]);
    m.put(&[&archive], "/var/lib/skiff/agent/images");

    // Only what is synced from now on survives `power_cut`.
    m.run("sync; sysctl vm.dirty_writeback_centisecs=0 vm.dirty_background_ratio=50 vm.dirty_ratio=60");
    m.run(&format!("curl -sfL {URL}/install.sh | sh -"));
    m.run(&format!("kubectl create deployment kept --image={IMAGE} -- sleep 777777"));
    m.wait("kubectl get pods | grep Running");
}

pub fn serve(m: &Machine) {
    m.run(&format!("systemd-run /srv/busybox httpd -f -h /srv/site -p {}", URL.trim_start_matches("http://")));
    m.wait(&format!("curl -sf {URL}/channels/stable"));
}

/// The installation and the images are whole, and dead sandboxes do not accumulate.
pub fn power_cut(m: &Machine) {
    m.cut_power();
    m.boot();
    serve(m);
    for _ in 0..4 {
        let process = m.wait("pgrep -xf 'sleep 777777'");
        m.run(&format!("kill -9 $(pidof pause) {process}"));
    }
    m.wait("kubectl exec deployment/kept -- true");
    m.run("[ $(skiff crictl pods -q | wc -l) -le 3 ]");
}

pub fn plan(m: &Machine) {
    keeps_the_container(m, "latest", || {
        apply(m, "latest");
        let status = m.wait(&format!("{STATUS} | grep -E 'Complete|Failed'"));
        assert!(status.contains("1 of 1 nodes"), "{status}");
        m.run("kubectl get node vm1 | grep ' Ready '");
    });
}

pub fn failed_plan(m: &Machine) {
    keeps_the_container(m, "latest", || {
        apply(m, "broken");
        let status = m.wait(&format!("{STATUS} | grep Failed"));
        assert!(status.contains("vm1: not ready within 120 s: rolled back to"), "{status}");
        m.run("kubectl get node vm1 | grep SchedulingDisabled && kubectl -n kube-system delete plan all");
        m.wait("kubectl get node vm1 | grep ' Ready '");
    });
}

pub fn downgrade(m: &Machine) {
    keeps_the_container(m, "stable", || drop(m.run("skiff-install.sh rollback")));
}

fn apply(m: &Machine, channel: &str) {
    m.run(&format!(
        r#"echo '{{"apiVersion": "upgrade.cattle.io/v1", "kind": "Plan", "metadata": {{"name": "all"}},
        "spec": {{"channel": "{channel}", "nodeSelector": {{}}, "cordon": true}}}}' | kubectl -n kube-system apply -f -"#
    ));
}

/// After `change`, the node runs the version of `channel`, and the container is the same process.
fn keeps_the_container(m: &Machine, channel: &str, change: impl FnOnce()) {
    let process = || m.run("pgrep -xf 'sleep 777777'");
    let before = process();
    change();
    assert_eq!(m.run(VERSION), m.run(&format!("cat /srv/site/channels/{channel}")));
    m.wait("kubectl exec deployment/kept -- true");
    assert_eq!(process(), before);
}
