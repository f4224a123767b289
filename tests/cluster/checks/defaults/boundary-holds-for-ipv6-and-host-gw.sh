#!/usr/bin/env bash
# With both IP families, and with host-gw too, pods reach each other and a machine outside reaches none of them. A pod sends no VXLAN to a
# node, a VPN link that comes later is forwarded for, and the rules go when another CNI plugin takes over.
. "$CHECKS/lib.sh"
. "$CHECKS/networks/dual-stack.bash"
lab hosts $L 2
for i in 1 2; do on $i sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0; done
dual_stack 1500 6
web default site n1; pod client '' 'nodeName: n2'; running pod/client
read -r v6 v4 < <(field pod/site '.status.podIPs[*].ip')
on 0 sh -ec "ip address add fd00:18::fe/64 dev lan nodad; ip route add $v4 via 198.18.0.1; ip route add $v6 via fd00:18::1" || broken
judge() {
  local ip
  for ip in $v4 "[$v6]"; do
    is "$1: $ip from a pod" yes "$(works k exec client -- timeout 3 wget -qO- "http://$ip")"
    is "$1: $ip from the other node" yes "$(works on 2 curl -gs -m 2 "http://$ip")"
    is "$1: $ip from outside" '' "$(on 0 curl -gs -m 2 "http://$ip")"
  done
}
judge vxlan

# Counts on n1 what has passed the boundary.
on 1 nft 'table inet seen { chain input { type filter hook input priority 10; udp dport 8472 @th,128,32 0x74657374 counter; }; }' || broken
send_vxlan='import socket; socket.socket(socket.AF_INET6, socket.SOCK_DGRAM).sendto(bytes.fromhex("0800000000000100") + b"test" * 9, ("fd00:18::1", 8472))'
arrived() { sleep 1; on 1 nft list table inet seen | grep -o 'packets [0-9]*'; }
nsenter --net --target "$(pod_processes "$(field pod/client .metadata.uid)" | head -n 1)" python3 -c "$send_vxlan"; on 0 python3 -c "$send_vxlan"
is "VXLAN of a pod and of a stranger" 'packets 0' "$(arrived)"
on 2 python3 -c "$send_vxlan"; is "VXLAN of a node" 'packets 1' "$(arrived)"

on 0 nft 'table ip seen { chain input { type filter hook input priority 0; udp dport 9999 counter; }; }' || broken
on 1 python3 - <<'END' || broken "no tun link"
import fcntl, os, socket, struct, subprocess
link = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(link, 0x400454CA, struct.pack("16sH", b"vpn0", 0x1001))
subprocess.run("ip address add 198.19.7.1/24 dev vpn0 && ip link set vpn0 up", shell=True, check=True)
head = bytes.fromhex("4500001c0000000040110000") + socket.inet_aton("198.19.7.2") + socket.inet_aton("198.18.0.254")
checksum = 0xFFFF - sum(struct.unpack("!10H", head)) % 0xFFFF
os.write(link, head[:10] + struct.pack("!H", checksum) + head[12:] + struct.pack("!4H", 1, 9999, 8, 0))
END
is "a packet of the VPN reaches the LAN" yes "$(works "on 0 nft list table ip seen | grep 'packets 1'")"

restart() { lab stop $L 1; SKIFF_FLANNEL_BACKEND=$1 lab start $L 1; within 60 k get nodes || broken; lab stop $L 2; lab start $L 2; }
restart host-gw
for i in 1 2; do within 60 "on $i ip -6 route show proto 83 | grep eth0" || broken "n$i has no routes of host-gw"; done
judge host-gw
restart none
is "the rules under another plugin" yes "$(works '! on 1 nft list tables | grep boundary')"
tally
