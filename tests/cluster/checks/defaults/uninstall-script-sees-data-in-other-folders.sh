#!/usr/bin/env bash
# Without a terminal, skiff-uninstall.sh also needs --yes if the snapshots or the volumes are in a folder that a setting names.
# It would erase the cluster's state, and the token that opens the snapshots.
. "$CHECKS/lib.sh"; . "$CHECKS/install/machine.bash"; here=$CHECKS/install
cases systemd <<'END'
booted; data=/var/lib/skiff
start() { /new/skiff install server --disable-agent --write-kubeconfig /root/kc "$@" >/dev/null && mark; }
for dir in /mnt/snapshots $data/server/db/snapshots; do
  start --snapshot-dir $dir && skiff snapshot save --kubeconfig /root/kc || exit
  is "with a snapshot in $dir" "1 .*add --yes.*" "$(said skiff-uninstall.sh)"
  is "the snapshot in $dir and its token" "$dir/.* $data/server/token" "$(files $dir $data/server/token)"
  /new/skiff uninstall --yes >/dev/null 2>&1
done

start --default-local-storage-path /mnt/disk || exit
put /mnt/disk/pvc-01234567-89ab-cdef-0123-456789abcdef_default_db/rows
is "with a volume on a second disk" "1 .*add --yes.*" "$(said skiff-uninstall.sh)"
/new/skiff uninstall --yes >/dev/null 2>&1

# Only the node's record tells of a volume whose place the ConfigMap local-path-config names.
start || exit
put $data/agent/kubelet/volume-mount-points/record
is "with a volume that only the node has recorded" "1 .*add --yes.*" "$(said skiff-uninstall.sh)"
END
