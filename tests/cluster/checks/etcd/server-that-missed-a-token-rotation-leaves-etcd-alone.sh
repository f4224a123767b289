#!/usr/bin/env bash
# The token is rotated, and then rotated back while one server is off. That server's start does not lock the keys in etcd with the token that it knew last:
# the other server still starts with the current token.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
lab hosts $L 2; start_etcd; other=second-token-second-token
start 1 "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc && start 2 "${server[@]}" --token $TOKEN || broken "no servers"
on 1 skiff token rotate --new-token $other >/dev/null 2>&1 && within 20 grep $other $D/2/server/token || broken "n2 does not take the token"
lab stop $L 2
within 20 on 1 skiff token rotate --new-token $TOKEN && within 20 grep $TOKEN $D/1/server/token || broken "the second rotation fails"
start 2 && within 20 grep $TOKEN $D/2/server/token || broken "n2 does not return: $(tail -n 1 $D/2.log)"
lab stop $L 1
is "n1 after a restart" ready "$(start 1 && echo ready || tail -n 1 $D/1.log)"
tally
