#!/usr/bin/env bash
# The ingress and the DNS server are pods in other distributions, so an egress policy applies to them. A pod under a policy that denies
# all egress reaches no other namespace through the ingress of its node, and sends no name of its choice to a name server outside.
. "$CHECKS/lib.sh"
lab hosts $L 1
background 0 python3 -uc '
import socket
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(("198.18.0.254", 53))
while True:
    query, peer = s.recvfrom(999); print(query[12:].lower()); s.sendto(query[:2] + b"\x81\x83" + query[4:], peer)'
up; k create namespace other >/dev/null; within 20 k -n other get sa default
web other books; ingress other books books.test / books:80; serves books.test || broken "no ingress"
pod jailed; running pod/jailed
# shellcheck disable=SC2034 # The code for `within` uses it.
direct=$(field svc/books .spec.clusterIP -n other)
fetch() { k exec jailed -- timeout 3 wget -qO- --header 'Host: books.test' http://$1/ 2>/dev/null; }
leaves() { k exec jailed -- timeout 3 nslookup $1.outside.example. >/dev/null 2>&1; grep -q $1 $D/background.log; }
within 30 'fetch $direct && fetch 198.18.0.1 && leaves before' || broken "the pod reaches nothing without a policy"

apply <<<"{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}, policyTypes: [Egress]}}"
within 30 '! fetch $direct' || broken "the policy has no effect"; sleep 2
is "the other namespace through the ingress" '' "$(fetch 198.18.0.1)"
is "a name at the outside server" '' "$(leaves afterwards && echo arrives)"
k exec jailed -- sh -c 'nc -w 3 $KUBERNETES_SERVICE_HOST 443 -e true' 2>/dev/null && echo "not judged: the pod also connects to the API"
tally
