#!/usr/bin/env bash
# A server is cut off while etcd is restored, and returns when the revision has passed the one that it knew. It serves the restored objects,
# and none of those that the restore has undone.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
lab hosts $L 2; start_etcd
start 1 "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc && start 2 "${server[@]}" --token $TOKEN || broken "no servers"
k create configmap kept >/dev/null || broken
lab stop $L etcd; cp -a $D/etcd $D/snapshot; start_etcd
within 20 k delete configmap kept && within 20 k create clusterrolebinding undone --clusterrole cluster-admin --user eve || broken "no writes"
n2() { k --server https://198.18.0.2:6443 --request-timeout 5s "$@"; }
within 20 n2 get clusterrolebinding undone || broken "n2 does not follow"

known=$(revision); ip -n lab-$L-0 link set h2 down
lab stop $L etcd; rm -r $D/etcd; mv $D/snapshot $D/etcd; start_etcd
within 20 k get configmap kept || broken "n1 does not notice the restore"
within 90 "k create configmap later-\$RANDOM; [ \$(revision) -gt $((known + 3)) ]" || broken "no writes after the restore"
ip -n lab-$L-0 link set h2 up
within 20 k create configmap last && within 40 n2 get configmap last || broken "n2 does not return"
is "n2 has the restored ConfigMap" configmap/kept "$(n2 get configmap kept -o name 2>&1)"
is "n2 grants what the restore has undone" 403 "$(API=https://198.18.0.2:6443 admin /api/v1/secrets -H 'Impersonate-User: eve')"
tally
