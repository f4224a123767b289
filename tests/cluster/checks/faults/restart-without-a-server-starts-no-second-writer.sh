#!/usr/bin/env bash
# With fail-over, an agent loses its cable and skiff restarts there. Its pod with the strategy Recreate runs elsewhere and never twice.
# A pod that cannot move keeps running, and the node starts new pods when the cable is back.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
workload Deployment single 4
k patch deployment single -p '{"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}' >/dev/null
pod fixed 'touch /is-fixed; exec tail -f /is-fixed' 'nodeName: n4'; running pod/fixed
within 60 'lease 4 | grep "^Held default/single-"' || broken "the lease is $(lease 4)"
before=$(processes fixed); never_twice single

cable 4 down; lab stop $L 4; lab start $L 4
is "the successor" yes "$(within 90 'places single | grep -x "n[12]"' && echo yes)"
is "the process of the pod that cannot move" "$before" "$(processes fixed)"

cable 4 up
within 90 'ready n4 && [ -z "$(taints 4)" ]' || wrong "n4 does not return: $(taints 4)"
workload StatefulSet db 4
is "the place of a new pod" n4 "$(places db)"
is "two writers" '' "$(doubles)"
tally
