#!/usr/bin/env bash
# The first of three servers has an empty folder for its store, but has its CAs and knows the others. It does not found an empty cluster
# with these CAs, in which the agents would find no pods.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
servers 3; lab hosts $L 4
lab start $L 4 agent --server $API --token $TOKEN; within 60 ready n4 || broken
pod app 'exec sleep 86399' 'nodeName: n4'; running pod/app
process() { processes_with 4 86399; }
before=$(process); [ -n "$before" ] || broken "the pod has no process"
uid=$(field namespace/kube-system .metadata.uid)

lab stop $L 1; rm -rf "$D/1/server/db"/*; lab start $L 1; sleep 5
is "the cluster that n1 serves" "$uid|" "$(field namespace/kube-system .metadata.uid)"
lab stop $L 4; lab start $L 4; within 30 '[ "$(process)" != "$before" ]'
is "the pod's process after a restart of the agent" "$before" "$(process)"
is "the agent reports to the cluster" yes "$(works "at 2 exec app -- true")"
tally
