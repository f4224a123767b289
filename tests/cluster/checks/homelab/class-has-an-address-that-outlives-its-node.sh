#!/usr/bin/env bash
# The Ingresses of a class with a floating address publish it, answer only there, and go on answering when its holder loses power.
. "$CHECKS/lib.sh"
private=198.18.0.205
up 2 --servicelb-pool 198.18.0.200-198.18.0.209; web default web
holds() { ip -n "lab-$L-$1" address | grep -q $private/; }
at() { on 0 curl -s -m 2 -o /dev/null -w '%{http_code}' -H "Host: $2" $1; }
k label node n1 node.kubernetes.io/exclude-from-external-load-balancers= >/dev/null
apply <<<"{apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: skiff.io/ingress},
  metadata: {name: internal, annotations: {skiff.io/load-balancer-ips: $private}}}"
k create ingress private --class internal --rule 'private.test/*=web:80' >/dev/null; k create ingress public --rule 'public.test/*=web:80' >/dev/null
serves public.test || broken "no ingress"

within 60 'holds 2 && [ $(at $private private.test) = 200 ]'; is "at its address" 200 "$(at $private private.test)"
is "its status" yes "$(works '[ "$(field ingress/private ".status.loadBalancer.ingress[*].ip")" = $private ]')"
is "at the nodes" '404 404' "$(at 198.18.0.1 private.test) $(at 198.18.0.2 private.test)"

k label node n1 node.kubernetes.io/exclude-from-external-load-balancers- >/dev/null; sleep 3
ip -n lab-$L-0 link set h2 down; power_off 2
within 30 '[ $(at $private private.test) = 200 ]'; is "without the holder" 200 "$(at $private private.test)"
is "at the remaining node" 404 "$(at 198.18.0.1 private.test)"; tally
