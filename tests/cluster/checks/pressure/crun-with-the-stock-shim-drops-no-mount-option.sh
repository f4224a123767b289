#!/usr/bin/env bash
# Under crun with containerd's shim, a container whose volume would lose `noexec` is refused. Other volumes work.
. "$CHECKS/lib.sh"
. "$here/runtime.bash"
hide_cgroup_v2; up 1 --default-runtime crun --runtime-shim stock
for option in noexec noatime; do
  mkdir $D/$option
  apply <<<"{apiVersion: v1, kind: PersistentVolume, metadata: {name: $option}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  storageClassName: $option, mountOptions: [$option], local: {path: $D/$option},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $option}, spec: {accessModes: [ReadWriteOnce], storageClassName: $option,
  resources: {requests: {storage: 1Gi}}}}"
  pod $option '' "volumes: [{name: d, persistentVolumeClaim: {claimName: $option}}]" 'volumeMounts: [{name: d, mountPath: /disk}]'
done
running pod/noatime

waiting() { field pod/noexec '.status.containerStatuses[0].state.waiting.message'; }
within 60 '[ -n "$(waiting)" ]'
is "the container with noexec" '.*would drop the mount option noexec.*' "$(waiting)"
tally
