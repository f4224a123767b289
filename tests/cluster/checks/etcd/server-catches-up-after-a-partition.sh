#!/usr/bin/env bash
# A server is cut off from etcd while another server writes more than one HTTP/2 window. It catches up, and its watches go on.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
lab hosts $L 2; start_etcd
start 1 "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc && start 2 "${server[@]}" --token $TOKEN || broken "no servers"
head -c 400000 /dev/zero | tr '\0' x >$D/big

on 0 nft 'add table inet cut; add chain inet cut in { type filter hook input priority 0; }
  add rule inet cut in ip saddr 198.18.0.2 tcp dport 2379 reject with tcp reset' || broken
within 20 "grep -a 'etcd is unreachable' $D/2.log" || broken "n2 is not cut off"
for i in 1 2 3; do k create configmap big$i --from-file $D/big >/dev/null || broken; done
on 0 nft delete table inet cut
is "n2 has the last object" yes "$(within 20 k --server https://198.18.0.2:6443 --request-timeout 3s get configmap big3 && echo yes)"
is "n2 has closed its watches" 0 "$(grep -ac 'closing all watches' $D/2.log)"
tally
