#!/usr/bin/env bash
# The node has both families, and Services have only IPv4. Asking for an IPv6 address does not cost the ingress its Service.
. "$CHECKS/lib.sh"
lab hosts $L 1; on 1 ip address add fd00:18::1/64 dev eth0 nodad
up 1 --node-ip 198.18.0.1,fd00:18::1 --disable servicelb
k create ingress web --rule 'web.test/*=web:80' >/dev/null
own() { field service/skiff-ingress "$1" -n kube-system; }
within 30 '[ -n "$(own .metadata.uid)" ]' || broken "no Service"; uid=$(own .metadata.uid)

k annotate ingressclass skiff skiff.io/load-balancer-ips=fd00::9 >/dev/null
is "the request" yes "$(works '[ "$(own .spec.loadBalancerIP)" = fd00::9 ]')"
is "the Service" "$uid" "$(own .metadata.uid)"; tally
