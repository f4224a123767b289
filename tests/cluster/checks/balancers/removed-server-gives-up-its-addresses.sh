#!/usr/bin/env bash
# A server that is removed while it runs gives up its pool address and the virtual IP, although no other node wants the pool address.
# It takes neither again after a restart.
. "$CHECKS/lib.sh"
. "$CHECKS/servers/servers.bash"
flags=(--control-plane-vip 198.18.0.10 --servicelb-pool 198.18.0.200)
up 1 --disable-agent --servicelb-pool 198.18.0.200; lab hosts $L 3; server 2 --disable-agent --servicelb-pool 198.18.0.200; server 3 "${flags[@]}"
within 90 '[ $(voters | wc -w) = 3 ] && ready n3' || broken "not three servers"
k create service loadbalancer shop --tcp 8080 >/dev/null || broken
held() { on 3 ip -o address | grep -oE '198\.18\.0\.(10|200)/' | sort | xargs; }
within 30 '[ "$(held | wc -w)" = 2 ]' || broken "n3 holds only '$(held)'"

within 20 on 1 skiff member remove n3 || broken "the removal fails"
within 60 '[ -z "$(held)" ]'; is "the addresses after the removal" '' "$(held)"

lab stop $L 3; lab start $L 3
within 60 on 3 curl -sk -m 2 https://198.18.0.3:10250/ || broken "n3 does not start its node"
is "an address after a restart" '' "$(within 10 'held | grep .' && held)"
tally
