#!/usr/bin/env bash
# With default settings, a Service leaves the pod of a dead machine long before its node is NotReady, and the ingress loses no request.
# A stopped skiff and a firewall without pings are no death, and a Service keeps its last endpoint.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server agent' --node-monitor-grace-period 5m
workload Deployment web 0 "$(spread web)" 2; workload Deployment single 2
ingress default web web.test / web:80; serves web.test || broken "the ingress does not answer"
endpoints() { k get endpointslices -l kubernetes.io/service-name=$1 -o json | jq -r '.items[].endpoints[] | select(.conditions.ready).nodeName' | sort | xargs; }

lab stop $L 2
on 2 nft 'add table inet wall; add chain inet wall in { type filter hook input priority 0; }; add rule inet wall in icmp type echo-request drop' || broken
sleep 8; is "the endpoints without skiff and pings" "n1 n2" "$(endpoints web)"
lab start $L 2

for _ in 1 2 3 4; do code web.test; done >/dev/null
address=$(field svc/web .spec.clusterIP)
cable 2 down
on 1 curl -sf --parallel --parallel-immediate -m 40 "$address/?[1-10]" >/dev/null 2>&1 & attempts=$!
is "requests through the ingress" 200200200200 "$(for _ in 1 2 3 4; do code web.test / -m 20; done)"
is "the dead pod leaves" yes "$(works '[ "$(endpoints web)" = n1 ]')"
wait $attempts; is "the exit code of the connections that began at the death" 0 $?
is "requests to the Service" yes "$(works "on 1 curl -sf --fail-early -m 1 '$address/?[1-20]'")"
is "the last endpoint" n2 "$(endpoints single)"
is "the status" '.*MachineSilent +node/n2.*' "$(problems)"

cable 2 up
is "the pod returns" yes "$(works '[ "$(endpoints web)" = "n1 n2" ] && [ -z "$(problems | grep node/n2)" ]')"
tally
