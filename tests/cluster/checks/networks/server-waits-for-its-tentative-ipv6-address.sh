#!/usr/bin/env bash
# A server starts while duplicate address detection still runs for its only address. It then takes and advertises that address, and leaves it
# when it is deprecated.
. "$CHECKS/lib.sh"
lab hosts $L 1; ip -n lab-$L-0 addr add 2001:db8:1::fe/64 dev lan nodad; ip -n lab-$L-1 -4 addr flush dev eth0
on 1 sh -c 'echo 8 >/proc/sys/net/ipv6/conf/eth0/dad_transmits'
ip -n lab-$L-1 addr add 2001:db8:1::1/64 dev eth0 && ip -n lab-$L-1 -6 route add default via 2001:db8:1::fe || broken "no IPv6"
up 1 --cluster-cidr fd00:42::/56 --service-cidr fd00:43::/112
address() { field node/n1 '.status.addresses[?(@.type=="InternalIP")].address'; }
uses() {
  is "the node has $1" yes "$(works "[ \"\$(address)\" = $1 ]")"
  is "the API is advertised at $1" yes "$(works "field endpointslice/kubernetes '.endpoints[*].addresses[*]' | grep -x $1")"
  is "kubectl at $1" yes "$(works on 0 kubectl --server "https://[$1]:6443" get --raw /readyz)"
}
uses 2001:db8:1::1
ip -n lab-$L-1 addr add 2001:db8:1::2/64 dev eth0 nodad; ip -n lab-$L-1 addr change 2001:db8:1::1/64 dev eth0 preferred_lft 0
uses 2001:db8:1::2; tally
