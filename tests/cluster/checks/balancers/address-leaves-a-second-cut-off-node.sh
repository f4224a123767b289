#!/usr/bin/env bash
# An agent has taken the address of a Service from a node that was cut off and deleted. Then that agent loses its server too.
# A Ready node takes the address from it, so the address still answers when the Service's pod is replaced.
. "$CHECKS/lib.sh"
up 3 --servicelb-pool 198.18.0.200
web default old n1; web default new n1
holders() { local i; for i in 1 2 3; do ip -n "lab-$L-$i" address | grep -q 198.18.0.200/ && echo n$i; done | xargs; }
answer() { on 0 curl -s -m 1 198.18.0.200:8080; }
exclude=node.kubernetes.io/exclude-from-external-load-balancers
cut_off() {
  on $1 nft 'add table inet cut; add chain inet cut out { type filter hook output priority 0; }; add rule inet cut out tcp dport 6443 drop
    add chain inet cut in { type filter hook input priority 0; }; add rule inet cut in tcp sport 6443 drop' || broken
}
k label node n1 n3 $exclude= >/dev/null
apply <<<"{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {type: LoadBalancer, selector: {run: old}, ports: [{port: 8080, targetPort: 80}]}}"
within 20 '[ "$(holders)" = n2 ] && answer' || broken "n2 does not serve the address"

k label node n3 $exclude- >/dev/null; cut_off 2; k delete node n2 >/dev/null
within 10 '[ "$(holders)" = n3 ]' || broken "n3 does not take the address"
sleep 1; power_off 2

k label node n1 $exclude- >/dev/null; cut_off 3
k patch service shop -p '{"spec":{"selector":{"run":"new"}}}' >/dev/null; k delete pod old --wait=false >/dev/null
within 60 '! ready n3' || broken "n3 stays Ready"
within 8 '[ "$(answer)" = default/new ]'; result_of_request=$?
verdict $result_of_request "only n1 is Ready; the holder: $(holders); the address answers '$(answer)'; problems: $(on 1 skiff status --data-dir $D/1 -o json | jq -c '[.problems[].reason]')"
