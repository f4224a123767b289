#!/usr/bin/env bash
# All routes are for `web`, and the chart does not expose `websecure`. A program on the host that ends TLS can listen on port 443.
# That is no problem either once the chart exposes `websecure` again.
. "$CHECKS/lib.sh"
up; web default web
apply <<<"{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik, namespace: kube-system},
  spec: {valuesContent: 'ports: {websecure: {expose: {default: false}}}'}}"
k create ingress web --rule 'web.test/*=web:80' --annotation traefik.ingress.kubernetes.io/router.entrypoints=web >/dev/null
serves web.test || broken "no ingress"; sleep 5
is "listening on port 443" free "$(on 1 python3 -c 'import socket; socket.create_server(("", 443)); print("free")' 2>&1 | tail -n 1)"

background 1 python3 -m http.server 443 -d $D/bin; within 20 on 0 curl -s -m 2 198.18.0.1:443 || broken "no program"
k -n kube-system delete helmchartconfig traefik >/dev/null; sleep 8
is "warnings" '' "$(warnings reason=PortUnavailable)"
is "the node's problem" 'False|' "$(field node/n1 '.status.conditions[?(@.type=="HostProblem")].status')"; tally
