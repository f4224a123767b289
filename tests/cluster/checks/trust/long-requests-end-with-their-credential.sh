#!/usr/bin/env bash
# Watches, log streams and exec sessions end when their account is deleted or their certificate expires, also directly at a kubelet.
# So does the tunnel of an agent. The requests of other users go on.
. "$CHECKS/lib.sh"
up 1; pod app 'echo started; exec sleep 1d'; running pod/app
for name in gone kept; do k create sa $name; k create clusterrolebinding $name --clusterrole cluster-admin --serviceaccount default:$name; done >/dev/null
within 20 k --as system:serviceaccount:default:kept get pods || broken "no permissions"

# open NAME COMMAND...: runs a request in the background. $D/NAME.ended appears when it ends.
open() { { on 0 "${@:2}" >$D/$1.out 2>&1 </dev/null; echo $? >$D/$1.ended; } & disown; }
state() { [ -e $D/$1.ended ] && echo ended || echo open; }
watch="$API/api/v1/namespaces/default/pods?watch=1"
websocket=(--http1.1 -H 'Connection: Upgrade' -H 'Upgrade: websocket' -H 'Sec-WebSocket-Version: 13' -H 'Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==')
kubelet_log="https://198.18.0.1:10250/containerLogs/default/app/c?follow=1"
kubelet_exec="https://198.18.0.1:10250/exec/default/app/c?output=1&command=sh&command=-c&command=echo+started%3Bsleep+1d"
kinds=(watch socket log exec kubelet-log kubelet-exec)
for name in gone kept; do
  secret=$(token default $name)
  open $name-watch curl -skN "$watch" -H "$(bearer $secret)"
  open $name-socket curl -skN "$watch" -H "$(bearer $secret)" "${websocket[@]}"
  open $name-log curl -skN "$API/api/v1/namespaces/default/pods/app/log?follow=1" -H "$(bearer $secret)"
  open $name-exec kubectl --kubeconfig /dev/null --cache-dir $D/cache -s $API --insecure-skip-tls-verify --token $secret exec app -- sh -c 'echo started; sleep 1d'
  open $name-kubelet-log curl -skN "$kubelet_log" -H "$(bearer $secret)"
  open $name-kubelet-exec curl -skN "$kubelet_exec" -H "$(bearer $secret)" "${websocket[@]}" -H 'Sec-WebSocket-Protocol: v4.channel.k8s.io'
  for kind in "${kinds[@]}"; do within 30 grep -aqE 'ADDED|started' $D/$name-$kind.out || broken "$kind does not begin: $(cat $D/$name-$kind.out)"; done
done

# Only `openssl ca` sets the end of a certificate to the second in all versions.
tls=$D/1/server/tls; : >$D/index; echo 01 >$D/serial
printf '[ca]\ndefault_ca=a\n[a]\ndatabase=%s\nserial=%s\npolicy=p\n[p]\nO=supplied\nCN=supplied\n' $D/index $D/serial >$D/ca.conf
# brief NAME SUBJECT PATTERN CURL-ARGUMENTS...: opens a request with a certificate that expires soon.
brief() {
  openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj $2 -keyout $D/$1.key -out $D/$1.csr 2>/dev/null
  openssl ca -batch -notext -md sha256 -config $D/ca.conf -outdir $D -cert $tls/client-ca.crt -keyfile $tls/client-ca.key -in $D/$1.csr -out $D/$1.crt \
    -enddate "$(date -u -d "$((15 * SLOWDOWN)) seconds" +%y%m%d%H%M%SZ)" 2>/dev/null || broken "no certificate"
  open $1 curl -skN --cert $D/$1.crt --key $D/$1.key "${@:4}"
  within 10 grep -aq "$3" $D/$1.out || broken "the certificate of $1 does not work: $(cat $D/$1.out)"
}
brief watch /O=system:masters/CN=watch ADDED "$watch"
brief kubelet /O=system:masters/CN=kubelet started "$kubelet_log"
brief tunnel /O=system:nodes/CN=system:node:brief 'HTTP/2 200' -X POST --dump-header - $API/v1-skiff/tunnel

k delete sa gone >/dev/null
for kind in "${kinds[@]}"; do within 30 test -e $D/gone-$kind.ended; is "$kind of a deleted account" ended "$(state gone-$kind)"; done
for kind in log kubelet-log; do is "curl's exit code for a $kind that was cut off" '[1-9][0-9]*' "$(cat $D/gone-$kind.ended)"; done
for kind in watch kubelet tunnel; do within 30 test -e $D/$kind.ended; is "$kind with an expired certificate" ended "$(state $kind)"; done
for kind in "${kinds[@]}"; do is "$kind of another account" open "$(state kept-$kind)"; done
tally
