#!/usr/bin/env bash
# selinux.sh FILE - installs the file of a release on an emulated Debian 13 that enforces SELinux.
#
# An application must run without and with --selinux, also after a power cut. With the flag and the policy module of docs/reference/node.md,
# its volume gets the label of its container, and another pod cannot read it.
# shellcheck source=tests/machine/systems/machine.bash
. "$(dirname "$0")/machine.bash"
[ -x "${1:-}" ] || usage

installation() {
  is "the mode" Enforcing "$(on 1 getenforce)"
  on 1 './skiff install; . ./application.sh; deploy'
  await_starts 1 1
  on 1 'kubectl annotate --overwrite pvc --all volume.skiff.io/backup-schedule=never'
  await 1 'skiff status | grep "No problems"'
}

# The policy keeps logind from reading skiff's setting.
shutdown_delay() {
  await 1 'journalctl -u skiff | grep "set InhibitDelayMaxSec=80 in the last file"'
  on 1 'systemd-inhibit --list | grep skiff'
  on 1 'mkdir -p /etc/systemd/logind.conf.d; printf "[Login]\nInhibitDelayMaxSec=80\n" >/etc/systemd/logind.conf.d/zz-skiff.conf; sync'
}

# The pod gets the level $1.
set_level() {
  on 1 "kubectl patch deployment web -p 'spec: {strategy: {type: Recreate, rollingUpdate: null},
    template: {spec: {terminationGracePeriodSeconds: 1, securityContext: {seLinuxOptions: {level: \"$1\"}}}}}'"
}
has_level() {
  is "the container's label" "system_u:system_r:container_t:$1" "$(on 1 "ps -o label= -p \$(pgrep -f '[h]ttpd -f')")"
  is "the volume's label" "system_u:object_r:container_file_t:$1" "$(on 1 'stat -c %C /var/lib/skiff/storage/pvc-*/index.html')"
}

relabelled_volume() {
  # The commands of the manual.
  sed -n '/^cat >skiff.cil/,/^semodule/p' "$SOURCES/docs/reference/node.md" | vm 1 sh 'sh -e'
  on 1 "echo 'selinux: true' >/etc/skiff/config.yaml; systemctl restart skiff"
  set_level s0:c1,c2
  await_starts 1 2
  has_level s0:c1,c2
  on 1 'echo text | kubectl exec -i deployment/web -- cat | grep -x text'
  on 1 'script -qec "kubectl exec -it deployment/web -- tty" /dev/null | grep -a /dev/pts'
  # As the images of nginx and Apache do for their logs.
  on 1 'kubectl exec deployment/web -- sh -c "echo reopened >>/proc/1/fd/2"'
  await 1 'kubectl logs deployment/web | grep -x reopened'
}

# Root in another pod may not read the volume, although it has the directory.
neighbour_is_kept_out() {
  vm 1 sh 'kubectl apply -f -' <<END
apiVersion: v1
kind: Pod
metadata: {name: neighbour}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: v, hostPath: {path: $(on 1 'echo /var/lib/skiff/storage/pvc-*')}}]
  containers: [{name: c, image: "skiff.test/busybox:1", command: [sleep, 1d], volumeMounts: [{name: v, mountPath: /v}]}]
END
  await 1 'kubectl exec neighbour -- true'
  on 1 'kubectl exec neighbour -- cat /v/index.html 2>&1 | grep "Permission denied"; kubectl delete pod neighbour'
}

power_cut() {
  vm 1 cut
  vm 1 boot
  await_starts 1 3
  has_level s0:c1,c2
  is "the mode" Enforcing "$(on 1 getenforce)"
  is "logind's delay" 't 80000000' "$(on 1 'busctl get-property org.freedesktop.login1 /org/freedesktop/login1 \
    org.freedesktop.login1.Manager InhibitDelayMaxUSec')"
}

start 1 selinux
provide 1 "$1"
for name in installation shutdown_delay relabelled_volume neighbour_is_kept_out power_cut; do step $name; done
