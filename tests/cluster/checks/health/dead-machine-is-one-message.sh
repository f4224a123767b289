#!/usr/bin/env bash
# A dead server with its pods is one message, and its return is another. A change of the leader repeats neither. A server and a witness
# without a quorum report that.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
. "$CHECKS/health/receiver.bash"
machines 'server server witness agent' --alert-url $RECEIVER/hook --alert-site shop --alert-heartbeat-url $RECEIVER/alive
workload Deployment web 0 "$(spread web)" 3; workload StatefulSet db 2
is "a sign of life" yes "$(works grep /alive $D/received)"

pull_plug 2
within 120 'alerts | grep MachineDown'; within 60 '! ready n2'
lab stop $L 1 KILL; lab start $L 1; sleep 50
is "the death" MachineDown:machine/n2:open "$(alerts)"
is "its words" '.*"shop".*n2.*|.*n2.*"shop".*' "$(grep MachineDown $D/received)"
is "the metric" '.* 1' "$(k get --raw /metrics | grep '^skiff_problems.*ServerDown')"

: >$D/received; boot 2; within 60 ready n2
lab stop $L 1 KILL; lab start $L 1
within 120 'alerts | grep ended'
is "the return" MachineDown:machine/n2:ended "$(alerts)"

: >$D/received; cable 2 down; on 1 ip route add blackhole 198.18.0.3
within 90 '[ $(alerts | wc -w) -ge 2 ]'
is "a lost quorum" "NoLeader:server/n1:open NoLeader:server/n3:open" "$(alerts | xargs -n 1 | sort | xargs)"
tally
