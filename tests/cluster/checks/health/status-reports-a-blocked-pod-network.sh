#!/usr/bin/env bash
# The network between two nodes drops VXLAN, so their pods cannot reach each other. Plain `skiff status` says so.
. "$CHECKS/lib.sh"
lab hosts $L 2
on 2 nft 'add table inet wire; add chain inet wire in { type filter hook prerouting priority -400; }; add rule inet wire in udp dport 8472 drop' || broken
up 2; web default one n1; web default two n2
k exec two -- nc -w 3 "$(field pod/one .status.podIP)" 80 -e true 2>/dev/null && broken "the pods reach each other"
status() { on 1 skiff status --data-dir $D/1 2>&1; }
within 150 'sleep 5; status | grep -iE "\b8472\b|pod ?network|vxlan"' && right "$(status | tail -n 2 | xargs)"
wrong "skiff status ends with \"$(status | tail -n 1)\"; Events of the nodes about it: $(warnings | grep -c PodNetworkBlocked)"
