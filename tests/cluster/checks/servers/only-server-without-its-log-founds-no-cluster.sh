#!/usr/bin/env bash
# The only server has lost the files of its store, but not all of the folder. It does not serve an empty cluster with the old CAs,
# in which the agent would find no pods.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 2
lab start $L 2 agent --server $API --token $TOKEN; within 60 ready n2 || broken
pod app 'exec sleep 86398' 'nodeName: n2'; running pod/app
process() { processes_with 2 86398; }
before=$(process); [ -n "$before" ] || broken "the pod has no process"

lab stop $L 1; find $D/1/server/db -mindepth 2 -type f -delete; lab start $L 1; within 25 '[ "$(process)" != "$before" ]'
is "the pod's process" "$before" "$(process)"
tally
