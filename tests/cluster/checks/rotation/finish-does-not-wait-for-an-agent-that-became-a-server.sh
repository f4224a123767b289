#!/usr/bin/env bash
# An agent has become a server, and so never asks to join again. `rotate-ca --finish` does not take it for an agent without the new CAs.
. "$CHECKS/lib.sh"
restart() { lab stop $L $1; lab start $L "$@"; within 60 "[ \$(API=https://198.18.0.$1:6443 admin /readyz) = 200 ]" || broken "n$1 does not start: $(tail -n 1 $D/$1.log)"; }
up 2; restart 2 server --server $API --token $TOKEN --write-kubeconfig $D/kc2
within 60 "[ \$(on 1 skiff member status | grep -cE '(leader|voter) +up') = 2 ]" || broken "n2 does not join"
within 30 'k get nodes -l node-role.kubernetes.io/control-plane -o name | grep -q n2' || broken "n2 is still the node of an agent"
on 1 skiff certificate rotate-ca >/dev/null 2>&1 || broken; restart 1; restart 2
answer=$(on 1 skiff certificate rotate-ca --finish 2>&1); verdict $? "after both servers were restarted, --finish says: ${answer%%$'\n'*}"
