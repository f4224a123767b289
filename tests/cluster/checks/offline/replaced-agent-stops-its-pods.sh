#!/usr/bin/env bash
# An agent dies, its Node is deleted, and another machine joins under its name. The old machine boots before its uplink is up.
# Once it reaches a server it runs no pods, not those of the new machine either, and it has none left for the next boot.
# The same holds for an agent that keeps running while it is cut off and replaced. A Node that was only created again stops nothing.
. "$CHECKS/lib.sh"
. $CHECKS/offline/agent.bash
up 2; counted old; sleep 3; power_off 2
{ k delete node n2 && k delete pod old --force; } >/dev/null 2>&1 || broken "cannot retire the agent"
bootstrap=abcdef.0123456789abcdef; on 1 skiff token create $bootstrap >/dev/null || broken "no token"
lab hosts $L 4; background 3 skiff agent --server $API --token $bootstrap --data-dir $D/3 --node-name n2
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

on 1 skiff token delete abcdef >/dev/null || broken "the token stays"
k delete node n2 >/dev/null; within 60 '! k -n kube-system get secret -o name | grep n2' || broken "the password stays"
apply <<<'{apiVersion: v1, kind: Node, metadata: {name: n2}}'
is "the successor keeps a Node that has no password" yes "$(works "grep 'cannot confirm the node' $D/background.log && ready n2")"

on 3 ip route add unreachable 198.18.0.1
{ k delete node n2 && k delete pod new --force; } >/dev/null 2>&1 || broken "cannot retire the successor"
background 4 skiff agent --server $API --token $TOKEN --data-dir $D/4 --node-name n2
address() { field node/n2 '.status.addresses[?(@.type=="InternalIP")].address'; }
within 60 ready n2 || broken "the third machine does not join"
counted third
on 3 ip route del unreachable 198.18.0.1
is "the agent that was cut off gives up" yes "$(works "grep 'belongs to another machine' $D/background.log")"
is "its containers" '' "$(processes_with 3 httpd)$(on 3 ip -o link show type veth | grep -v eth0)"
is "the Node is the third machine's" yes "$(works '[ "$(address)" = 198.18.0.4 ] && ready n2')"
is "the pod of the third machine" yes "$(works 'on 1 curl -sf -m 2 $(field pod/third .status.podIP)')"
tally
