//! Under systemd: clients during a restart, an upgrade and a rollback, the watchdog, and hostile clients with little memory.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::machine::Machine;
use super::steps::{IMAGE, RELEASE, install_with};

const INSTALL: &str = "SKIFF_INSTALL_SKIP_PACKAGES=true SKIFF_INSTALL_WAIT_SECS=300";
const CHILDREN: &str = "pgrep -x 'skiff-(ingress|dns)'";
const GET: &str = "curl -fsS -m 120 -H 'Host: web.test' http://127.0.0.1";
const LOOK_UP: &str = "/root/busybox nslookup -type=a -retry=1 -timeout=120 web.default.svc.cluster.local 10.43.0.10";

/// A server with an Ingress that has been used.
pub fn install(m: &Machine) {
    install_with(m, "");
    m.put(&[Path::new("/bin/busybox")], "/root");
    m.run(&format!(
        "kubectl run web --image={IMAGE} --port=80 --expose -- \
         sh -c 'dd if=/dev/zero of=/www/large bs=1M count=32; echo up >/www/index.html; exec httpd -f -p 80 -h /www'"
    ));
    m.run("kubectl create ingress web --rule='web.test/*=web:80' --annotation=nginx.ingress.kubernetes.io/proxy-read-timeout=900");
    m.wait(&format!("{GET} && {LOOK_UP}"));
    assert!(!m.run("journalctl -u skiff").contains("cannot confine"));
}

pub fn restart(m: &Machine) {
    let before = m.run(CHILDREN);
    without_a_failure(m, || {
        m.run("systemctl restart skiff");
        m.wait("[ $(journalctl -u skiff | grep -c 'adopted a child process') = 2 ]");
    });
    assert_eq!(m.run(CHILDREN), before);
}

pub fn upgrade(m: &Machine) {
    let before = m.run(CHILDREN).replace('\n', "|");
    without_a_failure(m, || {
        m.run(&format!("echo newer >>{RELEASE}/skiff; {INSTALL} sh {RELEASE}/install.sh"));
        m.wait("[ $(journalctl -u skiff | grep -c 'draining a child process') = 2 ]");
    });
    m.wait(&format!("! {CHILDREN} | grep -xE '{before}'"));
}

/// To the previous release in `SKIFF_OLD_BINARY` and back. Each release replaces the children of the other.
pub fn rollback(m: &Machine) {
    let old = std::env::var_os("SKIFF_OLD_BINARY").map(PathBuf::from);
    let old = old.expect("SKIFF_OLD_BINARY names the previous release; tests/run.sh vm builds it");
    m.put(&[&old], "/root/old");
    let new = format!("sh {RELEASE}/install.sh");
    let old = format!("SKIFF_INSTALL_BINARY=/root/old/{} {new}", old.file_name().unwrap().display());

    for command in [&old, &new, &format!("{new} rollback"), &new] {
        let before = m.run(CHILDREN).replace('\n', "|");
        m.run(&format!("{INSTALL} {command}"));
        m.wait(&format!("{GET} && {LOOK_UP} && ! {CHILDREN} | grep -xE '{before}'"));
        assert_eq!(m.run(CHILDREN).lines().count(), 2, "{command}");
    }
}

/// A process that has stopped is killed and started again.
pub fn watchdog(m: &Machine) {
    assert_eq!(m.wait("systemctl show --value -p WatchdogUSec skiff | grep min"), "3min");
    configure(m, "WatchdogSec=20\nTimeoutAbortSec=5\nLimitCORE=0");
    m.run("sleep 30");
    assert_eq!(m.run("systemctl show --value -p NRestarts skiff"), "0");

    m.run("kill -STOP $(systemctl show --value -p MainPID skiff)");
    m.wait("journalctl -u skiff | grep -i 'watchdog timeout'");
    m.wait("kubectl --request-timeout=10s get nodes");
}

pub fn hostile_clients(m: &Machine) {
    configure(m, "MemoryMax=512M\nMemorySwapMax=0");
    // A backend that accepts and says nothing, so that requests stay.
    m.run(&format!("kubectl run silent --image={IMAGE} --port=80 --expose -- sh -c 'httpd -p 80; kill -STOP $(pidof httpd); sleep 1d'"));
    m.run("kubectl create ingress silent --rule='a.test/*=silent:80'; kubectl wait --for=condition=Ready pod/silent --timeout=200s");
    m.wait(&format!("{GET} && {LOOK_UP}"));
    let processes = format!("systemctl show --value -p MainPID skiff; {CHILDREN}");
    let before = m.run(&processes);

    let kubeconfig = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&kubeconfig, m.run("sed s/127.0.0.1/10.77.0.1/ $KUBECONFIG")).unwrap();
    // Outside the machines' network namespace, their address would be somebody else's.
    let mut attack = Command::new("ip");
    attack.args(["netns", "exec", "skiffvm"]).arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/hostile.py"));
    attack.args(["--seconds=45", "--ingress-port=80", "--kubeconfig"]).arg(kubeconfig.path());
    let has_passed = attack.status().unwrap().success();

    let group = "/sys/fs/cgroup/system.slice/skiff.service";
    println!(
        "{}",
        m.run(&format!("grep -H . {group}/memory.peak {group}/memory.events; ps -o rss,comm -C skiff,skiff-ingress"))
    );
    assert!(has_passed);
    m.run(&format!("grep -x 'oom_kill 0' {group}/memory.events && {GET}"));
    assert_eq!(m.run(&processes), before);
}

pub fn uninstall(m: &Machine) {
    m.run("rm -rf /run/systemd/system/skiff.service.d");
    super::steps::uninstall(m);
    m.run(&format!("! {CHILDREN}"));
}

fn configure(m: &Machine, settings: &str) {
    let dir = "/run/systemd/system/skiff.service.d";
    m.run(&format!("mkdir -p {dir}; echo '[Service]\n{settings}' >{dir}/test.conf; systemctl daemon-reload; systemctl restart skiff"));
}

/// Makes `change` during a download, requests and DNS queries, none of which is retried.
fn without_a_failure(m: &Machine, change: impl FnOnce()) {
    let repeat = |name: &str, command: &str| {
        format!(
            "(until [ -e done ]; do {command} >>log 2>&1 && echo {name} || echo failed {name}; sleep 0.3; done >>results) &"
        )
    };
    // The download is larger than all buffers on its way, and is read only at the end.
    let download =
        format!("{}/large | (until [ -e done ]; do sleep 1; done; wc -c >>results)", GET.replace("120", "900"));
    let script = [repeat("request", GET), repeat("query", LOOK_UP), download, "wait; touch ended".into()].join("\n");
    m.run(&format!("rm -rf /tmp/clients; mkdir /tmp/clients; cat >/tmp/clients/run <<'END'\n{script}\nEND"));
    m.run("systemd-run --working-directory=/tmp/clients sh run");
    m.wait("grep query /tmp/clients/results && grep request /tmp/clients/results");

    change();
    m.run("touch /tmp/clients/done");
    let results = m.wait("cd /tmp/clients && [ -e ended ] && sort -u results");
    assert_eq!(results, format!("{}\nquery\nrequest", 32 << 20), "{}", m.run("sort -u /tmp/clients/log"));
}
