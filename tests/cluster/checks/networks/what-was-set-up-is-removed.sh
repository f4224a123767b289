#!/usr/bin/env bash
# UDP flows follow their ports on every address of the node, and a new sandbox fits the old neighbour entry.
# A start with other settings and `skiff killall` leave no address, table, bridge or translated connection behind.
. "$CHECKS/lib.sh"
up 1 --node-ip 198.18.0.1; on 1 ip address add 198.18.0.11/24 dev eth0 || broken
restart() { lab stop $L 1; lab start $L 1 server --write-kubeconfig $D/kc --token $TOKEN --node-ip 198.18.0.1 "$@"; within 60 k get nodes || broken "no restart"; }
# flows PORT: how many UDP flows to that port of the node lead to a pod.
flows() { on 1 cat /proc/net/nf_conntrack | grep -cE "udp.* dport=$1 .*src=10\.42\."; }
becomes() { is "$1" yes "$(works "[ \$(flows $2) = $3 ]")"; }
background 0 python3 -c '
import socket, time
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
while not time.sleep(0.2):
    for port in 5000, 5001, 30053:
        s.sendto(b"x", ("198.18.0.11", port))'
within 20 'on 1 grep dport=30053 /proc/net/nf_conntrack' || broken "no flow is tracked"

pod app '' '' 'ports: [{containerPort: 53, protocol: UDP, hostPort: 5000}]'; pod brief '' '' 'ports: [{containerPort: 53, protocol: UDP, hostPort: 5001}]'
running pod/app pod/brief
publish() { apply <<<'{apiVersion: v1, kind: Service, metadata: {name: app}, spec: {type: NodePort, selector: {app: app}, ports: [{port: 53, protocol: UDP, nodePort: 30053}]}}'; }
publish
becomes "an older flow to a second address reaches a new node port" 30053 1
becomes "an older flow to a second address reaches a new host port" 5001 1
k delete service app >/dev/null; becomes "a deleted Service" 30053 0
k delete pod brief >/dev/null; becomes "a deleted host port" 5001 0

crictl() { on 1 env SKIFF_DATA_DIR=$D/1 skiff crictl "$@"; }
link() { k exec app -- ip address show dev eth0 | grep -oE '(ether|inet) [^ ]*' | paste -sd ' '; }
before=$(link); crictl stopp "$(crictl pods -q --name app)" >/dev/null || broken
within 90 '[ $(field pod/app ".status.containerStatuses[0].restartCount") -gt 0 ] && k exec app -- true' || broken "the pod does not start again"
is "the addresses of a new sandbox" "$before" "$(link)"

has_policies() { on 1 nft list tables | grep policy; }
has_address() { on 1 ip -o address | grep -E "$1.* $2/"; }
apply <<<'{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}, policyTypes: [Egress]}}'
within 30 has_policies || broken "the policy has no table"
restart --disable-network-policy --cluster-dns 10.43.0.11
is "policies that are no longer enforced" yes "$(works '! has_policies')"
is "a former DNS address" yes "$(works 'has_address skiff 10.43.0.11 && ! has_address skiff 10.43.0.10')"

becomes "the host port before killall" 5000 1
on 1 skiff killall --data-dir $D/1 || broken "killall fails"
is "flows to pods after killall" 0 "$(flows 5000)"

on 1 sh -c "ip link add skiff$(host_id 1) type bridge" || broken
restart --flannel-backend none
is "the bridge without pods, under another plugin" yes "$(works '! on 1 ip link show type bridge | grep skiff')"
within 30 has_address lo 10.43.0.10 || broken "no DNS address under another plugin"
on 1 skiff killall --data-dir $D/1 || broken "killall fails"
is "the DNS address on lo after killall" '' "$(has_address lo 10.43.0.10)"
tally
