#!/usr/bin/env bash
# A server starts once without one of its two pools and then with both again. Each Service of that pool has the address that it had before.
. "$CHECKS/lib.sh"
one=198.18.0.200-198.18.0.209; both=$one,dmz=198.18.0.210-198.18.0.219
up 1 --servicelb-pool $both
address() { field "svc/$1" '.status.loadBalancer.ingress[*].ip'; }
addresses() { echo "shop=$(address shop) admin=$(address admin)"; }
for name in old shop admin; do
  apply <<<"{apiVersion: v1, kind: Service, metadata: {name: $name, annotations: {skiff.io/address-pool: dmz}}, spec: {type: LoadBalancer, ports: [{port: 8080}]}}"
  within 20 "address $name | grep ." || broken "$name gets no address"; sleep 1
done
k delete service old >/dev/null; before=$(addresses)
restart() {
  lab stop $L 1; lab start $L 1 server --write-kubeconfig $D/kc --token $TOKEN --agent-token $AGENT_TOKEN --servicelb-pool $1
  within 30 k get --raw /readyz || broken "the server does not start"; sleep 4
}
restart $one; without=$(addresses)
restart $both; [ "$(addresses)" = "$before" ]; verdict $? "before: $before; without the pool: $without; with it again: $(addresses)"
