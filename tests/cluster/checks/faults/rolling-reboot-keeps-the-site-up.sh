#!/usr/bin/env bash
# Three servers with fail-over reboot in turn. The Deployment runs elsewhere meanwhile, the StatefulSet never runs twice, and both end up ready.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
machines 'server server server' --failover
workload Deployment web 1 '' 2; workload StatefulSet db 1
never_twice db

for host in 1 2 3; do
  admin_host=$((host % 3 + 1))
  shut_down $host
  is "a replica runs while n$host is off" yes "$(works "places web | tr ' ' '\n' | grep -vx n$host | grep .")"
  boot $host
  is "n$host is back" yes "$(works "ready n$host && [ \$(members | grep -cE 'voter|leader') = 3 ]")"
  is "all pods are ready after n$host" yes "$(works '[ "$(places web | wc -w) $(places db | wc -w)" = "2 1" ] && processes db')"
done
is "two writers" '' "$(doubles)"
is "resets by a watchdog" '' "$(resets)"

began=$SECONDS; k delete pod db-0 >/dev/null
is "the successor of a deleted pod" yes "$(works 'places db | grep .')"
echo "it was ready after $((SECONDS - began)) s"
tally
