#!/usr/bin/env bash
# A dual-stack Service lists only an IPv4 source range. A client outside that range reaches it neither over IPv4 nor over IPv6.
. "$CHECKS/lib.sh"
lab hosts $L 1; ip -n lab-$L-0 address add fd00:18::fe/64 dev lan nodad
ip -n lab-$L-1 address add fd00:18::1/64 dev eth0 nodad; ip -n lab-$L-1 -6 route add default via fd00:18::fe
up 1 --cluster-cidr 10.42.0.0/16,fd42::/56 --service-cidr 10.43.0.0/16,fd43::/112
web default web
apply <<<"{apiVersion: v1, kind: Service, metadata: {name: admin},
  spec: {type: LoadBalancer, ipFamilyPolicy: RequireDualStack, selector: {run: web}, ports: [{port: 8080, targetPort: 80}]}}"
answer() { on 0 curl -gs -m 1 "$1:8080"; }
within 20 'answer 198.18.0.1 && answer "[fd00:18::1]"' || broken "the Service does not answer"
k patch service admin -p '{"spec":{"loadBalancerSourceRanges":["198.18.0.9/32"]}}' >/dev/null || broken
within 10 '! answer 198.18.0.1'; within 5 '! answer "[fd00:18::1]"'
is "the answer over IPv4" "" "$(answer 198.18.0.1)"
is "the answer over IPv6" "" "$(answer '[fd00:18::1]')"
tally
