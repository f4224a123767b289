#!/usr/bin/env bash
# An agent has learnt that its only server takes it for dead, and then that server dies. The agent still takes over a floating address.
. "$CHECKS/lib.sh"
address=198.18.0.200
up 2 --servicelb-pool $address-$address
for node in n1 n2; do web default web-$node $node; k label pod web-$node app=web >/dev/null; done
answer() { on 0 curl -s -m 2 $address; }
k label node n2 node.kubernetes.io/exclude-from-external-load-balancers= >/dev/null
apply <<<'{apiVersion: v1, kind: Service, metadata: {name: web},
  spec: {type: LoadBalancer, externalTrafficPolicy: Local, selector: {app: web}, ports: [{port: 80}]}}'
within 60 '[ "$(answer)" = default/web-n1 ]' || broken "the server does not hold the address"
k label node n2 node.kubernetes.io/exclude-from-external-load-balancers- >/dev/null; sleep 3

# Only the probes get lost, so the agent hears of the suspicion.
on 2 nft -f - <<<'table ip probes { chain input { type filter hook input priority -300; icmp type echo-request drop; tcp dport 10250 drop; }; }'
readiness() { field endpointslices '.items[*].endpoints[?(@.nodeName=="n2")].conditions.ready' -l kubernetes.io/service-name=web; }
within 30 '[ "$(readiness)" = false ]' || broken "the agent is not suspected"
sleep 1; ip -n lab-$L-0 link set h1 down; power_off 1

within 30 '[ "$(answer)" = default/web-n2 ]'; verdict $? "without the server, the address answers: $(answer)"
