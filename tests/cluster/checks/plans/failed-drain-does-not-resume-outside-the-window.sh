#!/usr/bin/env bash
# A Plan that has failed on a pod without a controller does not drain and restart the node after its window, when that pod happens to end.
. "$CHECKS/lib.sh"; . "$here/plans.bash"
up 1
pod debug; running pod/debug; deployment web
before=$(field pods '.items[*].metadata.name' -l app=web); end=$((SECONDS + 12))
plan "drain: {timeout: 24h}, window: {startTime: '$(date -u -d '-1 min' +%T)', endTime: '$(date -u -d '10 sec' +%T)'}"
within 10 '[[ $(progress) = Failed*"has no controller"* ]]' || broken "the Plan does not fail: $(progress)"
while [ $SECONDS -lt $end ]; do sleep 1; done

# Any write to the Node will do, such as the next report of its status.
k delete pod debug >/dev/null; k annotate node n1 touched=yes >/dev/null
within 10 called n1 install
is "the other pod" "$before" "$(field pods '.items[*].metadata.name' -l app=web)"
is "an installation" no "$(called n1 install && echo yes || echo no)"
tally
