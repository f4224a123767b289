#!/usr/bin/env bash
# An agent holds the address of a Service and loses its connection to the server. Another agent joins afterwards, so the first has never heard of it.
# The new agent is Ready and takes the address, which still answers when the Service's pod is replaced.
. "$CHECKS/lib.sh"
up 2 --servicelb-pool 198.18.0.200
web default old n1; web default new n1
holders() { local i; for i in 1 2 3; do ip -n "lab-$L-$i" address 2>/dev/null | grep -q 198.18.0.200/ && echo n$i; done | xargs; }
answer() { on 0 curl -s -m 1 198.18.0.200:8080; }
k label node n1 node.kubernetes.io/exclude-from-external-load-balancers= >/dev/null
apply <<<"{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {type: LoadBalancer, selector: {run: old}, ports: [{port: 8080, targetPort: 80}]}}"
within 20 '[ "$(holders)" = n2 ] && answer' || broken "n2 does not serve the address"

on 2 nft 'add table inet cut; add chain inet cut out { type filter hook output priority 0; }; add rule inet cut out tcp dport 6443 drop
  add chain inet cut in { type filter hook input priority 0; }; add rule inet cut in tcp sport 6443 drop' || broken
lab hosts $L 3; lab start $L 3 agent --server $API --token $TOKEN; within 30 ready n3 || broken "n3 does not join"
k patch service shop -p '{"spec":{"selector":{"run":"new"}}}' >/dev/null; k delete pod old --wait=false >/dev/null
within 60 '! ready n2' || broken "n2 stays Ready"
# The two agents need a moment to settle, and the client to learn the result.
sleep 6
within 5 '[ "$(answer)" = default/new ]'; result_of_request=$?
verdict $result_of_request "n2 is not Ready; the holder: $(holders); the address answers '$(answer)'; n3 has tried $(grep -ac 'machine holds the address' $D/3.log) times"
