#!/usr/bin/env bash
# A database has outgrown its claim and grows slowly, as most do. It keeps running when another pod writes one large file,
# and when that pod fills the disk.
. "$CHECKS/lib.sh"; . "$CHECKS/faults/disks.bash"
own_disk $D/1 1200M
up 1
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: rows}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}'
pod db 'head -c 12582912 /dev/zero >/data/rows; while sleep 1; do head -c 40000 /dev/zero >>/data/rows; done' \
  'volumes: [{name: d, persistentVolumeClaim: {claimName: rows}}]' 'volumeMounts: [{name: d, mountPath: /data}]'
pod hog '' 'volumes: [{name: d, emptyDir: {}}]' 'volumeMounts: [{name: d, mountPath: /data}]'
running pod/db pod/hog
within 90 "on 1 skiff status --data-dir $D/1 | grep 'default/rows: it uses'" || broken "the claim is not reported"
free_mib() { df -m --output=avail $D/1 | tail -n 1; }

k exec hog -- fallocate -l $(($(free_mib) * 2 / 5))M /data/burst; sleep 15
is "the database after a file that takes 40 % of the free space" Running "$(field pod/db .status.phase)"

k exec hog -- sh -c "(for n in \$(seq $((($(free_mib) - 25) / 5))); do fallocate -l 5M /data/\$n; sleep 0.4; done) >/dev/null 2>&1 &"
is "the pod that fills the disk is evicted" yes "$(within 120 '[ "$(field pod/hog .status.reason)" = Evicted ]' && echo yes)"
is "the database then" Running "$(field pod/db .status.phase)"
tally
