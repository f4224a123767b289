#!/usr/bin/env bash
# A node whose LAN port is in a bridge, as under libvirt or Proxmox, does not route the LAN to its second network, and still bridges its
# virtual machines. Nor does it route the LAN into a VPN.
. "$CHECKS/lib.sh"
lab hosts $L 3; on 1 sysctl -qw net.ipv4.ip_forward=0
mkdir $D/www; echo there >$D/www/index.html
for i in 2 3; do
  on $i ip link del eth0; ip -n lab-$L-1 link add eth$i type veth peer name eth0 netns lab-$L-$i
  on 1 ip link set eth$i up; on $i ip link set eth0 up; background $i busybox httpd -f -p 80 -h $D/www
done
on 1 ip address add 198.19.1.1/24 dev eth2; on 2 sh -c 'ip address add 198.19.1.2/24 dev eth0; ip route add default via 198.19.1.1'
on 3 ip address add 198.18.0.3/24 dev eth0; on 0 ip route add 198.19.0.0/16 via 198.18.0.1
up 1; pod shell; running pod/shell
ask() { on $1 curl -s -m 2 http://$2/; }

on 1 sh -ec 'ip link add br0 type bridge; ip link set eth0 master br0; ip link set eth3 master br0; ip link set br0 up
  ip address flush dev eth0; ip address add 198.18.0.1/24 dev br0; ip route add default via 198.18.0.254' || broken
on 0 ip neigh flush all; within 30 'on 1 nft list tables | grep -o "skiff-boundary.*" | xargs -n 1 lab on $L 1 nft list table ip | grep br0'
is "the node reaches the second network" yes "$(works ask 1 198.19.1.2)"
is "the LAN reaches a virtual machine" yes "$(works ask 0 198.18.0.3)"
is "the LAN reaches the second network" '' "$(ask 0 198.19.1.2)"

on 1 sh -ec 'ip tuntap add vpn0 mode tun; ip address add 198.19.7.1/24 dev vpn0; ip link set vpn0 up' || broken "no tun link"
on 1 nft 'table ip seen { chain out { type filter hook postrouting priority 0; ip daddr 198.19.7.2 counter; }; }' || broken
count() { on 1 nft list table ip seen | grep -o 'packets [0-9]*'; }
ask 0 198.19.7.2; ask 2 198.19.7.2; is "packets of others into the VPN" 'packets 0' "$(count)"
ask 1 198.19.7.2; is "packets of the node into the VPN" 'packets [1-9].*' "$(count)"
tally
