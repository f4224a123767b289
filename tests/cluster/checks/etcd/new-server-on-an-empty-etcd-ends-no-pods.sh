#!/usr/bin/env bash
# etcd has lost its data, and a server with an empty data directory founds a new cluster there. A server of the old cluster that still runs
# does not serve the new cluster to its agents, so their pods keep running.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
runs() { [ -n "$(processes_with 2 86401)" ] && echo yes; }
lab hosts $L 3; start_etcd
start 1 "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc || broken "no server"
lab start $L 2 agent --server $API --token $TOKEN
within 30 ready n2 && within 10 k get serviceaccount default || broken "no node"
pod db 'exec sleep 86401'; running pod/db; [ "$(runs)" ] || broken "the pod's process is not found"

lab stop $L etcd; rm -r $D/etcd; start_etcd; sleep 3
[ "$(runs)" ] || broken "the empty etcd alone ends the pod"
lab start $L 3 "${server[@]}" --token $TOKEN
within 25 '[ ! "$(runs)" ]'
is "the pod runs after a new server has started" yes "$(runs)"
tally
