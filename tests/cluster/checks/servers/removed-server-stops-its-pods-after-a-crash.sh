#!/usr/bin/env bash
# A server crashes right after its removal, before another server has told it. The next process stops the containers that still run.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
up 1 --disable-agent; lab hosts $L 3; server 2 --disable-agent; server 3
within 90 '[ $(voters | wc -w) = 3 ] && ready n3' || broken "not three servers"
mkdir $D/state
pod writer 'while :; do echo >>/state/log; sleep 0.3; done' \
  "nodeName: n3, volumes: [{name: state, hostPath: {path: $D/state}}]" "volumeMounts: [{name: state, mountPath: /state}]"
running pod/writer
writes() { local before; before=$(wc -l <$D/state/log); sleep 3; [ $(wc -l <$D/state/log) -gt $before ]; }

within 20 on 1 skiff member remove n3 || broken "the removal fails"
lab stop $L 3 KILL; rm -f $D/3/server/removed
lab start $L 3
is "the pod stops" yes "$(works '! writes')"
is "the server runs, and says why" yes "$(works "alive 3 && LAB_KUBECONFIG=$D/kc3 on 3 skiff status --data-dir $D/3 -o json | grep ServerRejected")"
tally
