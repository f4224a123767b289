#!/usr/bin/env bash
# With fail-over, a pod that may run only once outlives a cable that is out for 5 s, a lost path to one server, a crash of skiff or of its guard,
# the death of the leader, a long stop of skiff, and turning fail-over off.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
workload StatefulSet db 4
holds() { within 60 has_lease 4 'Held default/db-0' || wrong "the lease is $(lease 4)"; }
holds; first=$(processes db)
# The lease would run out within this time.
survives() { sleep 20; is "$1" "$first" "$(processes db)"; }

cable 4 down; sleep 5; cable 4 up; survives "a short outage"
for host in 1 2; do
  on $host ip route add blackhole 198.18.0.4; survives "a lost path to n$host"; on $host ip route del blackhole 198.18.0.4; sleep 10
done
lab stop $L 4 KILL; sleep 3; lab start $L 4; survives "a crash of skiff"
kill -9 "$(pgrep -fx "skiff-fence $D/4")" || broken "no guard"; survives "a crash of the guard"
lost=$(leader); admin_host=$((3 - lost)); pull_plug $lost; survives "the death of the leader"; boot $lost

lab stop $L 4; sleep 20; survives "a long stop"
is "the status meanwhile" yes "$(works 'problems | grep "NotFailedOver *node/n4"')"
lab start $L 4; holds

for host in 1 2; do lab stop $L $host; sed -i /--failover/d $D/$host.args; lab start $L $host; within 60 "admin_host=$host k get --raw /readyz"; done
is "fail-over turns off" yes "$(works "ready n4 && has_lease 4 '' && ! pgrep -f '^skiff-fence'")"
cable 4 down; survives "an outage without fail-over"
is "resets" '' "$(resets)"
tally
