#!/usr/bin/env bash
# A claim that has outgrown its size is reported with its own usage, and moves from the card to a second disk of the same node.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk_at $D/card ext4 100M; disk_at $D/ssd ext4 300M
up 1 --default-local-storage-path $D/card
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}},
  spec: {terminationGracePeriodSeconds: 0, volumes: [{name: d, persistentVolumeClaim: {claimName: data}}],
    containers: [{name: c, image: "busybox:lab", command: [sleep, 1d], volumeMounts: [{name: d, mountPath: /data}]}]}}}}'
k rollout status deployment db --timeout 120s >/dev/null || broken "the pod does not start"
k exec deployment/db -- sh -c 'head -c 73400320 /dev/urandom >/data/rows'; sum=$(k exec deployment/db -- sha256sum /data/rows)
metric() { k get --raw /api/v1/nodes/n1/proxy/metrics | awk "/^kubelet_volume_stats_$1_bytes/ { print int(\$2 / 1048576) }"; }

is "the outgrown claim" yes "$(within 90 "problems | grep 'default/data: it uses 70Mi of 10Mi'" && echo yes)"
is "the full disk" yes "$(works "problems | grep 'card: its largest claims are default/data (70Mi)'")"
is "the metrics" '70 10 0' "$(metric used) $(metric capacity) $(metric available)"

is "a disk that is not configured" fails "$(outcome volume move data --to n1 --path $D/ssd)"
k -n kube-system create configmap local-path-config \
  --from-literal "config.json={\"nodePathMap\": [{\"node\": \"n1\", \"paths\": [\"$D/card\", \"$D/ssd\"]}]}" >/dev/null
is "without a path" '.*nothing to do.*' "$(volume move data --to n1 2>&1 | xargs)"
is "the move" succeeds "$(outcome volume move data --to n1 --path $D/ssd)"
is "the directory" "$D/ssd/.*" "$(directory_of data)"
is "the data in the pod" yes "$(works "[ \"\$(k exec deployment/db -- sha256sum /data/rows)\" = '$sum' ]")"
is "the same command again" '.*nothing to do.*' "$(volume move data --to n1 --path $D/ssd 2>&1 | xargs)"
tally
