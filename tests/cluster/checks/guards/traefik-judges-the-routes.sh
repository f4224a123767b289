#!/usr/bin/env bash
# A real Traefik reads the same Ingresses and resources as skiff. No request that it stops reaches a backend through skiff, whatever the priorities,
# the lengths of the rules, the spelling of host and path, or the server name of the handshake.
. "$CHECKS/lib.sh"
. "$here/traefik.bash"
set_up default infra
PASSWORD=middlewares=default-password@kubernetescrd GUARDED='middlewares: [{name: password}]'
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=own -addext subjectAltName=DNS:own -addext basicConstraints=CA:false \
  -keyout $D/own.key -out $D/own.crt 2>/dev/null
background 0 openssl s_server -www -accept 8443 -key $D/own.key -cert $D/own.crt; outside default secure 8443

# The open routes are the older ones, which win a tie in skiff.
apply < <(
  for host in small negative huge; do site $host $host.test Prefix / priority="$(case $host in small) echo 1 ;; negative) echo -20 ;; huge) echo 4000000000 ;; esac)"; done
  for host in app.wild app.pattern plain app.other foreign dotted mixed; do site ${host/./-} $host.test Prefix /; done
  site exact exact.test Exact /admin/x; site health exact.test Exact /admin/health
  site slash slash.test Prefix /admin
  site same same.test Prefix /admin
  site pathless pathless.test ImplementationSpecific ''
  site matcher matcher.test ImplementationSpecific /admin/x pathmatcher=Path
  site public '*.both.test' Prefix /public
  route routed 'Host("routed.test")' 'priority: 30'
  route dropped 'Host("dropped.test")' 'priority: 9223372036854775000'
  GROUP=traefik.containo.us route twin 'Host("twin.test")'
  route open 'Host("open.test")'
  site fallback fallback.test Prefix / | sed 's/spec: {/&defaultBackend: {service: {name: web, port: {number: 8001}}}, /'
  site relayed relayed.test Prefix / | sed 's|annotations: {|&nginx.ingress.kubernetes.io/ssl-passthrough: "true", |; s/name: web/name: secure/; s/8001/8443/'
)
sleep 1
apply < <(
  site small-admin small.test Prefix /admin priority=2 $PASSWORD
  site negative-admin negative.test Prefix /admin priority=-10 $PASSWORD
  site huge-admin huge.test Prefix / priority=4000000001 $PASSWORD
  site wild-admin '*.wild.test' Prefix /admin priority=1000 $PASSWORD
  site pattern-admin '*.pattern.test' Prefix /admin $PASSWORD
  site any-admin '' Prefix /private priority=1000 $PASSWORD
  site infra/other-admin '*.other.test' Prefix /admin middlewares=infra-password@kubernetescrd
  site infra/foreign-admin foreign.test Prefix / priority=1000 middlewares=infra-lan@kubernetescrd
  site exact-admin exact.test Prefix /admin $PASSWORD
  site slash-admin slash.test Prefix /admin/ $PASSWORD
  site same-admin same.test Prefix /admin priority=100 $PASSWORD
  site matcher-admin matcher.test Prefix /admin $PASSWORD
  site dotted-admin dotted.test Prefix /a.d $PASSWORD
  site fallback-admin fallback.test Prefix /admin $PASSWORD
  site relayed-admin relayed.test Prefix /admin $PASSWORD
  site both '*.both.test' Prefix / $PASSWORD
  site routed-admin routed.test Prefix /admin $PASSWORD
  site dropped-admin dropped.test Prefix / $PASSWORD
  route pathless-admin 'Host("pathless.test") && Path("/x")' "$GUARDED"
  route mixed-admin 'Host("MIXED.test") && PathPrefix("/admin")' "$GUARDED"
  route twin 'Host("twin.test")' "$GUARDED"

  secret twice users "ann:$(hash_of old)"$'\n'"ann:$(hash_of new)"
  resource Middleware twice 'basicAuth: {secret: twice}'; route twice 'Host("twice.test")' 'middlewares: [{name: twice}]'
  resource Middleware sso 'forwardAuth: {address: "http://198.18.0.254:8009/"}'; route sso 'Host("sso.test")' 'middlewares: [{name: sso}]'
  resource Middleware behind 'ipAllowList: {sourceRange: [192.0.2.7], ipStrategy: {depth: 1}}'; route behind 'Host("behind.test")' 'middlewares: [{name: behind}]'
  route lan 'Host("lan.test")' 'middlewares: [{name: lan}]'

  secret ca ca.crt "$(cat $D/own.crt)"
  for ca in ca missing; do
    resource ServersTransport $ca "serverName: own, rootCAsSecrets: [$ca]"
    SERVICE="name: secure, port: 8443, scheme: https, serversTransport: $ca" route $ca "Host(\"$ca.test\")"
  done
  resource TLSOption modern 'minVersion: VersionTLS13'; route modern 'Host("modern.test")' '' 'tls: {options: {name: modern}}'
  resource TLSOption strong 'cipherSuites: [TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, TLS_RSA_WITH_AES_256_CBC_SHA]'
  resource TLSOption curved 'curvePreferences: [CurveP521, CurveP384]'
  for name in strong curved; do route $name "Host(\"$name.test\")" '' "tls: {options: {name: $name}}"; done
  site modern-ingress modern-ingress.test Prefix / tls.options=default-modern@kubernetescrd
  resource TLSOption staff 'clientAuth: {secretNames: [ca], clientAuthType: RequireAndVerifyClientCert}'
  route staff 'Host("staff.test") && PathPrefix("/admin")' '' 'tls: {options: {name: staff}}'
  route any 'PathPrefix("/shared")'
)
apply < <(site last last.test Prefix /ingress; route last 'Host("last.test") && Path("/route")')
start_traefik $USUAL
for last in ingress route; do SETTLE_SECS=60 judge "the last $last" 200 http://last.test/$last; done

judge "priorities 1 and 2" 401 http://small.test/admin
judge "beside them" 200 http://small.test/
judge "negative priorities" 401 http://negative.test/admin
judge "huge priorities" 401 http://huge.test/
judge "a priority that Traefik refuses" 401 http://dropped.test/
judge "one path with two priorities" 401 http://same.test/admin
judge "a wildcard with a priority" 401 http://app.wild.test/admin
judge "a wildcard with the longer rule" 401 http://app.pattern.test/admin
judge "an open path of a guarded wildcard" 200 http://app.both.test/public
judge "no host" 401 http://plain.test/private
judge "a wildcard of another namespace" 401 http://app.other.test/admin
judge "its password" 200 http://app.other.test/admin -u ann:secret
judge "a priority in another namespace" 403 http://foreign.test/

judge "a prefix against an exact path" 401 http://exact.test/admin/x
judge "a longer exact path" 200 http://exact.test/admin/health
judge "a prefix against the matcher Path" 401 http://matcher.test/admin/x
judge "a prefix with a slash" 401 http://slash.test/admin/x
judge "a prefix as a text" 401 http://dotted.test/a.dump
judge "an IngressRoute against an Ingress without a path" 401 http://pathless.test/x
judge "an Ingress against an IngressRoute" 401 http://routed.test/admin
judge "a default backend under another name" 404 http://unknown.test/admin
judge "an annotation for nginx that passes TLS through" 401 https://relayed.test/admin
judge "the twin of the old group" 401 http://twin.test/

for host in Mixed.Test mixed.test. mixed.test:80 MIXED.test.:8080; do judge "the host $host" 401 http://mixed.test/admin -H "Host: $host"; done
judge "a host in the target" 401 http://open.test/ --request-target http://mixed.test/admin
for path in //admin /./admin /x/../admin /%61dmin /admin%2Fx /admin.php; do
  for host in mixed app.pattern; do judge "the path $path of $host" 401 http://$host.test$path; done
done

judge "a user's old password" 401 http://twice.test/ -u ann:old
judge "a user's new password" 200 http://twice.test/ -u ann:new
judge "forwardAuth" 302 http://sso.test/ -H 'X-User: ann' -X OPTIONS
for host in lan behind; do judge "a forged address for $host" 403 http://$host.test/ -H 'X-Forwarded-For: 192.0.2.7' -H 'X-Real-Ip: 192.0.2.7'; done
judge "the CA of a ServersTransport" 200 http://ca.test/
judge "a missing CA" 500 http://missing.test/

for host in modern modern-ingress; do
  judge "TLS 1.3 for $host" 200 https://$host.test/
  judge "TLS 1.2 for $host" 000 https://$host.test/ --tls-max 1.2
  judge "another server name for $host" 421 https://open.test/ --tls-max 1.2 -H "Host: $host.test"
done
judge "no server name" 421 https://$SKIFF/ --tls-max 1.2 -H 'Host: modern.test'
aes() { echo --tls-max 1.2 --ciphers ECDHE-ECDSA-AES$1:ECDHE-RSA-AES$1; }
judge "a listed suite" 200 https://strong.test/ $(aes 256-GCM-SHA384)
judge "a choice of suites" 200 https://strong.test/ --tls-max 1.2
judge "another suite" 000 https://strong.test/ $(aes 128-GCM-SHA256)
judge "another suite of TLS 1.3" 200 https://strong.test/ --tls13-ciphers TLS_AES_128_GCM_SHA256
judge "another suite and server name" 421 https://open.test/ $(aes 128-GCM-SHA256) -H 'Host: strong.test'
for version in 1.2 1.3; do
  judge "a choice of curves in TLS $version" 200 https://curved.test/ --tls-max $version
  judge "other curves in TLS $version" 000 https://curved.test/ --tls-max $version --curves X25519:P-256
done
judge "another curve and server name" 421 https://open.test/ --curves X25519 -H 'Host: curved.test'
judge "a client certificate" 200 https://staff.test/admin --cert $D/own.crt --key $D/own.key
judge "no client certificate" 000 https://staff.test/admin
judge "no client certificate, and a dot after the server name" '000|421' https://staff.test./admin
judge "no client certificate, and another server name" 421 https://open.test/admin -H 'Host: staff.test'
judge "the same for a route without options" 421 https://open.test/shared -H 'Host: staff.test'
judge "no client certificate, and no TLS" 404 http://staff.test/admin
tally
