#!/usr/bin/env bash
# An IngressRoute with a certResolver gets one certificate for the hosts of its rules, and serves its backend with that certificate.
. "$CHECKS/lib.sh"; . "$here/authority.bash"
authority; up 1 "${ACME[@]}"; within 60 k get ingressroutes.traefik.io || broken "no IngressRoutes"
web default wiki
apply <<'Y'
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: wiki}
spec:
  entryPoints: [websecure]
  routes:
  - {match: 'Host(`wiki.example.test`)', kind: Rule, services: [{name: wiki, port: 80}]}
  - {match: 'Host(`docs.example.test`) && PathPrefix(`/`)', kind: Rule, services: [{name: wiki, port: 80}]}
  tls: {certResolver: letsencrypt}
Y

for host in {wiki,docs}.example.test; do
  issued $host
  is "the answer of $host" default/wiki "$(on 0 curl -s -m 10 --cacert $D/root.crt --resolve $host:443:198.18.0.1 https://$host/)"
done
names=$(stored default wiki-route-skiff-tls | base64 -d | openssl x509 -noout -ext subjectAltName | grep -o 'DNS:[^,]*' | sort | xargs)
is "the names in the Secret" 'DNS:docs.example.test DNS:wiki.example.test' "$names"
tally
