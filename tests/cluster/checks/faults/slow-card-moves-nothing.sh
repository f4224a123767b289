#!/usr/bin/env bash
# The card of the leader takes 3 s for a write now and then. With fail-over, that causes no election, moves no pod and is no failure.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
for host in 1 2 3; do own_disk $D/$host; done
machines 'server server server' --failover
slow=$(leader); admin_host=$((slow % 3 + 1))
workload StatefulSet db $slow; workload Deployment web $slow
within 60 has_lease $slow 'Held default/db-0' || broken "the lease is $(lease $slow)"
before=$(processes db; processes web)

for round in $(seq 10); do
  hang_disk $D/$slow
  k create configmap round-$round >/dev/null & writer=$!
  sleep 3; thaw
  wait $writer; is "the write of round $round" 0 $?
  sleep 2; is "the leader after round $round" $slow "$(leader)"
done
is "the processes of the pods" "$before" "$(processes db; processes web)"
is "failed disks in the log" '' "$(grep -aE 'does not answer|not completed a write' $D/$slow.log)"
tally
