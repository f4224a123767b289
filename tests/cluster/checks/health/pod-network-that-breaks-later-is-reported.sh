#!/usr/bin/env bash
# A firewall begins to drop VXLAN while the cluster runs. `skiff status` reports that as an error, until the firewall is opened.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server agent'; sleep 20
is "the status at first" '' "$(problems | grep ^error)"
on 2 nft 'add table inet wire; add chain inet wire in { type filter hook prerouting priority -400; }; add rule inet wire in udp dport 8472 drop' || broken
LAB_POLL_SECS=3 within 200 'problems | grep "^error.*8472"' || wrong "the status says: $(problems)"
on 2 nft delete table inet wire
LAB_POLL_SECS=3 within 100 '! problems | grep ^error'
is "the status in the end" '' "$(problems | grep ^error)"
tally
