#!/usr/bin/env bash
# The only server has lost its store and is restarted before the operator restores a snapshot. It does not serve an empty cluster
# with the old CAs, in which the agent would find no pods.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 2
lab start $L 2 agent --server $API --token $TOKEN; within 60 ready n2 || broken
pod app 'exec sleep 86399' 'nodeName: n2'; running pod/app
process() { processes_with 2 86399; }
before=$(process); [ -n "$before" ] || broken "the pod has no process"

lab stop $L 1; rm -rf $D/1/server/db; lab start $L 1; within 25 '[ "$(process)" != "$before" ]'
is "the pod's process" "$before" "$(process)"
lab stop $L 2; lab start $L 2; within 25 '[ "$(process)" != "$before" ]'
is "the pod's process after a restart of the agent" "$before" "$(process)"
tally
