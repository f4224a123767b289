#!/usr/bin/env bash
# A server that is removed while it runs stops being ready and gives up the virtual IP. Its agents move to the other servers.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
servers 3 --control-plane-vip 198.18.0.100; lab hosts $L 4
holder() { local i; for i in 1 2 3; do ip -n lab-$L-$i address | grep -q 198.18.0.100 && echo $i; done; }
within 30 '[ "$(holder | wc -w)" = 1 ]' || broken "nobody holds the virtual IP"
cp $D/kc $D/kc1; gone=$(holder); stays=$((gone % 3 + 1))
lab start $L 4 agent --server https://198.18.0.$gone:6443 --token $TOKEN; within 60 ready n4 || broken
within 20 on $stays skiff member remove n$gone --kubeconfig $D/kc$stays || broken "the removal fails"
at $stays run p --image busybox:lab --overrides '{"spec":{"nodeName":"n4"}}' -- sleep 1d >/dev/null || broken

is "a new pod on the agent starts" yes "$(within 45 "at $stays get pod p | grep Running" && echo yes)"
is "/readyz of the removed server" fails "$(at $gone get --raw /readyz 2>/dev/null || echo fails)"
is "the API at the virtual IP" namespace/default "$(at $stays --server https://198.18.0.100:6443 get namespace default -o name 2>/dev/null)"
tally
