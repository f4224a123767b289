#!/usr/bin/env bash
# Under crun, a volume with `noexec` runs no program, also through a subPath or a read-only mount. Other volumes do.
. "$CHECKS/lib.sh"
. "$here/runtime.bash"
hide_cgroup_v2; use_own_shim; up 1 --default-runtime crun
for dir in disk disk/part; do install -D "$(command -v busybox)" $D/$dir/true; done
apply <<<"{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  storageClassName: none, mountOptions: [noexec], local: {path: $D/disk},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: disk}, spec: {accessModes: [ReadWriteOnce], storageClassName: none,
  resources: {requests: {storage: 1Gi}}}}"
pod p '' 'volumes: [{name: d, persistentVolumeClaim: {claimName: disk}}, {name: e, emptyDir: {medium: Memory}}]' 'volumeMounts: [{name: d, mountPath: /disk},
  {name: d, mountPath: /part, subPath: part}, {name: d, mountPath: /read, readOnly: true}, {name: e, mountPath: /other}]'
running pod/p

for path in disk part read; do is /$path '.*Permission denied.*' "$(k exec p -- sh -c "/$path/true && echo ran" 2>&1 | head -n 1)"; done
is "another volume" ran "$(k exec p -- sh -c 'cp /disk/true /other && /other/true && echo ran')"
tally
