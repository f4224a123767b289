#!/usr/bin/env bash
# A pod that connects to the address from another load balancer keeps its own address, and gets an answer while another node is dead.
. "$CHECKS/lib.sh"
address=198.18.1.9
up 2 --disable servicelb; web default web
guard() {
  apply <<<"{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: $1}, spec: {ipAllowList: {sourceRange: [$2]}}}"
  k create ingress "$1" --rule "$1/*=web:80" --annotation "traefik.ingress.kubernetes.io/router.middlewares=default-$1@kubernetescrd" >/dev/null
}
answered() { k exec client -- sh -c "for i in \$(seq 16); do timeout 2 wget -qO- --header 'Host: $1' http://$address; done 2>/dev/null" 2>/dev/null | grep -c default/web; }
k create ingress web --rule 'web.test/*=web:80' >/dev/null; guard pods 10.42.0.0/16; guard lan 198.18.0.0/24
pod client '' 'nodeName: n1'; running pod/client; serves lan || broken "no ingress"
within 30 "k -n kube-system patch service skiff-ingress --subresource status -p 'status: {loadBalancer: {ingress: [{ip: $address}]}}'" || broken
within 30 '[ $(answered web.test) = 16 ]' || broken "the address does not answer"

is "a route for pods" 16 "$(answered pods)"
is "a route for the LAN only" 0 "$(answered lan)"
ip -n lab-$L-0 link set h2 down; power_off 2; within 90 '! ready n2' || broken; sleep 10
is "while n2 is NotReady" 16 "$(answered web.test)"; tally
