//! What needs a whole machine: a USB device, and `poweroff`.

use std::time::{Duration, Instant};

use super::machine::Machine;
use super::steps::{IMAGE, install_with};

/// The IDs of the emulated adapter.
const ADAPTER: &str = "SKIFF_HOST_DEVICE=serial=usb:0403:6001,as=/dev/modem";
const GRACE_SECONDS: u64 = 10;
/// systemd waits so long for processes that ignore SIGTERM.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(90);

fn create_pod(m: &Machine, name: &str, container: &str) {
    let spec = format!(
        "terminationGracePeriodSeconds: {GRACE_SECONDS}, volumes: [{{name: host, hostPath: {{path: /srv}}}}], \
         containers: [{{name: c, image: '{IMAGE}', command: [sleep, 1d], {container}}}]"
    );
    m.run(&format!(
        "kubectl create -f - <<'EOF'\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{{spec}}}}}\nEOF"
    ));
}

pub fn install(m: &Machine) {
    install_with(m, ADAPTER);
}

pub fn serial_device(m: &Machine) {
    let unprivileged = "securityContext: {runAsUser: 1000, capabilities: {drop: [ALL]}}";
    create_pod(m, "reader", &format!("{unprivileged}, resources: {{limits: {{devices.skiff.io/serial: 1}}}}"));
    m.wait("kubectl get events | grep -F 'Insufficient devices.skiff.io/serial'");

    for _ in 0..2 {
        let mut adapter = m.plug();
        m.wait("kubectl exec reader -- test -c /dev/modem");
        let read =
            || m.run("kubectl exec reader -- sh -c 'stty -F /dev/modem -echo; head -n 2 /dev/modem | tail -n 1'");
        assert_eq!(adapter.while_sending("hello\n", read), "hello");

        m.unplug();
        m.wait("kubectl get pod reader | grep DeviceUnavailable");
    }
    m.run("kubectl delete pod reader");
}

/// The container ignores SIGTERM, as `sleep` does when it is process 1.
pub fn poweroff(m: &Machine) {
    let hook = "lifecycle: {preStop: {exec: {command: [sh, -c, 'echo ran >>/host/hook']}}}";
    create_pod(m, "stubborn", &format!("{hook}, volumeMounts: [{{name: host, mountPath: /host}}]"));
    m.wait("kubectl exec stubborn -- true && systemd-inhibit --list | grep skiff");
    assert_eq!(m.run("sysctl -n kernel.panic vm.overcommit_memory"), "10\n1");

    // The second way does not ask logind.
    for (boots, command) in [(1, "poweroff"), (2, "systemctl start --no-block poweroff.target")] {
        let started = Instant::now();
        m.power_off(command);
        println!("      {command}: {:.0?}, with a grace period of {GRACE_SECONDS} s", started.elapsed());
        assert!(started.elapsed() < SYSTEMD_TIMEOUT);

        m.boot();
        m.wait(&format!("kubectl get pod stubborn | grep -E '1/1 +Running +{boots} '"));
        assert_eq!(m.run("wc -l </srv/hook"), boots.to_string());
    }
    m.run(
        "kubectl delete pod stubborn && skiff-uninstall.sh --yes && test ! -e /run/systemd/logind.conf.d/zz-skiff.conf",
    );
}
