#!/usr/bin/env bash
# An agent has its volumes on a second disk, which turns read-only. The status of the server names that disk, and the node stays Ready.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
own_disk $D/ssd 100M
machines 'server agent' --default-local-storage-path $D/ssd
apply <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: orders}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}"
pod shop '' 'nodeSelector: {kubernetes.io/hostname: n2}, volumes: [{name: d, persistentVolumeClaim: {claimName: orders}}]' 'volumeMounts: [{name: d, mountPath: /data}]'
running pod/shop
is "the share of dirty pages of a local disk" 100 "$(cat "/sys/class/bdi/$(mountpoint -d $D/ssd)/max_ratio")"

mount -o remount,ro $D/ssd || broken "cannot remount"; began=$SECONDS
is "the report" yes "$(within 90 "problems | grep 'VolumeDiskFailed.*default/orders.*disk /dev/loop.* refuses writes'" && echo yes)"
echo "reported after $((SECONDS - began)) s"
is "the node is Ready" yes "$(ready n2 && echo yes)"
tally
