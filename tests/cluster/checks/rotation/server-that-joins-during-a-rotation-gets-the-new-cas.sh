#!/usr/bin/env bash
# A server that joins between `rotate-ca` and the restarts has the new CAs after its own restart, so the rotation can be finished.
. "$CHECKS/lib.sh"
restart() { lab stop $L $1; lab start $L $1; within 60 "[ \$(API=https://198.18.0.$1:6443 admin /readyz) = 200 ]" || broken "n$1 does not start"; }
up 1 --disable-agent; lab hosts $L 2
on 1 skiff certificate rotate-ca || broken
lab start $L 2 server --disable-agent --server $API --token $TOKEN --write-kubeconfig $D/kc2
if ! within 30 "[ \$(on 1 skiff member status | grep -cE '(leader|voter) +up') = 2 ]"; then
  grep -q 'rotat' $D/2.log && right "the server is refused during the rotation"; broken "n2 does not join"
fi
restart 1; restart 2
answer=$(on 1 skiff certificate rotate-ca --finish 2>&1); verdict $? "after both servers were restarted, --finish says: ${answer%%$'\n'*}"
