#!/usr/bin/env bash
# The token and the CAs are rotated, and then an older snapshot of etcd is restored. As with the embedded store, the retired ones stay refused,
# and the current administrator keeps access.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
restart() { lab stop $L 1; start 1 "$@" || broken "n1 does not start: $(tail -n 1 $D/1.log)"; }
lab hosts $L 1; start_etcd; new='new-token-new-token'
restart "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc
lab stop $L 1; lab stop $L etcd; cp -a $D/etcd $D/snapshot; start_etcd; restart
cat $D/1/server/tls/client-admin.{crt,key} >$D/old.pem
on 1 skiff certificate rotate-ca >/dev/null 2>&1 || broken; restart
on 1 skiff certificate rotate-ca --finish >/dev/null 2>&1 || broken; restart
on 1 skiff token rotate --new-token $new >/dev/null 2>&1 || broken
cat $D/1/server/tls/client-admin.{crt,key} >$D/new.pem
[ "$(api /api/v1/secrets --cert $D/old.pem) $(join a $TOKEN)" = "401 401" ] || broken "the rotations have no effect"

lab stop $L 1; lab stop $L etcd; rm -r $D/etcd; mv $D/snapshot $D/etcd; start_etcd
# The keys in the snapshot are encrypted with the old token, so the server may need that one to start.
start 1 "${server[@]}" --token $new --write-kubeconfig $D/kc || restart "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc
is "the retired administrator lists Secrets" '401|000' "$(api /api/v1/secrets --cert $D/old.pem)"
is "the current administrator lists Secrets" 200 "$(api /api/v1/secrets --cert $D/new.pem)"
is "the retired token joins a node" 401 "$(join b $TOKEN)"
tally
