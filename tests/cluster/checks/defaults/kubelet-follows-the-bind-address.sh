#!/usr/bin/env bash
# A server with --bind-address offers neither its API nor its kubelet on another address, and `kubectl exec` still works.
. "$CHECKS/lib.sh"
lab hosts $L 1; on 1 ip address add 198.18.0.101/24 dev eth0
up 1 --bind-address 198.18.0.1; pod shell; running pod/shell
answer() { on 0 curl -sk -m 5 -o /dev/null -w '%{http_code}' https://$1/healthz; }

is "the kubelet on that address" 401 "$(answer 198.18.0.1:10250)"
for port in 6443 10250; do is "port $port of the other address" 000 "$(answer 198.18.0.101:$port)"; done
is "exec" there "$(k exec shell -- echo there)"
tally
