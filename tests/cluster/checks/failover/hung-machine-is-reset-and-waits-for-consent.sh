#!/usr/bin/env bash
# A pod fails over from a skiff that hangs, because the guard kills it. If the guard hangs too, the watchdog resets the machine, which then
# does not start the pod without a server. The pod never runs twice.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
workload StatefulSet db 4; never_twice db
holds() { within 60 has_lease 4 'Held default/db-0' || wrong "the lease is $(lease 4)"; }
fails_over() { within 100 '[[ $(places db) = n[12] ]]' || wrong "$1: the pod is on $(places db), and the lease is $(lease 4)"; }
returns() { within 90 'has_lease 4 Held && [ -z "$(taints 4)" ]' || wrong "the lease is $(lease 4), and the taints are $(taints 4)"; }

holds; kill -STOP "$(pid 4)"; fails_over "skiff hangs"
is "resets while the guard works" '' "$(resets)"
kill -CONT "$(pid 4)"; returns

k delete pod db-0 >/dev/null; holds; running pod/db-0; sleep 3
kill -STOP "$(pid 4)" "$(pgrep -fx "skiff-fence $D/4")"
is "the reset" yes "$(works '[ "$(resets)" = n4 ]')"
lab hosts $L 4; cable 4 down; lab start $L 4
fails_over "the machine hangs"
is "the node's reason" yes "$(works "grep 'not starting a pod' $D/4.log")"
cable 4 up; returns
is "two writers" '' "$(doubles)"
tally
