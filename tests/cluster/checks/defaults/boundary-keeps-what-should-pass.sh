#!/usr/bin/env bash
# Published ports, admitted networks, a container bridge that comes later, and a machine that was a router before all keep working. A node
# whose address is not its interface's first still reaches the pods of others. A pod has a limit of processes.
. "$CHECKS/lib.sh"
lab hosts $L 4
on 1 sysctl -qw net.ipv4.ip_forward=0
on 2 sh -c 'sysctl -qw net.ipv4.ip_forward=0 net.ipv4.ip_forward=1; ip addr flush dev eth0; ip addr add 198.18.0.102/24 dev eth0
  ip addr add 198.18.0.2/24 dev eth0; ip route add default via 198.18.0.254'
mkdir $D/www; echo there >$D/www/index.html
behind() {   # behind NODE HOST: moves the host into a second network of the node
  on $2 ip link set eth0 down; ip -n lab-$L-$1 link add eth1 type veth peer name eth1 netns lab-$L-$2; on $1 ip link set eth1 up
  on $2 sh -c "ip addr add 198.19.$1.2/24 dev eth1; ip link set eth1 up; ip route add default via 198.19.$1.1"
  background $2 busybox httpd -f -p 80 -h $D/www; on 0 ip route add 198.19.$1.0/24 via 198.18.0.$1
}
ask() { on $1 curl -s -m 2 http://$2/; }
behind 2 4; on 2 ip addr add 198.19.2.1/24 dev eth1

up 1; lab start $L 2 agent --server $API --token $AGENT_TOKEN --node-ip 198.18.0.2; within 60 ready n2 || broken "no agent"
web default site n1; pod client '' 'nodeName: n2'; running pod/client
address=$(field pod/site .status.podIP); service=$(field service/site .spec.clusterIP)
is "a pod of the other node" yes "$(works k exec client -- timeout 3 wget -qO- http://$service)"
is "the other node itself" yes "$(works ask 2 $address)"
is "the network behind a former router" there "$(ask 0 198.19.2.2)"
k expose pod site --name published --type NodePort >/dev/null; port=$(field service/published '.spec.ports[0].nodePort')
for node in 1 2; do is "a node port of n$node" yes "$(works ask 0 198.18.0.$node:$port)"; done

behind 1 3; background 0 busybox httpd -f -p 8080 -h $D/www
on 1 sh -c 'ip link add docker0 type bridge; ip link set eth1 master docker0; ip addr add 198.19.1.1/24 dev docker0; ip link set docker0 up'
is "a container on a later bridge" yes "$(works ask 3 198.18.0.254:8080)"
is "the way to that container" '' "$(ask 0 198.19.1.2)"

on 0 ip route add $address via 198.18.0.1; on 0 ip route add 10.43.0.0/16 via 198.18.0.1
resolves() { on 0 timeout 3 busybox nslookup site.default.svc.cluster.local 10.43.0.10 2>/dev/null | grep -o "$service"; }
is "the DNS server" '' "$(resolves)"
on 1 nft flush ruleset; is "the rules after a flush" yes "$(works 'on 1 nft list tables | grep boundary')"
lab stop $L 1; is "the pod while skiff is stopped" '' "$(ask 0 $address)"
SKIFF_ADMITTED_NETWORKS=198.18.0.254/32 lab start $L 1
for to in $address $service 198.19.1.2; do is "$to from an admitted network" yes "$(works ask 0 $to)"; done
is "the DNS server from there" yes "$(works resolves)"

uid=$(field pod/client .metadata.uid)
is "the limit of processes" '[0-9]+' "$(find /sys/fs/cgroup -path "*pod${uid//-/?}/pids.max" -exec cat {} +)"
tally
