#!/usr/bin/env bash
# A lease leaves out a pod whose template names its node, and a pod that taints keep from all other nodes. Renewing the lease does not
# fetch the whole Node.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover --node-taint CriticalAddonsOnly=true:NoSchedule
TOLERANT='tolerations: [{key: CriticalAddonsOnly, operator: Exists}]'
workload StatefulSet alone 4; workload StatefulSet named 4 "nodeName: n4, $TOLERANT"; workload StatefulSet db 4 "$TOLERANT"

within 60 'lease 4 | grep db-0'
is "the lease" 'Held default/db-0' "$(lease 4)"

bytes() { on 4 awk '$1 == "eth0:" { print $2 + $10 }' /proc/net/dev; }
sleep 10; before=$(bytes); sleep 30; rate=$((($(bytes) - before) * 2))
echo "$rate bytes a minute"
is "an agent's traffic of $rate bytes a minute is below 60 kB" 1 $((rate < 60000))
tally
