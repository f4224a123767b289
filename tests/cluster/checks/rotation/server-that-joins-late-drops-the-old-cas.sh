#!/usr/bin/env bash
# A server that joins between `rotate-ca --finish` and the restarts refuses the old CAs after its own restart, as the others do.
. "$CHECKS/lib.sh"
restart() { lab stop $L $1; lab start $L $1; within 60 "[ \$(API=https://198.18.0.$1:6443 admin /readyz) = 200 ]" || broken "n$1 does not start"; }
up 1 --disable-agent; lab hosts $L 2
cat $D/1/server/tls/client-admin.{crt,key} >$D/old.pem
on 1 skiff certificate rotate-ca || broken; restart 1
on 1 skiff certificate rotate-ca --finish || broken
lab start $L 2 server --disable-agent --server $API --token $TOKEN --write-kubeconfig $D/kc2
if ! within 30 "[ \$(on 1 skiff member status | grep -cE '(leader|voter) +up') = 2 ]"; then
  grep -q 'rotat' $D/2.log && right "the server is refused during the rotation"; broken "n2 does not join"
fi
restart 1; restart 2
for i in 1 2; do is "n$i lists Secrets for the old administrator" '401|000' "$(API=https://198.18.0.$i:6443 api /api/v1/secrets --cert $D/old.pem)"; done
tally
