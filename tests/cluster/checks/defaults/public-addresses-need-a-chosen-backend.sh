#!/usr/bin/env bash
# By default, no VXLAN goes from or to a node with a public address, and `skiff status` and `skiff check` say what to choose. Nodes with
# private addresses still reach each other. The choice of vxlan on the server connects all of them.
. "$CHECKS/lib.sh"
lab hosts $L 3
on 3 ip address add 203.0.113.3/24 dev eth0
for i in 1 2; do on $i ip route add 203.0.113.0/24 dev eth0; done
on 3 nft 'table netdev seen { chain arriving { type filter hook ingress device eth0 priority 0; udp dport 8472 counter; }; }' || broken
up 2; lab start $L 3 agent --server $API --token $AGENT_TOKEN --node-ip 203.0.113.3; within 60 ready n3 || broken "no agent"
for i in 1 2 3; do web default site$i n$i; done
ask() { k exec $1 -- timeout 3 wget -qO- "http://$(field pod/$2 .status.podIP)" 2>/dev/null; }
count() { on $1 nft list table $2 seen | grep -o 'packets [0-9]*'; }

is "private addresses" yes "$(works ask site1 site2)"
is "to the public address" '' "$(ask site1 site3)"
is "from the public address" '' "$(ask site3 site1)"
is "VXLAN on its wire" 'packets 0' "$(count 3 netdev)"
on 1 nft 'table inet seen { chain input { type filter hook input priority 10; udp dport 8472 @th,128,32 0x74657374 counter; }; }' || broken
on 3 python3 -c 'import socket; out = socket.socket(type=socket.SOCK_DGRAM); out.bind(("203.0.113.3", 0))
out.sendto(bytes.fromhex("0800000000000100") + b"test" * 9, ("198.18.0.1", 8472))' || broken
is "VXLAN in its name" 'packets 0' "$(sleep 1; count 1 inet)"
says() { on 1 skiff "$@" --data-dir $D/1 2>&1 | tr -s '\n ' ' ' | grep '203.0.113.3.*wireguard-native'; }
is "skiff status" yes "$(works says status)"
is "skiff check" yes "$(works says check server)"

lab stop $L 1; SKIFF_FLANNEL_BACKEND=vxlan lab start $L 1; within 60 k get nodes || broken
lab stop $L 3; lab start $L 3
is "after the choice" yes "$(works ask site1 site3)"
tally
