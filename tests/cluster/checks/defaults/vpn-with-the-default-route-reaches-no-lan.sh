#!/usr/bin/env bash
# A node forwards nothing from a VPN that has its default route. Such a route names only the link, since a tunnel has no gateway.
. "$CHECKS/lib.sh"
lab hosts $L 1; on 1 sysctl -qw net.ipv4.ip_forward=0; up 1
on 1 sh -ec 'ip tuntap add vpn0 mode tun; ip address add 198.19.7.1/24 dev vpn0; ip link set vpn0 up' || skipped "no tun link"
on 0 nft 'table ip seen { chain in { type filter hook prerouting priority 0; ip saddr 198.19.7.2 counter; }; }' || broken
count() { on 0 nft list table ip seen | grep -oP 'packets \K[0-9]+'; }
# Prints how many of the VPN peer's packets reach the LAN.
forwarded() {
  local before; sleep 3; before=$(count)
  on 1 python3 - <<'END' || broken "cannot write to the tunnel"
import fcntl, os, socket, struct, time
tun = os.open('/dev/net/tun', os.O_RDWR); fcntl.ioctl(tun, 0x400454ca, struct.pack('16sH', b'vpn0', 0x1001))
head = struct.pack('!BBHHHBBH4s4s', 0x45, 0, 28, 0, 0, 64, 17, 0, socket.inet_aton('198.19.7.2'), socket.inet_aton('198.18.0.254'))
head = head[:10] + struct.pack('!H', 0xffff - sum(struct.unpack('!10H', head)) % 0xffff) + head[12:]
time.sleep(2); os.write(tun, head + struct.pack('!4H', 4000, 9, 8, 0)); time.sleep(1)
END
  echo $(($(count) - before))
}
is "from a VPN beside the default route" 1 "$(forwarded)"
on 1 ip route replace default via 198.19.7.9; is "with 'default via ADDRESS'" 0 "$(forwarded)"
on 1 ip route replace default dev vpn0; is "with 'default dev vpn0'" 0 "$(forwarded)"
on 1 ip route replace default nexthop dev vpn0 nexthop dev eth0; is "with two next hops" 0 "$(forwarded)"
tally
