#!/usr/bin/env bash
# `skiff status` names an agent and a server whose clocks are wrong, until the clocks are set.
# faketime moves the clocks, so this needs a dynamically linked skiff.
. "$CHECKS/lib.sh"
preload=$(faketime -m -f +0 printenv LD_PRELOAD) || broken "faketime is missing"
use_dynamic_binary
set_clock() { echo "$2" >$D/clock; mv $D/clock $D/clock$1; }   # set_clock HOST OFFSET
start() {   # start HOST ARGUMENTS...
  set_clock $1 +0
  printf '#!/bin/sh\nLD_PRELOAD=%q FAKETIME_TIMESTAMP_FILE=%s FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec %q "$@"\n' \
    "$preload" $D/clock$1 "$SKIFF_BIN" >$D/skiff$1
  chmod +x $D/skiff$1; SKIFF_BIN=$D/skiff$1 lab start $L "$@"
}
clocks() { on 1 skiff status --data-dir $D/1 -o json | jq -r '.problems[] | select(.reason == "ClocksDiffer") | .message'; }
shows() { LAB_POLL_SECS=2 within 120 "clocks | xargs | grep -xE '$2'"; is "$1" "$2" "$(clocks)"; }

lab hosts $L 3
lab start $L 1 server --write-kubeconfig $D/kc --token $TOKEN --disable-agent; within 90 k get serviceaccount default || broken "no cluster"
start 2 agent --server $API --token $TOKEN; within 90 ready n2 || broken "the agent does not join"
set_clock 2 +1h
shows "an agent" 'the clock of node n2 is (59|60)m.* ahead of that of its server'

start 3 server --server $API --token $TOKEN --disable-agent --write-kubeconfig $D/kc3
set_clock 2 +0; shows "the agent's clock is set" ''
within 90 on 3 skiff member list --kubeconfig $D/kc3 || broken "the second server does not join"
set_clock 3 +1h
shows "a server" 'the clock of server n3 is (59|60)m.* ahead of that of server n1'
set_clock 3 +0; shows "the server's clock is set" ''
tally
