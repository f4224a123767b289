#!/usr/bin/env bash
# A whole site shuts down, and the quorum ends first. A pod that may run only once still gets its grace period, which outlasts the lease.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
GRACE_SECS=55 workload StatefulSet db 4; first=$(processes db)
within 60 has_lease 4 'Held default/db-0' || wrong "the lease is $(lease 4)"

kill -PWR "$(pid 4)"
# The guard's end shows that the node has got the answer to its write. A node that never gets it has to kill the pod.
within 15 "has_lease 4 Idle && ! pgrep -f '^skiff-fence'" || wrong "the lease is not given back"
cable 1 down; cable 2 down; sleep 25
is "the pod within its grace period" "$first" "$(processes db)"
is "the end of skiff and its guard" yes "$(works "! alive 4 && ! pgrep -f '^skiff-fence'")"
is "resets" '' "$(resets)"
tally
