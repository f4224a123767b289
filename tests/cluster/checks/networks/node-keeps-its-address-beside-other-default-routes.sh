#!/usr/bin/env bash
# A server is first started under the routes of OpenVPN, and an agent under a default route that a VPN has replaced. Both take their LAN addresses.
# They keep those when a modem gets the default route, also across a restart, and the agent still follows a new lease.
. "$CHECKS/lib.sh"
lab hosts $L 2
link() { on $1 sh -ec "ip link add $2 type veth peer name far-$2; ip address add $3 dev $2; ip link set far-$2 up; ip link set $2 up" || broken; }
for i in 1 2; do link $i corp 198.19.200.$((i + 1))/24; done
on 1 sh -ec 'ip route add 0.0.0.0/1 via 198.19.200.1; ip route add 128.0.0.0/1 via 198.19.200.1' || broken
on 2 ip route replace default via 198.19.200.1 || broken
addresses() { field nodes '.items[*].status.addresses[?(@.type=="InternalIP")].address'; }
api_address() { field endpointslice/kubernetes '.endpoints[*].addresses[*]'; }

up 2; is "the first addresses" "198.18.0.1 198.18.0.2" "$(addresses)"
web default one n1; web default two n2
one=$(field pod/one .status.podIP)
reaches() { within 30 k exec two -- nc -w 3 $one 80 -e true && echo yes; }

for i in 1 2; do link $i usb0 198.19.201.$((i + 1))/24; on $i sh -ec 'ip link del corp; ip route replace default via 198.19.201.1' || broken; done
sleep 5; is "the addresses beside the modem" "198.18.0.1 198.18.0.2" "$(addresses)"
for i in 1 2; do lab stop $L $i; lab start $L $i; done
within 60 k exec two -- true || broken "no restart"
sleep 5; is "the addresses after a restart" "198.18.0.1 198.18.0.2" "$(addresses)"
is "the address of the API" 198.18.0.1 "$(api_address)"
is "a pod of n2 reaches a pod of n1" yes "$(reaches)"

on 2 sh -ec 'ip address del 198.18.0.2/24 dev eth0; ip address add 198.18.0.52/24 dev eth0' || broken
within 60 'addresses | grep 198.18.0.52'; is "the addresses after a new lease" "198.18.0.1 198.18.0.52" "$(addresses)"
is "the pod after the new lease" yes "$(reaches)"; tally
