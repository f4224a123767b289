#!/usr/bin/env bash
# A lease leaves out a pod whose template names its node, and a pod that taints or its volume's zone keep from all other nodes.
# Renewing the lease does not fetch the whole Node.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover --node-taint CriticalAddonsOnly=true:NoSchedule
TOLERANT='tolerations: [{key: CriticalAddonsOnly, operator: Exists}]'
k label node n4 zone=cellar >/dev/null
apply <<<"{apiVersion: v1, kind: PersistentVolume, metadata: {name: zonal}, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Mi},
  csi: {driver: absent.test, volumeHandle: a}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [cellar]}]}]}}}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: zonal}, spec: {selector: {matchLabels: {app: zonal}},
  template: {metadata: {labels: {app: zonal}}, spec: {containers: [{name: c, image: 'busybox:lab'}], $TOLERANT}},
  volumeClaimTemplates: [{metadata: {name: d}, spec: {accessModes: [ReadWriteOnce], storageClassName: '', resources: {requests: {storage: 1Mi}}}}]}}"
within 60 '[ "$(field pod/zonal-0 .spec.nodeName)" = n4 ]' || broken "the pod with a volume is not scheduled"
workload StatefulSet alone 4; workload StatefulSet named 4 "nodeName: n4, $TOLERANT"; workload StatefulSet db 4 "$TOLERANT"

within 60 'lease 4 | grep db-0'
is "the lease" 'Held default/db-0' "$(lease 4)"

# Its volume never mounts, and each attempt is traffic.
k delete statefulset zonal --cascade=foreground >/dev/null
bytes() { on 4 awk '$1 == "eth0:" { print $2 + $10 }' /proc/net/dev; }
sleep 10; before=$(bytes); sleep 30; rate=$((($(bytes) - before) * 2))
echo "$rate bytes a minute"
is "an agent's traffic of $rate bytes a minute is below 60 kB" 1 $((rate < 60000))
tally
