#!/usr/bin/env bash
# skiff and a real Traefik read the same objects. Each request gets the same backend, status, path and headers from both, and no oddly
# spelled path gets past a guard that Traefik applies to it.
. "$CHECKS/lib.sh"
command -v traefik >/dev/null || skipped "traefik is not installed"
up; lab hosts $L 2
background 0 python3 $here/compare.py serve
outside default a 8001; outside default b 8002; outside default c 8003
within 30 k get ingressroutes.traefik.io || broken "no definitions"
apply <$here/routes.yaml

sed 's/127.0.0.1/198.18.0.1/' $D/kc >$D/traefik.kubeconfig
background 2 env KUBECONFIG=$D/traefik.kubeconfig traefik --global.checkNewVersion=false --providers.kubernetescrd --providers.kubernetesingress \
  --entryPoints.web.address=:80 --entryPoints.websecure.address=:443 --entryPoints.websecure.http.tls
of_traefik() { on 0 curl -s -m 5 -o /dev/null -w '%{http_code}' -H "Host: $1" 198.18.0.2; }
within 60 '[ $(of_traefik rules.test)$(of_traefik ingress.test) = 200401 ]' || broken "Traefik does not serve: $(tail -n 1 $D/background.log)"
serves rules.test && serves ingress.test / 401 || wrong "skiff does not serve: $(warnings | head -n 1)"

on 0 python3 $here/compare.py ask $here/routes.yaml 198.18.0.1 198.18.0.2 >$D/differences; status=$?
head -n -1 $D/differences; verdict $status "$(tail -n 1 $D/differences)"
