#!/usr/bin/env bash
# An agent stays Ready while somebody copies 3 MB out of one of its pods over an uplink of 256 kbit/s. BBR lets the kernel queue much of the data.
. "$CHECKS/lib.sh"
lab hosts $L 2; on 2 ip route replace 198.18.0.0/24 dev eth0 congctl bbr || broken "the kernel has no BBR"
up 2; pod p '' 'nodeName: n2'; running pod/p
on 0 tc qdisc add dev h1 root tbf rate 256kbit burst 4k latency 400ms || broken "cannot slow the link"
k exec p -- head -c 3000000 /dev/urandom >$D/read 2>/dev/null & disown
queued() { on 2 ss -Htn dst 198.18.0.1 | awk '{ n += $3 } END { print n }'; }
within 50 '! ready n2' && wrong "n2 is not Ready after $(wc -c <$D/read) bytes, with $(queued) more in its send queue"
[ -s $D/read ] || broken "nothing arrives"
right "n2 has stayed Ready during $(wc -c <$D/read) bytes, with $(queued) more in its send queue"
