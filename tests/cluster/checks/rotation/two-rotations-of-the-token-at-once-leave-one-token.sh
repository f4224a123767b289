#!/usr/bin/env bash
# After two `skiff token rotate` at once, all servers have the same token, also one that restarts with the first token in its flags.
. "$CHECKS/lib.sh"
second_is_ready() { within 60 "[ \$(API=https://198.18.0.2:6443 admin /readyz) = 200 ]" || broken "n2 is not ready"; }
secret() { skiff token -d $D/$1 | sed 's/.*://'; }
up 1 --disable-agent; lab hosts $L 2
lab start $L 2 server --disable-agent --server $API --token $TOKEN; second_is_ready
for delay in 0.02 0.04 0.01; do
  on 1 skiff token rotate --new-token first-$delay >/dev/null 2>&1 & one=$!
  sleep $delay; on 1 skiff token rotate --new-token second-$delay >/dev/null 2>&1; wait $one
  lab stop $L 2; lab start $L 2; second_is_ready
  within 15 '[ "$(secret 1)" = "$(secret 2)" ]' || wrong "n1 has the token $(secret 1), and n2 has $(secret 2)"
done
[[ $(secret 1) =~ ^(first|second)- ]] || broken "no rotation has changed the token"
right "the servers agree in all rounds"
