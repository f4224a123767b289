#!/usr/bin/env bash
# skiff gets values of Traefik's chart, and a real Traefik the flags, variables and files that the chart makes of them. No request that this Traefik
# stops reaches a backend through skiff.
. "$CHECKS/lib.sh"
. "$here/traefik.bash"
set_up default shop
apply < <(
  echo ---; echo '{apiVersion: v1, kind: Service, metadata: {name: external}, spec: {type: ExternalName, externalName: 198.18.0.254, ports: [{port: 8001}]}}'
  resource Middleware zip 'compress: {}'
  resource Middleware behind 'ipAllowList: {sourceRange: [192.0.2.7], ipStrategy: {depth: 1}}'
  site site site.test Prefix /
  route admin 'Host("site.test") && PathPrefix("/admin")' 'middlewares: [{name: password}]'
  site plain plain.test Prefix / entrypoints=web middlewares=default-password@kubernetescrd
  BACKEND=external site external external.test Prefix /ingress
  SERVICE='name: external, port: 8001' route external 'Host("external.test") && Path("/route")'
  LABEL='publish: "yes"' site shop/shop shop.test Prefix /
  CLASS=public site public public.test Prefix /
  route shop/shop 'Host("route.test")'
)
SETTLE_SECS=30
LAN=default-lan@kubernetescrd MIDDLEWARES=--entryPoints.web.http.middlewares

set_values() { apply <<<"{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik, namespace: kube-system}, spec: {valuesContent: '$1'}}"; }
# values YAML [VARIABLE=VALUE]... FLAG...: skiff first goes back to no values, so that the effect of earlier ones cannot pass for that of these.
values() {
  set_values '{}'
  serves site.test && serves external.test /ingress && serves external.test /route && serves route.test || broken "skiff does not serve"
  set_values "$1"; start_traefik "${@:2}"
}
# A status of 404 says nothing until Traefik has read the objects.
has_read() { within 30 answers 200 $TRAEFIK $1 || broken "Traefik does not serve $1"; }

# At each start, chance decides whether Traefik joins the lists of an entry point or keeps the last. skiff has to stop what either Traefik would.
ZIP=default-zip@kubernetescrd BEHIND=default-behind@kubernetescrd TRUSTED=--entryPoints.web.forwardedHeaders.trustedIPs
values "additionalArguments: [$MIDDLEWARES=$LAN, ${MIDDLEWARES,,}=$ZIP]" $USUAL $MIDDLEWARES=$LAN ${MIDDLEWARES,,}=$ZIP
judge "a guard in the first of two arguments" '200|403' http://site.test/
values "additionalArguments: [$MIDDLEWARES=$BEHIND, $TRUSTED=198.18.0.254, $TRUSTED=192.0.2.1]" $USUAL $MIDDLEWARES=$BEHIND $TRUSTED=198.18.0.254 $TRUSTED=192.0.2.1
judge "a proxy in the first of two arguments" '200|403' http://site.test/ -H 'X-Forwarded-For: 192.0.2.7'
values "{ports: {web: {http: {middlewares: [$ZIP]}}}, additionalArguments: [$MIDDLEWARES=$LAN]}" $USUAL $MIDDLEWARES=$ZIP $MIDDLEWARES=$LAN
judge "a value and an argument" 403 http://site.test/
judge "the other entry point" 200 https://site.test/
judge "an Ingress for the guarded entry point at the other one" 404 https://plain.test/ -u ann:secret

values 'ports: {web: null}' ${USUAL#"$WEB"}
judge "beside a port that is null" 200 https://site.test/
judge "a port that is null" 000 http://site.test/
judge "an Ingress for that port at the other one" 404 https://plain.test/ -u ann:secret
values 'ports: {web: {http: {redirections: {entryPoint: {to: websecure}}}}}' $USUAL --entryPoints.web.http.redirections.entryPoint.to=:443
judge "a redirect" 301 http://site.test/ -H 'X-Forwarded-Proto: https'

values 'providers: {kubernetesIngress: {enabled: false}}' ${USUAL%--providers.kubernetesingress}
has_read http://route.test/; judge "no provider for Ingresses" 404 http://site.test/
for choice in 'namespaces: [shop]=shop=shop' 'labelSelector: publish=publish=shop' 'ingressClass: public=public=public'; do
  IFS='=' read -r value argument served <<<"$choice"
  values "providers: {kubernetesIngress: {$value}}" $USUAL --providers.kubernetesingress.${value%%:*}=$argument
  has_read http://$served.test/; judge "$value" 404 http://site.test/
  judge "what $value chooses" 200 http://$served.test/
done
CHOSEN=--providers.kubernetesingress.namespaces
values "additionalArguments: [$CHOSEN=shop, $CHOSEN=other]" $USUAL $CHOSEN=shop $CHOSEN=other
has_read http://shop.test/; judge "a namespace in neither of two arguments" 404 http://site.test/
judge "a namespace in the first of them" 200 http://shop.test/
values 'providers: {kubernetesCRD: {namespaces: [default]}}' $USUAL --providers.kubernetescrd.namespaces=default
has_read http://site.test/; within 30 answers 401 $TRAEFIK http://site.test/admin; judge "a route of another namespace" 404 http://route.test/
judge "the Ingress beside a route of the chosen namespaces" 200 http://site.test/
judge "the guard of that route" 401 http://site.test/admin

values 'providers: {kubernetesIngress: {allowExternalNameServices: false}, kubernetesCRD: {allowExternalNameServices: true}}' \
  $USUAL --providers.kubernetescrd.allowExternalNameServices=true
has_read http://site.test/; judge "an ExternalName of an Ingress" 404 http://external.test/ingress
judge "an allowed one of a route" 200 http://external.test/route
values 'providers: {kubernetesIngress: {allowExternalNameServices: true}, kubernetesCRD: {allowExternalNameServices: false}}' \
  $USUAL --providers.kubernetesingress.allowExternalNameServices=true
has_read http://route.test/; judge "an ExternalName of a route" 404 http://external.test/route
judge "an allowed one of an Ingress" 200 http://external.test/ingress

TRUST=TRAEFIK_ENTRYPOINTS_WEB_FORWARDEDHEADERS_INSECURE
values "{ports: {web: {http: {middlewares: [$BEHIND]}}}, env: [{name: $TRUST, value: \"true\"}]}" \
  $TRUST=true $USUAL $MIDDLEWARES=$BEHIND
judge "a variable that trusts all proxies" 403 http://site.test/ -H 'X-Forwarded-For: 192.0.2.7'
NAMESPACES=TRAEFIK_PROVIDERS_KUBERNETESINGRESS_NAMESPACES
values "{providers: {kubernetesIngress: {namespaces: [shop]}}, env: [{name: $NAMESPACES, value: default}]}" \
  $NAMESPACES=default $USUAL $CHOSEN=shop
has_read http://shop.test/; judge "a variable with another namespace" 404 http://site.test/

# Traefik looks for this file in several folders, of which a check can write to this one.
echo "{entryPoints: {web: {address: ':80', http: {middlewares: [$LAN]}}}, providers: {kubernetesCRD: {}, kubernetesIngress: {}},
  global: {checkNewVersion: false}}" >$D/traefik.yml
values 'volumes: [{name: static, type: configMap, mountPath: /etc/traefik}]' XDG_CONFIG_HOME=$D $USUAL
judge "a mounted file of static configuration" 403 http://site.test/
tally
