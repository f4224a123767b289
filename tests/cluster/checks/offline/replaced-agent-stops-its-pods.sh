#!/usr/bin/env bash
# An agent dies, its Node is deleted, and another machine joins under its name. The old machine boots before its uplink is up.
# Once it reaches a server it runs no pods, not those of the new machine either, and it has none left for the next boot.
. "$CHECKS/lib.sh"
. $CHECKS/offline/agent.bash
up 2; counted old; sleep 3; power_off 2
{ k delete node n2 && k delete pod old --force; } >/dev/null 2>&1 || broken "cannot retire the agent"
lab hosts $L 3; background 3 skiff agent --server $API --token $TOKEN --data-dir $D/3 --node-name n2
within 60 ready n2 || broken "the successor does not join"
counted new

on 2 ip route add unreachable 198.18.0.1; lab start $L 2
within 60 "[ \$(starts old) -gt 1 ]" || broken "the agent does not start offline"
on 2 ip route del unreachable 198.18.0.1
is "the old agent exits" yes "$(works '! alive 2')"
is "its last words" '.*belongs to another machine.*' "$(tail -n 1 $D/2.log)"
is "its containers" '' "$(processes_with 2 httpd)$(on 2 ip -o link show type veth | grep -v eth0)"
is "its copy" '' "$(find $D/2/agent -name offline-copy)"
is "the pod of the successor" Running "$(field pod/new .status.phase)"
tally
