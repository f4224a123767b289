#!/usr/bin/env bash
# With the state in etcd, a server is stopped after `rotate-ca` and returns after the rotation was finished. It refuses the old CAs.
. "$CHECKS/lib.sh"
start() { lab start $L "$@"; within 60 "[ \$(API=https://198.18.0.$1:6443 admin /readyz) = 200 ]" || broken "n$1 does not start: $(tail -n 1 $D/$1.log)"; }
lab hosts $L 2; etcd=http://198.18.0.254:2379
background 0 etcd --data-dir $D/etcd --listen-client-urls $etcd --advertise-client-urls $etcd
start 1 server --disable-agent --datastore-endpoint $etcd --token $TOKEN --write-kubeconfig $D/kc
start 2 server --disable-agent --datastore-endpoint $etcd --token $TOKEN
cat $D/1/server/tls/client-admin.{crt,key} >$D/old.pem
within 30 'on 1 skiff certificate rotate-ca | grep -q n2' || broken "the CAs do not reach n2"
lab stop $L 2; lab stop $L 1; start 1
within 30 on 1 skiff certificate rotate-ca --finish || {
  answer=$(on 1 skiff certificate rotate-ca --finish 2>&1); [[ $answer = *n2* ]] && right "--finish waits for n2: $answer"; broken "$answer"
}
lab stop $L 1; start 1; start 2
for i in 1 2; do is "n$i lists Secrets for the old administrator" '401|000' "$(API=https://198.18.0.$i:6443 api /api/v1/secrets --cert $D/old.pem)"; done
tally
