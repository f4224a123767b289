#!/usr/bin/env bash
# One server was restarted with another `--token` than the rest. After `skiff token rotate`, no server accepts either of the old ones.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 2
both_up() { within 60 "[ \$(on 1 skiff member status | grep -cE '(leader|voter) +up') = 2 ]"; }
lab start $L 2 server --disable-agent --server $API --token $TOKEN; both_up || broken "n2 does not join"
lab stop $L 2; lab start $L 2 server --disable-agent --server $API --token other-token-other-token
within 20 "[ \$(API=https://198.18.0.2:6443 admin /readyz) = 200 ]" || { tail -n 1 $D/2.log | grep -q -e --token && right "n2 refuses the other token"; broken; }
within 20 on 1 skiff token rotate --new-token new-token-new-token || broken
version=$(skiff --version | cut -d' ' -f2)
keys() { API=https://198.18.0.$1:6443 api /v1-skiff/server -H "$(bearer $2)" -d '{"name":"n4","version":"'$version'"}'; }
for i in 1 2; do
  is "n$i, the new token" 200 "$(keys $i new-token-new-token)"
  for old in $TOKEN other-token-other-token; do is "n$i, $old" 401 "$(keys $i $old)"; done
done
tally
