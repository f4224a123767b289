#!/usr/bin/env bash
# IngressRoutes with the values of a HelmChartConfig answer on an agent, also while no skiff runs. A route whose Middleware is not
# understood, or disappears, is closed, and `skiff status` says why.
. "$CHECKS/lib.sh"
up 2; web default web
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=home -addext 'subjectAltName=DNS:*.home.test' \
  -keyout $D/key -out $D/crt 2>/dev/null
k -n kube-system create secret tls wildcard --cert $D/crt --key $D/key >/dev/null
k create secret generic users --type kubernetes.io/basic-auth --from-literal username=ann --from-literal password=secret >/dev/null
route() {   # route GROUP NAME MIDDLEWARE
  echo "---
{apiVersion: $1/v1alpha1, kind: IngressRoute, metadata: {name: $2}, spec: {entryPoints: [websecure], tls: {},
    routes: [{kind: Rule, match: 'Host(\`$2.home.test\`)', middlewares: [{name: $3}], services: [{name: web, port: 80}]}]}}"
}
apply <<EOF2
apiVersion: helm.cattle.io/v1
kind: HelmChartConfig
metadata: {name: traefik, namespace: kube-system}
spec:
  valuesContent: |-
    ports:
      web: {redirections: {entryPoint: {to: websecure, scheme: https, permanent: true}}}
      mqtt: {port: 11883, exposedPort: 1883, expose: {default: true}}
---
{apiVersion: traefik.io/v1alpha1, kind: TLSStore, metadata: {name: default, namespace: kube-system}, spec: {defaultCertificate: {secretName: wildcard}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: password}, spec: {basicAuth: {secret: users}}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: Middleware, metadata: {name: zip}, spec: {compress: {}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: bouncer}, spec: {plugin: {crowdsec: {}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRouteTCP, metadata: {name: mqtt}, spec: {entryPoints: [mqtt],
  routes: [{match: 'HostSNI(\`*\`)', services: [{name: web, port: 80}]}]}}
$(route traefik.io private password)
$(route traefik.containo.us old zip)
$(route traefik.io plugin bouncer)
EOF2
https() { on 0 curl -s -m 5 -o /dev/null -w '%{http_code}' --cacert $D/crt --resolve $1.home.test:443:198.18.0.2 https://$1.home.test "${@:2}"; }
answers() { echo "$(https private) $(https private -u ann:secret) $(https old) $(https plugin) $(on 0 curl -s -m 5 198.18.0.2:1883)"; }
expected='401 200 200 503 default/web'

within 60 '[ "$(answers)" = "$expected" ]'; is "the agent's answers" "$expected" "$(answers)"
is "plain HTTP" '301 https://old.home.test/a' "$(on 0 curl -s -o /dev/null -w '%{http_code} %{redirect_url}' -H 'Host: old.home.test' 198.18.0.2/a)"
is "the event" yes "$(works 'warnings | grep "^plugin .*spec.plugin is not supported"')"
is "skiff status" yes "$(works 'on 1 skiff status --data-dir $D/1 | grep "spec.plugin is not supported"')"

lab stop $L 2; lab stop $L 1; is "while no skiff runs" "$expected" "$(answers)"
lab start $L 2; lab start $L 1; within 60 k get --raw /readyz || broken "the server does not start"
is "after the restart" "$expected" "$(answers)"

k delete middleware password >/dev/null; within 60 '[ $(https private) != 401 ]'
is "without its Middleware" 503 "$(https private)"
tally
