#!/usr/bin/env bash
# An agent with the server token is cut off, its Node is deleted, and a server joins under its name. Once the agent reaches the cluster again,
# it runs no pods.
. "$CHECKS/lib.sh"
. $CHECKS/offline/agent.bash
up 2; counted old
on 2 ip route add unreachable 198.18.0.1
{ k delete node n2 && k delete pod old --force; } >/dev/null 2>&1 || broken "cannot retire the agent"
within 60 '! k -n kube-system get secret -o name | grep n2' || broken "the password stays"
lab hosts $L 3; background 3 skiff server --server $API --token $TOKEN --data-dir $D/3 --node-name n2 --write-kubeconfig $D/kc3
within 90 ready n2 || broken "the successor does not join"
counted new

on 2 ip route del unreachable 198.18.0.1
address() { field node/n2 '.status.addresses[?(@.type=="InternalIP")].address'; }
is "the agent exits" yes "$(works '! alive 2')"
is "its last words" '.*belongs to a server.*' "$(tail -n 1 $D/2.log)"
is "its containers" '' "$(processes_with 2 httpd)"
is "the Node is the server's" yes "$(works '[ "$(address)" = 198.18.0.3 ] && ready n2')"
is "the pod of the server" yes "$(works 'on 1 curl -sf -m 2 $(field pod/new .status.podIP)')"
tally
