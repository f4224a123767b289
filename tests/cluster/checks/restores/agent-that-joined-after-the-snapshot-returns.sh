#!/usr/bin/env bash
# The server goes back to a snapshot from before an agent joined. The agent registers again without a restart, and runs pods.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 2
on 1 skiff snapshot save --kubeconfig $D/kc || broken "no snapshot"
lab start $L 2 agent --server $API --token $TOKEN; within 60 ready n2 || broken "n2 does not join"

lab stop $L 1; on 1 skiff snapshot restore $D/1/server/snapshots/on-demand-* --data-dir $D/1 || broken "no restore"
lab start $L 1
within 90 ready n2 || wrong "n2 does not return: $(tail -n 1 $D/2.log)"
pod app '' 'nodeName: n2'; running pod/app
within 60 k exec app -- true && right "n2 has returned, and runs a pod"; wrong "the server does not reach the pod on n2"
