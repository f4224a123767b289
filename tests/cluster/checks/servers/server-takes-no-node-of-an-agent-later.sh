#!/usr/bin/env bash
# A server without a node has the name of an agent. It refuses to start with a node, until that name is free.
# `skiff check` also tells if the server has lost its store.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 2
background 2 skiff agent --server $API --token $TOKEN --data-dir $D/2 --node-name n1; within 60 ready n1 || broken "the agent does not join"
restart() { lab stop $L 1; lab start $L 1 server --token $TOKEN --write-kubeconfig $D/kc "$@"; }

restart
is "the server with a node" yes "$(works "! alive 1 && grep -a 'belongs to another machine' $D/1.log")"
restart --disable-agent; within 30 k get node n1 || broken "the server does not start again"
power_off 2; k delete node n1 >/dev/null || broken
restart
is "the server with a free name" yes "$(works ready n1)"

lab stop $L 1; mv $D/1/server/db $D/db
is "the check without the store" '.*has lost its cluster.*' "$(on 1 skiff check server --data-dir $D/1 | grep ^error)"
tally
