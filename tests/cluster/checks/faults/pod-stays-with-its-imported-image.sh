#!/usr/bin/env bash
# An agent reboots. Only it has the image own:lab, and twin:lab, which is a second tag of an image that the server has too.
# The pods of both stay, since their successors could not start.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
mkdir -p $D/2/agent/images; echo own >$D/own
mkimage twin:lab $D/2/agent/images/twin.tar >/dev/null && mkimage own:lab $D/2/agent/images/own.tar $D/own=/own >/dev/null || broken "no images"
machines 'server agent'
k cordon n1 >/dev/null
for app in twin own; do k create deployment $app --image $app:lab -- sh -c 'trap exit TERM; sleep 1d & wait' >/dev/null; done
within 60 '[ "$(places twin) $(places own)" = "n2 n2" ]' || broken "the pods do not start"
k uncordon n1 >/dev/null
within 70 'field node/n2 .status.images | grep own:lab' || broken "the node does not list its images"
before=$(k get pods -o name)

shut_down 2; sleep 3; boot 2
is "both run again" yes "$(works '[ "$(places twin) $(places own)" = "n2 n2" ]')"
is "the pods" "$before" "$(k get pods -o name)"
tally
