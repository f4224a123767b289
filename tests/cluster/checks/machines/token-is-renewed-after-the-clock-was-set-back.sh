#!/usr/bin/env bash
# An agent's clock is nine hours ahead, as with a hardware clock in local time, and is then corrected. Its pods go on getting new tokens.
# faketime moves the clocks, so this needs a dynamically linked skiff. To save the wait, all clocks then jump beyond the token's life.
. "$CHECKS/lib.sh"
preload=$(faketime -m -f +0 printenv LD_PRELOAD) || broken "faketime is missing"
use_dynamic_binary
set_clock() { echo "$2" >$D/clock; mv $D/clock $D/clock$1; }   # set_clock HOST OFFSET
start() {   # start HOST ARGUMENTS...
  printf '#!/bin/sh\nLD_PRELOAD=%q FAKETIME_TIMESTAMP_FILE=%s FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec %q "$@"\n' \
    "$preload" $D/clock$1 "$SKIFF_BIN" >$D/skiff$1
  chmod +x $D/skiff$1; SKIFF_BIN=$D/skiff$1 lab start $L "$@"
}
lab hosts $L 2; set_clock 1 +0; set_clock 2 "${AHEAD:-+9h}"
start 1 server --write-kubeconfig $D/kc --token $TOKEN --disable-agent; within 30 k get serviceaccount default || broken "no cluster"
start 2 agent --server $API --token $TOKEN; within 30 ready n2 || broken "the agent does not join"
pod app '' 'volumes: [{name: t, projected: {sources: [{serviceAccountToken: {path: token, expirationSeconds: 600}}]}}]' 'volumeMounts: [{name: t, mountPath: /t}]'
running pod/app
status() { api /api -H "$(bearer "$(k exec app -- cat /t/token)")"; }
[ "$(status)" = 200 ] || broken "the first token does not work"

set_clock 2 +0; sleep 12
set_clock 1 +20m; set_clock 2 +20m; sleep 3; k label pod app poke=1 >/dev/null
within "${WAIT:-45}" '[ "$(status)" = 200 ]'; is_accepted=$?
verdict $is_accepted "20 minutes after the correction, the pod's token gets $(status); problems: $(on 1 skiff status --data-dir $D/1 -o json | jq -c '[.problems[].reason]')"
