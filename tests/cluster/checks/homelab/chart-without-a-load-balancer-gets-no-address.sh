#!/usr/bin/env bash
# The Service asks the load balancer for what the chart's values ask for on k3s, and for nothing more.
. "$CHECKS/lib.sh"
up 1 --disable servicelb; web default web
k create ingress web --rule 'web.test/*=web:80' >/dev/null; serves web.test || broken "no ingress"
values() { apply <<<"{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik, namespace: kube-system}, spec: {valuesContent: '$1'}}"; sleep 8; }
own() { field service/skiff-ingress "$1" -n kube-system; }
for v in 'service: {type: NodePort}' '{service: {type: ClusterIP}, hostNetwork: true}' \
  '{service: {enabled: false}, ports: {web: {hostPort: 80}, websecure: {hostPort: 443}}}' 'service: {loadBalancerClass: tailscale}'; do
  values "$v"; is "$v" ClusterIP "$(own .spec.type)"
done
values 'ports: {admin: {port: 9001, hostPort: 9001, expose: {default: false}}}'
apply <<<'{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: admin}, spec: {entryPoints: [admin],
  routes: [{kind: Rule, match: "PathPrefix(`/`)", services: [{name: web, port: 80}]}]}}'
within 30 on 0 curl -sf -m 2 198.18.0.1:9001 || broken "no entry point"; sleep 3
is "a host port that is not exposed" '80 443' "$(own '.spec.ports[*].port')"
values 'service: {annotations: {metallb.io/address-pool: default}}'
is "MetalLB's pool named default" default "$(own '.metadata.annotations.metallb\.io/address-pool')"
k annotate ingressclass skiff skiff.io/load-balancer-ips=198.18.1.9 >/dev/null
is "the annotation" yes "$(works '[ "$(own .spec.loadBalancerIP)" = 198.18.1.9 ]')"
k annotate --overwrite ingressclass skiff skiff.io/load-balancer-ips=198.18.1,9 >/dev/null; sleep 5
is "a typing mistake" 198.18.1.9 "$(own .spec.loadBalancerIP)"; tally
