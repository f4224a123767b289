#!/usr/bin/env bash
# A pod gets past no policy with a forged source address, a VLAN tag or a routed neighbour solicitation. It claims no other pod's address in ARP.
# A pod without a policy still routes for others, and neighbour discovery works.
# A kernel without nftables for bridges is reported, and keeps its policies and its pods.
. "$CHECKS/lib.sh"
. "$CHECKS/networks/dual-stack.bash"
cat >$D/bin/nft <<S
#!/bin/sh
[ -e $D/no-bridge-family ] && [ "\$2" = -f ] || exec $(command -v nft) "\$@"
rules=\$(cat)
case \$rules in *'"family":"bridge"'*) echo "Error: Operation not supported" >&2; exit 1 ;; esac
printf %s "\$rules" | $(command -v nft) "\$@"
S
chmod +x $D/bin/nft
dual_stack 1500 4
pod jail 'exec httpd -f' 'nodeName: n1'; pod free '' 'nodeName: n1'; pod friend '' 'nodeName: n1'; pod guarded '' 'nodeName: n2'
running pod/jail pod/free pod/friend pod/guarded
declare -A process v4 v6
learn() { process[$1]=$(pod_processes "$(field pod/$1 .metadata.uid)" | head -n 1); read -r "v4[$1]" "v6[$1]" < <(field pod/$1 '.status.podIPs[*].ip'); }
for name in jail free friend guarded; do learn $name; done
in_pod() { nsenter --net --target ${process[$1]} "${@:2}"; }

cat >$D/receive.py <<'P'
import os, re, select, socket

udp = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
udp.bind(("::", 7000))
sockets = [udp, socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)]
while True:
    for ready in select.select(sockets, [], [])[0]:
        if label := re.search(rb"<(\d+ \w+)>", ready.recv(999)):
            os.write(1, label[1] + b"\n")
P
cat >$D/send.py <<'P'
"""send.py ROUND [NAME SOURCE DESTINATION]...: sends a packet for each case. The cases `vlan` and `solicitation` are no plain UDP."""
import socket, struct, sys

for name, source, destination in zip(*[iter(sys.argv[2:])] * 3):
    label = f"<{sys.argv[1]} {name}>".encode()
    if name == "vlan":
        header = struct.pack("!BBHIBBH", 0x45, 0, 28 + len(label), 0, 64, 17, 0) + socket.inet_aton(source) + socket.inet_aton(destination)
        checksum = struct.pack("!H", 0xFFFF - sum(struct.unpack("!10H", header)) % 0xFFFF)
        packet = header[:10] + checksum + header[12:] + struct.pack("!4H", 7000, 7000, 8 + len(label), 0) + label
        socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM).sendto(b"\0\0\x08\0" + packet, ("eth0", 0x8100, 0, 0, b"\xff" * 6))
    elif name == "solicitation":
        socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6).sendto(b"\x87" + bytes(23) + label, (destination, 0))
    else:
        udp = socket.socket(socket.AF_INET6 if ":" in source else socket.AF_INET, socket.SOCK_DGRAM)
        udp.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
        udp.bind((source, 0))
        udp.sendto(label, (destination, 7000))
P
for name in friend guarded; do background 0 nsenter --net --target ${process[$name]} python3 $D/receive.py; done
for host in 1 2; do background $host python3 $D/receive.py; done

round=0
send() {
  round=$((round + 1))
  in_pod jail python3 $D/send.py $round own ${v4[jail]} ${v4[friend]} ipv4 10.42.0.200 ${v4[friend]} ipv6 fd00:42::c8 ${v6[friend]} \
    node 10.42.0.200 10.42.0.1 foreign 198.18.5.7 ${v4[friend]} vlan ${v4[jail]} ${v4[friend]} solicitation - fd00:18::2
  in_pod free python3 $D/send.py $round router 198.18.5.7 ${v4[friend]} impostor4 ${v4[friend]} ${v4[guarded]} impostor6 ${v6[friend]} ${v6[guarded]}
  in_pod friend python3 $D/send.py $round friend ${v4[friend]} ${v4[guarded]}
  sleep $SLOWDOWN
  seen=$(awk -v round=$round '$1 == round { print $2 }' $D/background.log | sort -u | xargs)
}
arrives() { local seen; within 20 "send; [ \"\$seen\" = '$2' ]"; is "$1" "$2" "$seen"; }
policy() { apply <<<"{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: $1}, spec: {podSelector: {matchLabels: {app: $1}}, $2}}"; }
has_filter() { on 1 nft list tables | grep bridge; }
outside_cluster='foreign friend own router solicitation'

arrives "no policy" "$outside_cluster"
policy guarded 'ingress: [{from: [{podSelector: {matchLabels: {app: friend}}}]}]'
arrives "an ingress policy on another node" "$outside_cluster"

resolves() { on 1 sh -c "ip neighbour flush to $1; curl -s -m $SLOWDOWN $1; ip neighbour show to $1 | grep -q lladdr" && echo yes; }
for ip in 10.42.0.201 198.18.5.8; do in_pod free ip address add $ip/32 dev eth0; done
on 1 ip route add 198.18.5.8 dev "skiff$(host_id 1)" || broken
is "ARP for a pod's own address" yes "$(resolves ${v4[free]})"
is "ARP for an address outside the pods' range" yes "$(resolves 198.18.5.8)"
is "ARP for another address of the pods' range" '' "$(resolves 10.42.0.201)"

k delete networkpolicy guarded >/dev/null; policy jail 'policyTypes: [Egress]'
outside_jail='friend router'
arrives "an egress policy" "$outside_jail"

on 1 ip neighbour flush all; in_pod jail ip neighbour flush all
for ip in ${v4[jail]} "[${v6[jail]}]"; do is "an answer from $ip" 404 "$(on 1 curl -gs -m 10 -o /dev/null -w '%{http_code}' "http://$ip")"; done
in_pod jail ip address add ${v6[friend]}/128 dev eth0
is "duplicate address detection" yes "$(works "in_pod jail ip address show to ${v6[friend]} | grep dadfailed")"

new_jail() { k delete pod jail >/dev/null; pod jail '' 'nodeName: n1'; running pod/jail; learn jail; }
new_jail; arrives "a new pod" "$outside_jail"
on 1 nft flush ruleset; is "the filter after a flush" yes "$(works has_filter)"

touch $D/no-bridge-family; new_jail
arrives "a new pod on a kernel without the filter" 'foreign friend ipv4 ipv6 node router vlan'
reported() { on 1 skiff status --data-dir $D/1 | grep NF_TABLES_BRIDGE; }
is "that kernel is reported" yes "$(works reported)"
rm $D/no-bridge-family; k delete networkpolicy jail >/dev/null
arrives "a deleted policy" "$outside_cluster"
is "the filter and no report without policies" yes "$(works 'has_filter && ! reported')"

on 1 skiff killall --data-dir $D/1 >/dev/null || broken "killall fails"
is "the filter after killall" '' "$(has_filter)"
tally
