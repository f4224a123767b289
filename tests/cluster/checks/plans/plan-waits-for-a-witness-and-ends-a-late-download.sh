#!/usr/bin/env bash
# A Plan restarts no server while the witness is down, which has no Node. A download that exceeds its time limit is ended.
. "$CHECKS/lib.sh"; . "$here/plans.bash"; . "$CHECKS/servers/servers.bash"
up 1; lab hosts $L 3; server 2 --disable-agent; lab start $L 3 server --witness --server $API --token $TOKEN
members() { on 1 skiff member status --kubeconfig $D/kc | grep -cE "(leader|voter|witness) +$1"; }
within 60 '[ $(members up) = 3 ]' || broken "not three members"
lab stop $L 3 KILL; within 30 '[ $(members down) = 1 ]' || broken "the witness stays up"

touch $D/slow; plan 'jobActiveDeadlineSecs: 10'
is "the Plan names the witness" yes "$(works 'k -n kube-system get plan all -o yaml | grep "n3 is down"')"
is "calls of the installer" '' "$(cat $D/calls)"

lab start $L 3
is "the download begins when it is back" yes "$(works called n1 download)"
within 10 '[ -n "$(processes_with 1 $D/upgrade)" ]' || broken "no download runs"
is "the download is ended" yes "$(works '[ -z "$(processes_with 1 $D/upgrade)" ]')"
is "the Plan says why" yes "$(works 'k -n kube-system get plan all -o json | grep "timed out downloading"')"
tally
