#!/usr/bin/env bash
# Without servicelb, the ingress asks for an address with an ordinary Service, publishes what it gets, and serves it on every node.
# The check stands in for the load balancer: it writes the Service's status, and routes the address to a node.
. "$CHECKS/lib.sh"
address=198.18.1.9
up 2 --disable servicelb; web default web
own() { field "$@" -n kube-system; }
at() { on 0 curl -s -m 2 -o /dev/null -w '%{http_code}' -H "Host: $1" $address; }
published() { field ingress/web '.status.loadBalancer.ingress[*].ip'; }
endpoints() { own endpointslice/skiff-ingress-ipv4-80 '.endpoints[*].nodeName'; }
guard() {   # guard HOST CLIENT
  apply <<<"{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: $1}, spec: {ipAllowList: {sourceRange: [$2]}}}"
  k create ingress "$1" --rule "$1/*=web:80" --annotation "traefik.ingress.kubernetes.io/router.middlewares=default-$1@kubernetescrd" >/dev/null
}
k create ingress web --rule 'web.test/*=web:80' >/dev/null; serves web.test || broken "no ingress"
guard for-client 198.18.0.254; guard for-nodes 198.18.0.0/25

is "the nodes as endpoints" yes "$(works '[ "$(endpoints)" = "n1 n2" ]')"
is "the status without a load balancer" yes "$(works '[ "$(published)" = "198.18.0.1 198.18.0.2" ]')"
is "warnings without a load balancer" '' "$(warnings reason=AddressNotAssigned)"

apply <<<"{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik, namespace: kube-system},
  spec: {valuesContent: 'service: {spec: {loadBalancerIP: $address}}'}}"
is "the request" yes "$(works '[ "$(own service/skiff-ingress .spec.loadBalancerIP)" = $address ]')"
k -n kube-system patch service skiff-ingress --subresource status -p "status: {loadBalancer: {ingress: [{ip: $address}]}}" >/dev/null
is "the status" yes "$(works '[ "$(published)" = $address ]')"
for node in 1 2; do
  on 0 ip route replace $address via 198.18.0.$node
  is "through n$node" yes "$(works '[ $(at web.test) = 200 ]')"
  is "the client's address through n$node" '200 403' "$(at for-client) $(at for-nodes)"
done

lab stop $L 2; k delete node n2 >/dev/null
is "a deleted node" yes "$(works '[ "$(endpoints)" = n1 ]')"
k annotate ingressclass skiff skiff.io/address-pool=nodes >/dev/null
is "giving the address back" yes "$(works '[ "$(own service/skiff-ingress .spec.type) $(published)" = "ClusterIP 198.18.0.1" ]')"
k annotate ingressclass skiff skiff.io/address-pool- >/dev/null
is "asking again" yes "$(works '[ "$(own service/skiff-ingress .spec.loadBalancerIP)" = $address ]')"
apply <<<'{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: traefik}, spec: {controller: traefik.io/ingress-controller}}'
is "a real Traefik can have the address" yes "$(works '[ -z "$(own service/skiff-ingress .metadata.name)$(endpoints)" ]')"; tally
