#!/usr/bin/env bash
# An agent holds the address of a Service and loses its connection to the server, but stays in the network.
# When the Service's pod is replaced, the address still answers, because a node that knows the new pod has taken it.
. "$CHECKS/lib.sh"
up 2 --servicelb-pool 198.18.0.200
web default old n1; web default new n1
holds() { ip -n "lab-$L-$1" address | grep -q 198.18.0.200/; }
answer() { on 0 curl -s -m 1 198.18.0.200:8080; }
k label node n1 node.kubernetes.io/exclude-from-external-load-balancers= >/dev/null
apply <<<"{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {type: LoadBalancer, selector: {run: old}, ports: [{port: 8080, targetPort: 80}]}}"
within 20 'holds 2 && answer' || broken "the agent does not serve the address"
k label node n1 node.kubernetes.io/exclude-from-external-load-balancers- >/dev/null

on 2 nft 'add table inet cut; add chain inet cut out { type filter hook output priority 0; }; add rule inet cut out tcp dport 6443 drop
  add chain inet cut in { type filter hook input priority 0; }; add rule inet cut in tcp sport 6443 drop' || broken
k patch service shop -p '{"spec":{"selector":{"run":"new"}}}' >/dev/null; k delete pod old --wait=false >/dev/null
within 65 '! ready n2' || broken "the agent stays Ready"
within 10 '[ "$(answer)" = default/new ]'; result_of_request=$?
verdict $result_of_request "n2 is not Ready; the holder:$(for i in 1 2; do holds $i && printf ' n%s' $i; done); the address answers '$(answer)', the address of n1 '$(on 0 curl -s -m 1 "198.18.0.1:$(field svc/shop '.spec.ports[0].nodePort')")'"
