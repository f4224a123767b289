#!/usr/bin/env bash
# Agents that reach nothing but a proxy join, run pods, and serve exec and logs. Their pods reach the Service `kubernetes`.
# n2 has neither a route nor DNS. The packets of n3 to a private address are dropped. The proxy refuses the advertised address.
. "$CHECKS/lib.sh"
. "$CHECKS/hosts/proxy.bash"
echo '^198' >$D/refused; proxy 3128 "Filter \"$D/refused\""
on 1 nft 'add table inet lab; add chain inet lab in { type filter hook prerouting priority -400; }; add rule inet lab in ip saddr { 198.18.0.2, 198.18.0.3 } drop' || broken
on 2 sh -c "ip route del default && ip route del $PRIVATE && ip route add unreachable 198.18.0.1" || broken
for way in 2/api.lab.test 3/$PRIVATE; do
  i=${way%/*}; server=${way#*/}
  on $i curl -sk -m 2 https://$server:6443 >/dev/null && broken "n$i has a direct way"
  on $i curl -sk -m 20 --noproxy '' -x "$(proxy_url 3128)" https://$server:6443 >/dev/null || broken "the proxy does not work for n$i"
  agent $i $server "$(proxy_url 3128)"
done

bearer=$(bearer "$(token default default)")
api_from_pod() { nsenter --net --target "$(pgrep -xf "sleep 9$$$1")" curl -skf --noproxy '*' -m 5 -H "$bearer" https://10.43.0.1/api; }
for i in 2 3; do
  within 60 ready n$i || wrong "n$i does not join: $(tail -n 1 $D/$i.log | cut -c1-300)"
  pod p$i "echo hello; exec sleep 9$$$i" "nodeName: n$i"; running pod/p$i
  is "exec on n$i" yes "$(works k exec p$i -- true)"
  is "logs on n$i" hello "$(k logs p$i)"
  is "the API from a pod on n$i" yes "$(works api_from_pod $i)"
done

agent 3 $PRIVATE "$(proxy_url 3128)"
is "exec after a restart" yes "$(works k exec p3 -- true)"
is "the API from a pod after a restart" yes "$(works api_from_pod 3)"
is "passwords in logs" 0 "$(cat $D/[23].log | grep -cE 'proxy(-|%2D)secret')"; tally
