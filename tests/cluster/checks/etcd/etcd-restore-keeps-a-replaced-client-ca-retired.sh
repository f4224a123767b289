#!/usr/bin/env bash
# Only the client CA is replaced, and then an older snapshot of etcd is restored. The retired CA stays refused, and the current administrator keeps access.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
restart() { lab stop $L 1; start 1 "$@" || broken "n1 does not start: $(tail -n 1 $D/1.log)"; }
lab hosts $L 1; start_etcd; mkdir $D/ca
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 900 -subj /CN=new -keyout $D/ca/client-ca.key -out $D/ca/client-ca.crt 2>/dev/null
restart "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc
lab stop $L 1; lab stop $L etcd; cp -a $D/etcd $D/snapshot; start_etcd; restart
cat $D/1/server/tls/client-admin.{crt,key} >$D/old.pem
said=$(on 1 skiff certificate rotate-ca --path $D/ca 2>&1) || broken "$said"; restart
said=$(on 1 skiff certificate rotate-ca --finish 2>&1) || broken "$said"; restart
cat $D/1/server/tls/client-admin.{crt,key} >$D/new.pem
[ "$(api /api/v1/secrets --cert $D/old.pem) $(api /api/v1/secrets --cert $D/new.pem)" = "401 200" ] || broken "the rotation has no effect"

lab stop $L 1; lab stop $L etcd; rm -r $D/etcd; mv $D/snapshot $D/etcd; start_etcd; restart
is "the retired administrator lists Secrets" '401|000' "$(api /api/v1/secrets --cert $D/old.pem)"
is "the current administrator lists Secrets" 200 "$(api /api/v1/secrets --cert $D/new.pem)"
tally
