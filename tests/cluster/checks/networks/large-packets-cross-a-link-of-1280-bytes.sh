#!/usr/bin/env bash
# Two dual-stack nodes on a link with an MTU of 1280 exchange large packets of both families, also if the MTU drops while they run.
. "$CHECKS/lib.sh"
. "$CHECKS/networks/dual-stack.bash"
dual_stack 1280 4
pod server 'mkdir /www; head -c 2000000 /dev/zero >/www/large; exec httpd -f -h /www' 'nodeName: n2'; pod client '' 'nodeName: n1'
running pod/server pod/client
size() { k exec client -- sh -c "timeout $((20 * SLOWDOWN)) wget -qO- http://$1/large | wc -c"; }
exchanges() {
  local ip host; for ip in $(field pod/server '.status.podIPs[*].ip'); do
    [[ $ip = *:* ]] && host="[$ip]" || host=$ip
    is "$1, a ping of 4000 bytes to $ip" yes "$(works k exec client -- ping -c1 -W2 -s 4000 $ip)"
    is "$1, a download from $ip" 2000000 "$(size $host)"
    is "$1, a download by the node from $ip" 2000000 "$(on 1 curl -gs -m $((20 * SLOWDOWN)) http://$host/large | wc -c)"
  done
}
exchanges "at first"

for mtu in 1400/1350 1280/1280; do
  for i in 1 2; do on $i ip link set eth0 mtu ${mtu%/*}; on 0 ip link set h$i mtu ${mtu%/*}; done
  for i in 1 2; do is "the tunnel of n$i on a link of ${mtu%/*}" yes "$(works "on $i ip link show type vxlan | grep 'mtu ${mtu#*/}'")"; done
done
exchanges "after a change"
[ $cases = 16 ] || broken "the pod does not have two addresses"
tally
