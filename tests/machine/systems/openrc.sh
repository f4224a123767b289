#!/usr/bin/env bash
# openrc.sh FILE - installs the file of a release on an emulated Debian 13 that OpenRC boots.
#
# An application must survive a reboot, a power cut, a crash of skiff, an upgrade, a failed upgrade and a rollback.
# shellcheck source=tests/machine/systems/machine.bash
. "$(dirname "$0")/machine.bash"
[ -x "${1:-}" ] || usage
binary=$1

web_process() { on 1 "pgrep -f '[h]ttpd -f -h /pages'"; }
node_version() { on 1 'kubectl get node vm1 -o jsonpath={.status.nodeInfo.kubeletVersion}'; }
version_of() { on 1 "$1 --version | cut -d ' ' -f 2"; }

# After the command $1, the node has the version of the file $2, and the container is the same process.
keeps_the_container() {
  local before
  before=$(web_process)
  on 1 "$1"
  await 1 'kubectl exec deployment/web -- true'
  await 1 "kubectl get node vm1 | grep -F $(version_of "$2")"
  on 1 "cmp $2 /usr/local/bin/skiff; rc-service skiff status"
  is "the container after $1" "$before" "$(web_process)"
}

installation() {
  on 1 'test ! -d /run/systemd/system; rc-status --runlevel | grep -x default'
  on 1 './skiff install; . ./application.sh; deploy'
  await_starts 1 1
  on 1 'kubectl annotate --overwrite pvc --all volume.skiff.io/backup-schedule=never'
  await 1 'skiff status | grep "No problems"'
}

limits() {
  on 1 'kubectl set resources deployment web --limits memory=48Mi; kubectl rollout status deployment web'
  await_starts 1 2
  await 1 "[ \$(kubectl get pods -o name | wc -l) = 1 ]"
  is "the container's memory.max" $((48 << 20)) "$(on 1 'kubectl exec deployment/web -- cat /sys/fs/cgroup/memory.max')"
}

reboot() {
  local emulator features
  emulator=$(cat "$D/1/pid1")
  on 1 'reboot' || true
  timeout $WAIT_SECS tail --pid "$emulator" -f /dev/null || fail "the machine does not shut down"
  # Otherwise a container or a mount of skiff has kept the root file system from becoming read-only.
  qemu-img convert -O raw "$D/1/disk1.qcow2" "$D/disk.img"
  features=$(dumpe2fs -h "$D/disk.img" | grep '^Filesystem features')
  [[ $features != *needs_recovery* ]] || fail "the shutdown has left the disk unclean"
  rm "$D/disk.img"

  vm 1 boot
  await_starts 1 3
}

power_cut() {
  vm 1 cut
  vm 1 boot
  await_starts 1 4
}

crash() { keeps_the_container "kill -9 \$(pgrep -of '^/usr/local/bin/skiff.server')" ./skiff; }

upgrade() {
  on 1 "LC_ALL=C sed 's/+skiff[0-7]/+skiff8/g' skiff >next; chmod +x next"
  [ "$(version_of ./next)" != "$(node_version)" ] || fail "the copy has the same version"
  keeps_the_container 'skiff upgrade ./next' ./next
}

rollback() { keeps_the_container 'skiff rollback' ./skiff; }

failed_upgrade() {
  vm 1 sh 'cat >broken; chmod +x broken' <<'END'
#!/bin/sh
case $* in
--version) echo skiff v9.0.0+skiff9.0.0 ;;
install* | check*) exec /root/skiff "$@" ;;
*--help) echo --ready-file ;;
*) exit 1 ;;
esac
END
  keeps_the_container 'SKIFF_INSTALL_WAIT_SECS=45 skiff upgrade ./broken 2>&1 | grep "rolled back"' ./skiff
}

removal() {
  on 1 'skiff uninstall --yes'
  is "what is left" end "$(on 1 "ls -d /etc/init.d/skiff /etc/runlevels/*/skiff /var/lib/skiff /etc/skiff /usr/local/bin/* 2>/dev/null || true
    pidof skiff supervise-daemon containerd pause || true; find /sys/fs/cgroup -name '*kubepods*'; echo end")"
}

start 1 openrc
provide 1 "$binary"
for name in installation limits reboot power_cut crash upgrade rollback failed_upgrade removal; do step $name; done
