#!/usr/bin/env bash
# After all addresses of a site have changed, the servers of one network find each other by themselves, whether they were running or not.
# Where no broadcast arrives, `--server` with the address of one server brings back the others. An agent needs `--server`.
. "$CHECKS/lib.sh"
. "$CHECKS/servers/servers.bash"
up 1; lab hosts $L 4; server 2; server 3; lab start $L 4 agent --server $API --token $TOKEN
within 60 '[ $(voters | wc -w) = 3 ] && ready n3 && ready n4' || broken "no site"
web default far n3; pod near '' 'nodeName: n4'; running pod/near
# renumber NETWORK: gives the hosts the addresses NETWORK.11 to NETWORK.14.
renumber() {
  on 0 ip addr add $1.254/24 dev lan
  local i; for i in 1 2 3 4; do on $i sh -c "ip -4 addr flush dev eth0; ip addr add $1.1$i/24 dev eth0; ip route replace default via $1.254"; done
}
addresses() { on 1 skiff member list --kubeconfig $D/kc -o json | jq -r '.[].address' | sort | xargs; }
writers() { local i; for i in 1 2 3; do on $i kubectl --kubeconfig $D/kc${i#1} --request-timeout 3s annotate --overwrite ns default at=$RANDOM >/dev/null 2>&1 && echo n$i; done | xargs; }
expect_all() {   # expect_all CASE NETWORK
  local all="$2.11:6443 $2.12:6443 $2.13:6443"
  within 30 "[ \"\$(writers)\" = 'n1 n2 n3' ] && [ \"\$(addresses)\" = '$all' ]"
  is "$1: the servers that write" "n1 n2 n3" "$(writers)"
  is "$1: the members" "$all" "$(addresses)"
  lab stop $L 4; lab start $L 4 agent --server https://$2.12:6443 --token $TOKEN
  is "$1: the nodes" yes "$(works "[ \"\$(field nodes '.items[*].status.addresses[?(@.type==\"InternalIP\")].address')\" = '$2.11 $2.12 $2.13 $2.14' ]")"
  is "$1: a Service on another node" yes "$(works 'k exec near -- timeout 3 wget -qO- http://far')"
}
# A server that stops waits a while for the connections from former addresses.
stop_all() {
  local i; kill $(pid 1) $(pid 2) $(pid 3)
  for i in 1 2 3; do within 60 "! alive $i" || wrong "n$i does not stop"; done
}

stop_all; renumber 198.18.1
lab start $L 1; API=https://198.18.1.11:6443 server 2; within 30 '[ "$(writers)" = "n1 n2" ]' || wrong "two servers do not meet"
lab start $L 3
expect_all "--server on one server" 198.18.1

renumber 198.18.2
expect_all "running servers" 198.18.2

stop_all; renumber 198.18.3
for i in 1 2 3; do on $i nft 'add table ip lab; add chain ip lab in { type filter hook input priority 0; }; add rule ip lab in udp dport 6443 drop' || broken; done
lab start $L 1; for i in 2 3; do API=https://198.18.3.11:6443 server $i; done
expect_all "without broadcasts" 198.18.3
tally
