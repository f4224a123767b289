//! NFS, iSCSI and disks, with the kernel's clients. The machine is its own server.

use super::machine::Machine;
use super::steps::{IMAGE, install_with};

const TARGET: &str = "iqn.2026-01.test.skiff:disks";
const ISCSI: &str = "iscsi: {targetPortal: 127.0.0.1, iqn: 'iqn.2026-01.test.skiff:disks', lun: 1, chapAuthSession: true, secretRef: {name: chap}}";
const NFS: &str = "nfs: {server: 127.0.0.1, path: /srv/nfs}";

pub fn install(m: &Machine) {
    install_with(m, "");
    assert_eq!(m.run("readlink /var/lib/kubelet"), "skiff/agent/kubelet");

    m.run("mkdir -p /srv/nfs && echo '/srv/nfs 127.0.0.1(rw,no_root_squash,no_subtree_check)' >/etc/exports && exportfs -r");
    let target = format!("<target {TARGET}>\nbacking-store /srv/lun\nincominguser me secret-secret\n</target>");
    m.run(&format!("truncate -s 64M /srv/lun /srv/disk && echo '{target}' >/etc/tgt/conf.d/skiff.conf"));
    m.run("systemctl restart tgt nfs-server && sync");
    let login = "--from-literal=node.session.auth.username=me --from-literal=node.session.auth.password=secret-secret";
    m.run(&format!("kubectl create secret generic chap {login}"));
}

/// Two pods share each volume, and it outlives both.
pub fn shared(m: &Machine) {
    let device = m.run("losetup --find --show /srv/disk");
    let here = "nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}";
    let local = format!("local: {{path: {device}}}, {here}");

    for (name, source) in [("nfs", NFS), ("iscsi", ISCSI), ("disk", &local)] {
        claim(m, name, source);
        run_pods(m, &[(&format!("{name}-a"), &of_claim(name)), (&format!("{name}-b"), &of_claim(name))]);
        m.run(&format!("kubectl exec {name}-a -- sh -c 'echo {name} >/v/file' && kubectl delete pod {name}-a"));
        assert_eq!(m.run(&format!("kubectl exec {name}-b -- cat /v/file")), name);
        m.run(&format!("kubectl delete pod {name}-b"));
    }
    m.run("! iscsiadm -m session && ! iscsiadm -m node && ! grep /var/lib/skiff/agent/kubelet /proc/mounts");

    run_pods(m, &[("disk", &of_claim("disk"))]);
    assert_eq!(m.run("kubectl exec disk -- cat /v/file"), "disk");
    m.run(&format!("kubectl delete pod disk && losetup -d {device}"));
}

pub fn refusals(m: &Machine) {
    let before = m.run("cksum /srv/lun");
    m.run("mv /sbin/mount.nfs /root");
    apply(
        m,
        &[pod("no-tool", NFS), pod("other-type", &ISCSI.replace("lun: 1", "lun: 1, fsType: xfs"))].join("\n---\n"),
    );

    m.wait("kubectl get events | grep 'install the package nfs-common'");
    m.wait("kubectl get events | grep 'not formatted as xfs, because it already contains ext4'");
    m.run("mv /root/mount.nfs /sbin && kubectl delete pod no-tool other-type");
    assert_eq!(m.run("cksum /srv/lun"), before);
}

/// A claim of 8 MiB on a disk of 128 MiB, until it is expanded.
pub fn quota(m: &Machine) {
    const DIR: &str = "/srv/with quota";
    m.run("truncate -s 128M /srv/quota.img && mkfs.ext4 -q -F -I 256 -O project,quota /srv/quota.img");
    m.run(&format!("mkdir -p '{DIR}' && mount -o loop,prjquota /srv/quota.img '{DIR}'"));
    let config = format!(r#"{{"nodePathMap": [{{"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": ["{DIR}"]}}]}}"#);
    m.run(&format!("kubectl -n kube-system create configmap local-path-config --from-literal=config.json='{config}'"));

    let request = |size: &str| {
        let spec = format!("{{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: {size}}}}}}}");
        apply(m, &format!("apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: quota}}\nspec: {spec}"));
    };
    request("8Mi");
    run_pods(m, &[("quota", &of_claim("quota"))]);

    // In a new directory, which has to inherit the project.
    let write = |mib: u32| {
        format!(
            "kubectl exec quota -- sh -c 'mkdir -p /v/a && busybox dd if=/dev/zero of=/v/a/file bs=1M count={mib}' 2>&1"
        )
    };
    m.run(&write(4));
    let refusal = m.run(&format!("! {}", write(16)));
    assert!(refusal.to_lowercase().contains("quota exceeded"), "{refusal}");

    request("32Mi");
    m.wait(&write(16));
    m.run(&format!("! {}", write(48)));

    m.run("kubectl delete pod quota && kubectl annotate pv --all volume.skiff.io/erase-immediately=true && kubectl delete pvc quota");
    m.wait(&format!("test \"$(ls -A '{DIR}')\" = lost+found"));
    m.run("kubectl -n kube-system delete configmap local-path-config");
    m.wait(&format!("umount '{DIR}' && rm /srv/quota.img"));
}

/// The server stops answering while a pod writes. Its pages can then be neither written back nor freed.
///
/// They matter most with `SKIFF_VM_MEMORY=256`.
pub fn dirty_pages(m: &Machine) {
    let stuck_pages = "awk '/^nr_(dirty|writeback) / { sum += $2 } END { print sum }' /proc/vmstat";
    let allowed_pages = "awk '/^nr_dirty_background_threshold / { print $2 }' /proc/vmstat";
    m.run("head -c 150000 /dev/urandom | base64 >/root/data");

    for (name, source, port) in [("nfs", NFS, 2049), ("iscsi", ISCSI, 3260)] {
        run_pods(m, &[("writer", source)]);
        // Opening the file needs the server.
        let script = "until [ -e /dev/shm/go ]; do sleep 1; done; exec busybox dd if=/dev/zero bs=1M count=48";
        m.run(&format!("kubectl exec writer -- sh -c 'exec 3>/v/big; (({script}) >&3 &) >/dev/null 2>&1 </dev/null'"));
        let chain = format!("chain in {{ type filter hook input priority 0; tcp dport {port} drop; }}");
        m.run(&format!("nft 'table inet dead {{ {chain}; }}' && kubectl exec writer -- touch /dev/shm/go"));

        m.wait("ps -eo stat,args | grep '^D.*busybox dd'");
        m.wait(&format!("sleep 10 && test $({stuck_pages}) -lt $({allowed_pages})"));
        m.run(&format!("kubectl create configmap {name} --from-file /root/data"));
        run_pods(m, &[("beside", "emptyDir: {}")]);
        m.run("kubectl exec beside -- busybox dd if=/dev/zero of=/v/file bs=1M count=20 conv=fsync");
        m.run("kubectl get node vm1 | grep ' Ready ' && ! journalctl -u skiff | grep 'does not answer'");

        m.run("nft delete table inet dead");
        m.wait("! pgrep -f '^busybox dd' && kubectl exec writer -- busybox rm /v/big");
        m.run("kubectl delete pod writer beside");
    }
}

pub fn power_cut(m: &Machine) {
    run_pods(m, &[("nfs", NFS), ("iscsi", &of_claim("iscsi"))]);
    m.run("kubectl exec iscsi -- sh -c 'echo later >>/v/file' && sync && sync");
    m.cut_power();
    m.boot();

    assert_eq!(m.wait("kubectl exec iscsi -- cat /v/file"), "iscsi\nlater");
    assert_eq!(m.wait("kubectl exec nfs -- cat /v/file"), "nfs");
}

pub fn dead_server(m: &Machine) {
    run_pods(m, &[("measured", &of_claim("nfs"))]);
    m.run("systemctl stop nfs-server");

    let metrics = m.run("timeout 60 kubectl get --raw /api/v1/nodes/vm1/proxy/metrics");
    assert!(metrics.contains(r#"claim="iscsi""#) && !metrics.contains(r#"claim="nfs""#));
    m.run("timeout 80 systemctl restart skiff");
    m.wait("kubectl get --raw /readyz");
    run_pods(m, &[("other", "emptyDir: {}")]);
    m.run("kubectl delete pod measured --timeout=200s");

    m.run("systemctl start nfs-server");
    assert_eq!(m.wait("kubectl exec nfs -- cat /v/file"), "nfs");
}

/// While a pod has the volume mounted, and a local volume lies among the files of the user.
pub fn uninstall(m: &Machine) {
    m.run("kubectl delete pod iscsi && mkdir /srv/mine && echo mine >/srv/mine/file");
    m.run("echo 'default-local-storage-path: /srv/mine' >/etc/skiff/config.yaml && systemctl restart skiff");
    let spec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}";
    m.wait("kubectl get --raw /readyz");
    apply(m, &format!("apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: local}}\nspec: {spec}"));
    run_pods(m, &[("local", &of_claim("local"))]);
    m.run("kubectl exec local -- sh -c 'echo local >/v/file' && test -d /srv/mine/.skiff-volumes");

    super::steps::uninstall(m);
    assert_eq!(m.run("cat /srv/mine/file /srv/mine/pvc-*/file"), "mine\nlocal");
    assert_eq!(m.run("test ! -L /var/lib/kubelet && cat /srv/nfs/file"), "nfs");
}

fn apply(m: &Machine, manifest: &str) {
    m.run(&format!("kubectl apply -f - <<'END'\n{manifest}\nEND"));
}

fn claim(m: &Machine, name: &str, source: &str) {
    let head = format!("apiVersion: v1, metadata: {{name: {name}}}");
    let spec = format!("accessModes: [ReadWriteOnce], storageClassName: {name}");
    let volume = format!("{{kind: PersistentVolume, {head}, spec: {{{spec}, capacity: {{storage: 1Mi}}, {source}}}}}");
    let claim =
        format!("{{kind: PersistentVolumeClaim, {head}, spec: {{{spec}, resources: {{requests: {{storage: 1Mi}}}}}}}}");
    apply(m, &format!("---\n{volume}\n---\n{claim}"));
}

fn of_claim(name: &str) -> String {
    format!("persistentVolumeClaim: {{claimName: {name}}}")
}

fn pod(name: &str, volume: &str) -> String {
    let container =
        format!("{{name: c, image: '{IMAGE}', command: [sleep, 1d], volumeMounts: [{{name: v, mountPath: /v}}]}}");
    let spec =
        format!("{{terminationGracePeriodSeconds: 1, containers: [{container}], volumes: [{{name: v, {volume}}}]}}");
    format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {spec}")
}

fn run_pods(m: &Machine, pods: &[(&str, &str)]) {
    apply(m, &pods.iter().map(|(name, volume)| pod(name, volume)).collect::<Vec<_>>().join("\n---\n"));
    for (name, _) in pods {
        m.run(&format!("kubectl wait --for=condition=Ready pod/{name} --timeout=200s"));
    }
}
