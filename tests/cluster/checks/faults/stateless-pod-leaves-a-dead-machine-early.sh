#!/usr/bin/env bash
# With default settings, a Deployment without data gets a new pod at once after a clean shutdown, and about a minute after a power cut.
# One with the strategy Recreate waits for its toleration.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
machines 'server agent agent'
workload Deployment first 2; workload Deployment second 3; workload Deployment careful 3
k patch deployment careful -p '{"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}' >/dev/null
on_first() { [ "$(places $1)" = n1 ]; }

k cordon n3 >/dev/null; shut_down 2
is "after the shutdown" yes "$(within 15 on_first first && echo yes)"
# Nothing moves while two of three nodes are silent.
k cordon n2 >/dev/null; boot 2; within 60 ready n2 || broken "n2 does not come back"
pull_plug 3; began=$SECONDS
is "after the power cut" yes "$(within 85 on_first second && echo yes)"; echo "it took $((SECONDS - began)) s"
is "the careful one" n3 "$(field pods '.items[*].spec.nodeName' -l app=careful)"
tally
