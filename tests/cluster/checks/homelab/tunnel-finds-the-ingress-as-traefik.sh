#!/usr/bin/env bash
# A pod on any node reaches the ingress by the name of k3s's Service, also where nobody else may. A real Service of that name wins.
. "$CHECKS/lib.sh"
up 2; web default web
apply <<<"{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik, namespace: kube-system},
  spec: {valuesContent: 'service: {type: ClusterIP}'}}"
k create ingress web --rule 'web.test/*=web:80' >/dev/null
fetched() { k exec "$1" -- timeout 5 wget -qO- --header 'Host: web.test' http://traefik.kube-system.svc.cluster.local 2>&1; }

for node in n1 n2; do
  pod tunnel-$node '' "nodeName: $node"; running pod/tunnel-$node
  is "from a pod on $node" yes "$(works '[ "$(fetched tunnel-$node)" = default/web ]')"
done
is "from the LAN" 000 "$(on 0 curl -s -m 2 -o /dev/null -w '%{http_code}' -H 'Host: web.test' 198.18.0.1)"

web kube-system traefik
is "beside a Service of that name" yes "$(works '[ "$(fetched tunnel-n2)" = kube-system/traefik ]')"; tally
