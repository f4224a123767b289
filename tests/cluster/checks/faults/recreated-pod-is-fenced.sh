#!/usr/bin/env bash
# With fail-over, the pod of a Deployment with the strategy Recreate is in its node's lease, so that a node which is only cut off ends it
# before its successor starts.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
machines 'server server witness agent' --failover
workload Deployment single 4
k patch deployment single -p '{"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}' >/dev/null
is "the lease" yes "$(works 'lease 4 | grep "^Held default/single-"')"
never_twice single; cable 4 down
is "the successor" yes "$(within 90 'places single | grep -x "n[12]"' && echo yes)"
is "two writers" '' "$(doubles)"
tally
