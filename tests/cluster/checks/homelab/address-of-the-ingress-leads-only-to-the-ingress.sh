#!/usr/bin/env bash
# Another program has port 443 of the node. A client outside the source ranges does not reach it through the address of the ingress.
. "$CHECKS/lib.sh"
address=198.18.1.9
lab hosts $L 1; mkdir $D/www; echo host-program >$D/www/index.html; background 1 python3 -m http.server 443 -d $D/www
up 1 --disable servicelb; web default web
k create ingress web --class skiff --rule 'web.test/*=web:80' >/dev/null; serves web.test || broken "no ingress"
within 30 "k -n kube-system patch service skiff-ingress --subresource status -p 'status: {loadBalancer: {ingress: [{ip: $address}]}}'" || broken
on 0 ip route add $address via 198.18.0.1
within 30 "on 0 curl -sf -m 2 -H 'Host: web.test' $address" || broken "the address does not answer"
apply <<<"{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik, namespace: kube-system},
  spec: {valuesContent: 'service: {loadBalancerSourceRanges: [192.0.2.0/24]}'}}"
within 30 "! on 0 curl -sf -m 2 -H 'Host: web.test' $address" || broken "the ranges have no effect"; sleep 3
is "port 443 of the address" '' "$(on 0 curl -s -m 2 $address:443)"

k create ingress secure --rule 'secure.test/*=web:80,tls' >/dev/null
within 60 'field node/n1 .metadata.annotations | grep closedPorts' || broken "the node does not report its port"; sleep 3
is "the same, when a route needs the port" '' "$(on 0 curl -s -m 2 $address:443)"
k -n kube-system delete helmchartconfig traefik >/dev/null
is "port 80 meanwhile" yes "$(works "on 0 curl -sf -m 2 -H 'Host: web.test' $address")"

k delete ingress secure >/dev/null
slices() { field endpointslices '.items[*].metadata.name' -n kube-system -l kubernetes.io/service-name=skiff-ingress; }
is "the slices without that route" yes "$(works '[ "$(slices)" = skiff-ingress-ipv4-80 ]')"; tally
