#!/usr/bin/env bash
# `skiff status` names a witness that has not taken a step of a rotation of the CAs, and the remedy brings it level: when it was not
# restarted, and when the step has never reached its disk.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 3
lab start $L 2 server --disable-agent --server $API --token $TOKEN --write-kubeconfig $D/kc2
lab start $L 3 server --witness --server $API --token $TOKEN
all_up() { within 90 "[ \$(on 1 skiff member status | grep -cE '(leader|voter|witness) +up') = 3 ]" || broken "not three votes"; }
restart() { local i; for i; do lab stop $L $i; lab start $L $i; within 60 "! on $i skiff status --data-dir $D/$i | grep ^error" || broken "n$i does not start"; all_up; done; }
of_witness() { on ${1:-1} skiff status --data-dir $D/${1:-1} -o json | jq -r '.problems[] | select(.subject == "server/n3") | "\(.reason) \(.message). \(.remedy)"' | grep ^Rotation; }
says() { works "of_witness ${2:-1} | grep '$1'"; }
lose_step() { rm $D/3/server/tls/staged.json || broken "nothing is staged"; }
all_up

on 1 skiff certificate rotate-ca || broken; restart 1 2
is "a witness that was not restarted" yes "$(says 'RotationUnfinished.*restart of this witness')"
is "the same on the witness" yes "$(says 'restart of this witness' 3)"
lose_step
is "a witness without the new CAs" yes "$(says 'RotationMissed.*lacks the new CAs.*rotate-ca')"
on 1 skiff certificate rotate-ca || wrong "the remedy fails"; restart 3
is "the report after the remedy" '' "$(of_witness)"

on 1 skiff certificate rotate-ca --finish || broken; restart 1 2
is "a witness that was not restarted at the end" yes "$(says 'restart of this witness')"
lose_step
is "a witness that keeps the old CAs" yes "$(says 'RotationMissed.*still trusts the old CAs.*member remove n3')"
lab stop $L 3; within 60 on 1 skiff member remove n3 || wrong "the witness cannot be removed"; mv $D/3/server $D/aside
lab start $L 3 server --witness --server $API --token "$(cat $D/1/server/token)"; all_up
is "the report in the end" '' "$(on 1 skiff status --data-dir $D/1 -o json | jq -r '.problems[].reason' | grep ^Rotation)"
tally
