#!/usr/bin/env bash
# An etcd that has lost its data is no order to end pods. A server that had a cluster there does not found an empty one with the same CAs,
# whether it runs meanwhile or starts afterwards.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
runs() { [ -n "$(processes_with 2 86401)" ] && echo yes; }
lab hosts $L 2; start_etcd
start 1 "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc || broken "no server"
lab start $L 2 agent --server $API --token $TOKEN
within 30 ready n2 && within 10 k get serviceaccount default || broken "no node"
pod db 'exec sleep 86401'; running pod/db; [ "$(runs)" ] || broken "the pod's process is not found"

lab stop $L etcd; mv $D/etcd $D/real; start_etcd; sleep 12
is "the pod runs after etcd came back empty" yes "$(runs)"

lab stop $L 1; lab stop $L etcd; rm -r $D/etcd; mv $D/real $D/etcd; start_etcd
start 1 && within 30 '[ "$(runs)" ]' || broken "the pod does not return with the data"
lab stop $L 1; lab stop $L etcd; rm -r $D/etcd; start_etcd; lab start $L 1; sleep 12
is "the pod runs after the server started with an empty etcd" yes "$(runs)"
tally
