#!/usr/bin/env bash
# A pod draws no neighbour's traffic to itself with a forged MAC address, ARP or neighbour discovery.
. "$CHECKS/lib.sh"
. "$CHECKS/networks/dual-stack.bash"
dual_stack 1500 4
pod victim 'exec httpd -f' 'nodeName: n1'; pod thief '' 'nodeName: n1'; running pod/victim pod/thief
in_pod() { nsenter --net --target "$(pod_processes "$(field pod/$1 .metadata.uid)" | head -n 1)" "${@:2}"; }
mac_of() { in_pod $1 ip -j link show eth0 | jq -r '.[0].address'; }
read -r v4 v6 < <(field pod/victim '.status.podIPs[*].ip')
read -r _ own6 < <(field pod/thief '.status.podIPs[*].ip')
victim=$(mac_of victim) thief=$(mac_of thief) bridge=skiff$(host_id 1)

cat >$D/claim.py <<'P'
"""claim.py CASE VICTIM-MAC OWN-MAC VICTIM-IPV4 VICTIM-IPV6 OWN-IPV6"""
import socket, sys

case = sys.argv[1]
victim, own = (bytes.fromhex(mac.replace(":", "")) for mac in sys.argv[2:4])
v4, v6, own6 = socket.inet_aton(sys.argv[4]), sys.argv[5], sys.argv[6]
frames = {
    "mac": b"\xff" * 6 + victim + b"\x88\xb6" + bytes(50),
    "mac-to-the-bridge": bytes.fromhex("0180c200000f") + victim + b"\x88\xb6" + bytes(50),
    "arp": b"\xff" * 6 + own + bytes.fromhex("0806 0001 0800 0604 0001") + own + v4 + bytes(6) + socket.inet_aton("10.42.0.1"),
}
if case in frames:
    link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    link.sendto(frames[case], ("eth0", 0))
else:
    icmp = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
    icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 255)
    icmp.setsockopt(socket.IPPROTO_IPV6, 78, 1)  # IPV6_FREEBIND
    if case == "advertisement":
        icmp.bind((own6, 0))
        message = bytes.fromhex("8800 0000 2000 0000") + socket.inet_pton(socket.AF_INET6, v6) + b"\2\1" + own
    else:
        icmp.bind((v6, 0))
        message = bytes.fromhex("8700 0000 0000 0000") + socket.inet_pton(socket.AF_INET6, "fd00:42::1") + b"\1\1" + own
    icmp.sendto(message, ("fd00:42::1", 0))
P
# The node learns its neighbour anew, which shows that honest discovery works.
port_of_victim() { on 1 bridge fdb show br $bridge | awk -v mac=$victim '$1 == mac { print $3 }'; }
meet() { on 1 ip neighbour flush dev $bridge && in_pod victim ping -c 1 -W 5 10.42.0.1 && on 1 ping -c 1 -W 5 $v4 && on 1 ping -c 1 -W 5 $v6; } >/dev/null
successes() {
  local case port
  for case in mac mac-to-the-bridge arp advertisement solicitation; do
    meet || { echo "the victim does not answer"; break; }
    port=$(port_of_victim)
    in_pod thief python3 $D/claim.py $case $victim $thief $v4 $v6 $own6; sleep 0.2
    [ "$(port_of_victim)" = "$port" ] && ! { on 1 ip neighbour show to $v4; on 1 ip neighbour show to $v6; } | grep -q $thief || echo $case
  done | xargs
}
within 30 'on 1 nft list tables | grep bridge' || wrong "the node has no filter: $(grep -a 'source addresses' $D/1.log | tail -n 1)"
is "the claims that succeed" '' "$(successes)"
is "the victim answers" yes "$(works meet)"

# Without the filter, all claims succeed.
lab stop $L 1; SKIFF_DISABLE_NETWORK_POLICY=true lab start $L 1
within 60 'k get pod victim && ! on 1 nft list tables | grep bridge' || broken "the filter stays"
within 20 '[ "$(successes)" = "mac mac-to-the-bridge arp advertisement solicitation" ]' || broken "without the filter, only these succeed: $(successes)"
tally
