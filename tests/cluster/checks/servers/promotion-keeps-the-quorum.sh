#!/usr/bin/env bash
# `skiff member promote` is refused if the voters that are up would be no majority afterwards. Here a firewall hides the learner.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
up 1 --disable-agent; lab hosts $L 2
on 2 nft -f - <<<'table inet wall { chain input { type filter hook input priority 0; iifname "eth0" tcp dport 6443 drop; }; }' || broken
server 2 --disable-agent; within 30 'on 1 skiff member list | grep learner' || broken "no learner"
said=$(on 1 skiff member promote n2 2>&1); sleep 4
wrote=$(k create configmap after --request-timeout 10s 2>&1); verdict $? "$said; then: $wrote"
