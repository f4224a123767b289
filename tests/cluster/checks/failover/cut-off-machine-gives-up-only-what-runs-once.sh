#!/usr/bin/env bash
# The leader's cable is pulled. Its StatefulSet's pod ends before a successor starts, and its Deployment is replaced. The Deployment's old
# pod and a pod with a local volume run on. When the machine is back it takes pods again, and crowded replicas are spread within their budgets.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness' --failover
lost=$(leader); admin_host=$((3 - lost))
k annotate storageclass local-path volume.skiff.io/restore-when-out-of-service=true >/dev/null
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}'
workload StatefulSet db $lost; workload Deployment single $lost
workload StatefulSet local $lost 'volumes: [{name: d, persistentVolumeClaim: {claimName: data}}]'
workload Deployment pair 0 '' 2; workload Deployment guarded 0 '' 2
k create poddisruptionbudget guarded --selector app=guarded --min-available 2 >/dev/null
within 60 has_lease $lost 'Held default/db-0' || wrong "the lease is $(lease $lost)"
never_twice db; local=$(processes local); single=$(processes single)

cable $lost down
within 90 "[ \"\$(places db) \$(places single)\" = 'n$admin_host n$admin_host' ]" || wrong "the pods are on $(places db) and $(places single)"
is "the taint" '.*node.kubernetes.io/out-of-service.*' "$(taints $lost)"
is "the Deployment's old pod" 1 "$(processes single | grep -cx $single)"
is "restores of local volumes" '' "$(k get volumemoves -o name)"

cable $lost up
within 120 "has_lease $lost Held && [ -z \"\$(taints $lost)\" ]" || wrong "the lease is $(lease $lost), and the taints are $(taints $lost)"
is "the pod with a local volume" "$local" "$(processes local)"
within 120 '[ "$(places pair)" = "n1 n2" ]'
is "the replicas" "n1 n2" "$(places pair)"
is "the replicas with a budget" "n$admin_host n$admin_host" "$(places guarded)"
is "two writers" '' "$(doubles)"
is "resets" '' "$(resets)"
tally
