#!/usr/bin/env bash
# With --election-timeout 5s, servers that cannot run for two seconds keep their leader. One that stays silent is still replaced.
. "$CHECKS/lib.sh"
flags=(--disable-agent --election-timeout 5s)
up 1 "${flags[@]}"; lab hosts $L 3
for i in 2 3; do lab start $L $i server --server $API --token $TOKEN --write-kubeconfig $D/kc$i "${flags[@]}"; done
members() { on $1 skiff member list --kubeconfig $D/kc${1#1} 2>/dev/null; }
leader() { members $1 | awk '/leader/ { print $1 }'; }
within 90 '[ "$(members 1 | grep -c "leader\|voter")" = 3 ] && [ "$(leader 2) $(leader 3)" = "n1 n1" ]' || broken "no cluster of three: $(members 1 | xargs)"
starve() { kill -STOP "$@"; sleep 2; kill -CONT "$@"; sleep 2; }

starve $(pid 1); is "the leader after its own pause" n1 "$(leader 2)"
starve $(pid 2) $(pid 3); is "the leader after the followers' pause" n1 "$(leader 2)"
kill -STOP $(pid 1); is "a silent leader is replaced" yes "$(works '[[ $(leader 2) = n[23] ]]')"; kill -CONT $(pid 1)
tally
