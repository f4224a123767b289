#!/usr/bin/env bash
# `rotate-ca` is run on all servers at once, as a tool for many machines does it. They agree on the new CAs, or the command fails.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 2; ln -s $D/kc $D/kc1
lab start $L 2 server --disable-agent --server $API --token $TOKEN --write-kubeconfig $D/kc2
within 60 "[ \$(on 1 skiff member status | grep -cE '(leader|voter) +up') = 2 ] && [ -s $D/kc2 ]" || broken "n2 does not join"
rotate() { LAB_KUBECONFIG=$D/kc$1 on $1 skiff certificate rotate-ca "${@:2}" 2>&1; }
for round in $(seq 100); do
  rm -f $D/[12]/server/tls/staged.json
  rotate 1 >/dev/null & one=$!; rotate 2 >/dev/null; second=$?; wait $one && [ $second = 0 ] || continue
  cmp -s $D/{1,2}/server/tls/staged.json && continue
  for i in 1 2; do lab stop $L $i; lab start $L $i; within 60 k create configmap c$i || broken "n$i does not start"; done
  for i in 1 2; do rotate $i; rotate $i --finish && right "the rotation can be finished"; done
  wrong "in round $round both commands succeed with different CAs, and no command repairs that"
done
rm -f $D/[12]/server/tls/staged.json; said=$(rotate 1) || broken "a single rotation fails too: $said"
right "the servers agree in all rounds"
