#!/usr/bin/env bash
# Each usual egress rule opens its own service on the pod's node and no other, over IPv4 and IPv6. Probes and answers still pass.
# `skiff check` names the pods without DNS or the API. The rules for pods are those of upstream's tests, which also connect to a cluster IP.
. "$CHECKS/lib.sh"
. "$CHECKS/networks/dual-stack.bash"
dual_stack 1500 4
k create namespace other >/dev/null; within 20 k -n other get sa default
web other books; ingress other books books.test / books:80; serves books.test || broken "no ingress"
k -n other expose pod books --name public --type NodePort --overrides '{"spec": {"ports": [{"port": 80, "nodePort": 30080}]}}' >/dev/null || broken
pod plain 'exec httpd -f -p 81' 'nodeName: n1' 'ports: [{name: page, containerPort: 81, hostPort: 8081}]'
pod client 'exec httpd -f' 'nodeName: n1' 'readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, failureThreshold: 2}'
running pod/plain pod/client
bridge=$(on 1 ip -6 address show dev skiff$(host_id 1) | grep -o 'fe80[^/]*')
neighbour=$(k exec plain -- ip -6 address show dev eth0 | grep -o 'fe80[^/]*')

cat >$D/probe.py <<P
import socket
from concurrent.futures import ThreadPoolExecutor

QUERY = b"\0\1\1\0\0\1\0\0\0\0\0\0\x0akubernetes\7default\3svc\7cluster\5local\0\0\1\0\1"
TARGETS = {
    "dns4": ("10.43.0.10", 53), "dns6": ("fd00:43::a", 53), "tcpdns": ("10.43.0.10", 53), "api": ("10.43.0.1", 443),
    "ingress4": ("198.18.0.1", 80), "ingress6": ("fd00:18::1", 80), "remote": ("198.18.0.2", 80), "kubelet": ("10.42.0.1", 10250),
    "service": ("$(field svc/books .spec.clusterIP -n other)", 80), "nodeport": ("198.18.0.1", 30080), "hostport": ("198.18.0.1", 8081),
    "localnode": ("$bridge%eth0", 80), "localpod": ("$neighbour%eth0", 81),
}


def is_open(name: str) -> bool:
    kind = socket.SOCK_DGRAM if name.startswith("dns") else socket.SOCK_STREAM
    family, *_, address = socket.getaddrinfo(*TARGETS[name], type=kind)[0]
    with socket.socket(family, kind) as connection:
        connection.settimeout(2 * $SLOWDOWN)
        try:
            connection.connect(address)
            return kind == socket.SOCK_STREAM or bool(connection.send(QUERY) and connection.recv(999))
        except OSError:
            return False


print(*(name for name, answers in zip(TARGETS, ThreadPoolExecutor(len(TARGETS)).map(is_open, TARGETS)) if answers))
P
client=$(pod_processes "$(field pod/client .metadata.uid)" | head -n 1)
probe() { nsenter --net --target $client python3 $D/probe.py; }
opens() { local seen; within 20 "seen=\$(probe); [ \"\$seen\" = '$2' ]"; is "$1" "$2" "$seen"; }
allow() {   # allow NAME RULES WHAT-IS-OPEN; each case differs from the one before, so it cannot pass with the old rules
  apply <<<"{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: rules},
    spec: {podSelector: {matchLabels: {app: client}}, policyTypes: [Egress], egress: [$2]}}"
  opens "$1" "$3"
}
in_namespace() { echo "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: $1}}, podSelector: {matchLabels: {$2}}}"; }
named() { on 1 skiff check server --data-dir $D/1 2>&1 | sed -nE 's/.*keep these pods from ([^,]*),.*: (default[^;]*);.*/\1: \2/p' | paste -sd ' '; }
all='dns4 dns6 tcpdns api ingress4 ingress6 remote kubelet service nodeport hostport'

opens "no policy" "$all localnode localpod"; [ ${#misses[@]} = 0 ] || broken "not all is open without a policy: $(probe 2>&1)"
allow "no rule" '' ''
is "the pods that skiff check names" 'DNS: default/client the API: default/client' "$(named)"
is "the probe" True "$(field pod/client '.status.conditions[?(@.type=="Ready")].status')"
for i in 1 2; do is "an answer to n$i" 404 "$(on $i curl -s -m 10 -o /dev/null -w '%{http_code}' "$(field pod/client .status.podIP)")"; done

allow "DNS by label" "{to: [$(in_namespace kube-system 'k8s-app: kube-dns')], ports: [{port: 53, protocol: UDP}, {port: 53}]}" 'dns4 dns6 tcpdns'
is "the pods that skiff check names with DNS" 'the API: default/client' "$(named)"
allow "DNS by port" '{ports: [{port: 53, protocol: UDP}]}' 'dns4 dns6'
allow "DNS by address" '{to: [{ipBlock: {cidr: 10.43.0.10/32}}]}' 'dns4 tcpdns'
allow "the ingress by label" "{to: [$(in_namespace kube-system 'app.kubernetes.io/name: traefik')]}" 'ingress4 ingress6 remote'
allow "the API by address" '{to: [{ipBlock: {cidr: 198.18.0.1/32}}], ports: [{port: 6443}]}' api
allow "high ports" '{ports: [{port: 10000, endPort: 65535}, {port: 10253, protocol: UDP}]}' kubelet
allow "a pod by namespace and label" "{to: [$(in_namespace other 'run: books')]}" 'service nodeport'
allow "a named port" '{ports: [{port: page}]}' hostport
allow "another protocol" '{ports: [{port: 80, protocol: SCTP}, {port: 53}]}' tcpdns
allow "one port" '{ports: [{port: 81}]}' hostport
allow "a block with an exception" "{to: [{ipBlock: {cidr: 10.42.0.0/24, except: [$(field pod/plain .status.podIP)/32]}}]}" 'kubelet service nodeport'
allow "everything" '{}' "$all"
is "the pods that skiff check names at last" '' "$(named)"
k delete networkpolicy rules >/dev/null; opens "a deleted policy" "$all localnode localpod"
tally
