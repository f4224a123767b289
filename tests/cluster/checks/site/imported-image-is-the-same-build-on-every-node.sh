#!/usr/bin/env bash
# One command from a laptop puts a build on all nodes: also on one that accepts no connections, was away, or joins later.
# The server has no node. Only changed layers travel, and a removed image leaves the nodes.
. "$CHECKS/lib.sh"; . "$here/images.bash"
lab hosts $L 4; up 3 --disable-agent; laptop
on 3 nft 'table inet nat_router { chain in { type filter hook input priority -10; iifname eth0 ct state new drop; }
  chain out { type filter hook output priority -10; oifname eth0 tcp dport 10250 reject with tcp reset; }; }' || broken
within 60 'ready n2 && ready n3' || broken "the agents do not join"

import app:dev one --filler-mib 6
is "nodes with the image when the command returns" yes "$(has_image 2 app:dev && has_image 3 app:dev && echo yes)"
is "the first build" "one one" "$(sees app:dev 2) $(sees docker.io/library/app:dev 3 Never)"

import app:dev two --filler-mib 6 --legacy
is "layers that travel again" "1 2" "$(grep -c uploaded $D/import) $(grep -c already $D/import)"
is "the second build" "two two" "$(sees app:dev 2 Always) $(sees app:dev 3)"

lab stop $L 3; import app:dev three --filler-mib 6
is "the node that is away" ".*away.*n3" "$(tail -n 1 $D/import)"
sees app:dev 3 >$D/returned & waiting=$!
sleep 2; lab start $L 3; wait $waiting
is "a pod that waited for its node" three "$(cat $D/returned)"

lab start $L 4 agent --server $API --token $TOKEN
is "a node that joins later" yes "$(works has_image 4 app:dev)"
ctr 4 images rm docker.io/library/app:dev >/dev/null
is "a node that has lost the name" three "$(sees app:dev 4)"

k run user --image app:dev --overrides '{"spec":{"nodeName":"n2","terminationGracePeriodSeconds":0}}' -- sleep 1d >/dev/null; running pod/user
is "the list" "docker.io/library/app:dev sha256:.* n2, n3, n4 - - default/user" "$(image list | tail -n 1 | xargs)"
is "the removal of an image in use" ".*used by default/user.*" "$(image remove app:dev)"
k delete pod user >/dev/null; image remove app:dev
is "nodes with the removed image" "" "$(for i in 2 3 4; do has_image $i app:dev && echo $i; done)"
is "leases of the removed image" "" "$(for i in 2 3 4; do ctr $i leases ls -q | grep skiff-; done)"
tally
