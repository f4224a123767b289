#!/usr/bin/env bash
# The disk of a server is cloned. The clone reaches no kubelet of the running cluster: neither as it is, nor after --cluster-reset and
# through the servers that it knows.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 2; lab hosts $L 4
clone() { host=4 LAB_KUBECONFIG=$D/kc4 "$@"; }
copy_disk() { lab stop $L 1; rm -rf $D/4/server; cp -a $D/1/server $D/4/; lab start $L 1; await "the server" 'k get --raw /readyz'; }
start_clone() { lab start $L 4 server --disable-agent --write-kubeconfig $D/kc4; await "the clone" 'clone k get --raw /readyz'; }
kubelet() { outcome k get --raw /api/v1/nodes/$1/proxy/healthz; }

copy_disk; start_clone
is "the agent, from the original after its restart" succeeds "$(kubelet n2)"
is "the agent and the server's node, from the clone" 'fails fails' "$(clone kubelet n2) $(clone kubelet n1)"
lab stop $L 4

lab start $L 3 server --server $API --token $TOKEN --write-kubeconfig $D/kc3; await "the second server" 'ready n3 && grep n3 $D/1/server/peers.json'
copy_disk; must on 4 skiff server --cluster-reset --data-dir $D/4; start_clone
is "the agent and the other server, after a reset" 'fails fails' "$(clone kubelet n2) $(clone kubelet n3)"
is "incarnations of the clone" '[0-9a-f-]{36}' "$(ns=kube-system clone field configmap/skiff-incarnations '.metadata.annotations.skiff\.io/incarnations')"
is "the agent and the other server, from the original" 'succeeds succeeds' "$(kubelet n2) $(kubelet n3)"
tally
