#!/usr/bin/env bash
# A node that cannot fence itself says so, and keeps its StatefulSet's pod when it is cut off. On another node, a lost quorum ends such a pod
# until the quorum is back.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness' --failover
lab hosts $L 4; lab start $L 4 agent --server $API --token $TOKEN --watchdog-device $D/absent
within 60 'ready n4 && [ -z "$(taints 4)" ]' || broken "no agent"
workload StatefulSet db 4; workload StatefulSet other 1; first=$(processes db)
is "the status" yes "$(works 'problems | grep "CannotFence node/n4.*absent"')"

cable 4 down; sleep 50
is "the pod" "$first" "$(processes db)"
is "the status of the lost node" '.*NotFailedOver +node/n4.*' "$(problems)"
k delete pod db-0 --wait=false >/dev/null
is "the status of the StatefulSet" '.*node n4: it is not Ready.*' "$(on 1 skiff status --data-dir $D/1 statefulset/db)"

has_lease 1 'Held default/other-0' || wrong "the lease is $(lease 1)"
cable 1 down; cable 2 down
is "the pod without a quorum" yes "$(works '! processes other')"
sleep 10; is "it stays down" '' "$(processes other)"
cable 1 up; cable 2 up
is "the pod with a quorum" yes "$(works processes other)"
reason() { field pod/other-0 '.status.containerStatuses[0].lastState.terminated.reason'; }
within 30 '[ "$(reason)" = Fenced ]'; is "the reason of its last end" Fenced "$(reason)"
is "resets" '' "$(resets)"
tally
