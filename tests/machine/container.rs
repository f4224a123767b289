//! The container image: a whole cluster in a privileged container of the machine's containerd, on cgroup v2.

use std::path::Path;
use std::process::Command;

use skiff_harness::command;

use super::image;
use super::machine::Machine;
use super::steps::{IMAGE, binary, http_get};

const KUBECTL: &str = "ctr tasks exec --exec-id $RANDOM skiff kubectl";
/// As with Docker, the container gets namespaces of its own for the network and for cgroups.
const RUN: &str = "ctr run --detach --log-uri file:///srv/box.log --privileged \
    --with-ns network:/run/netns/box --with-ns cgroup: \
    --mount type=cgroup,src=cgroup,dst=/sys/fs/cgroup,options=rw --cgroup /box \
    --mount type=bind,src=/srv/box,dst=/var/lib/skiff,options=rbind:rw \
    docker.io/library/skiff:test skiff /bin/entrypoint server --node-name box";

const PREPARE: &str = "set -e
    systemd-run --unit box-containerd containerd
    modprobe -a br_netfilter vxlan nft_chain_nat
    ip netns add box
    ip link add box type veth peer name eth0 netns box
    ip address add 192.0.2.1/24 dev box; ip link set box up
    ip -n box address add 192.0.2.2/24 dev eth0; ip -n box link set eth0 up; ip -n box link set lo up";

pub fn run(m: &Machine) {
    let dir = tempfile::tempdir().unwrap();
    let skiff = dir.path().join("skiff.tar");
    write_image(&skiff);
    m.put(&[&skiff], "/srv");
    let busybox = dir.path().join("busybox.tar");
    image::write_busybox(&busybox, &[IMAGE]);
    m.put(&[&busybox], "/srv/box/agent/images");

    m.run(PREPARE);
    m.wait("ctr images import /srv/skiff.tar");
    // A command that is there before skiff must not keep it from setting up its cgroups.
    m.run(&format!("{RUN} && ctr tasks exec --detach --exec-id early skiff sleep 9999"));
    m.wait(&format!("{KUBECTL} get node box | grep -w Ready"));

    m.run(&format!("{KUBECTL} create deployment web --image={IMAGE} --port 80 -- httpd -f -h /etc"));
    m.run(&format!("{KUBECTL} set resources deployment web --limits memory=64Mi"));
    m.run(&format!("{KUBECTL} expose deployment web --type LoadBalancer --port 8080 --target-port 80"));
    m.wait("curl -sfm 5 http://192.0.2.2:8080/hostname");
    m.wait("grep -rx 67108864 --include memory.max /sys/fs/cgroup/box/kubepods");
    let request = http_get("web 8080", "/hostname", 20);
    m.wait(&format!("{KUBECTL} exec deployment/web -- sh -c '{request}' | grep web-"));

    m.run("ctr tasks kill skiff");
    m.wait("ctr tasks list | grep STOPPED");
    m.run("ctr tasks delete skiff && ctr containers delete skiff && systemctl stop box-containerd");
    m.run("ip netns delete box; rm -r /srv/box /srv/box.log /srv/skiff.tar");
}

/// With the containerd, runc, nft and BusyBox of this host.
fn write_image(archive: &Path) {
    let mut python = Command::new("python3");
    python.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/image.py"));
    command::run(python.args(["--arch", "x86_64", "--tag", "test", "--root", "/"]).arg(binary()).arg(archive));
}
