#!/usr/bin/env bash
# A client with the usual curves reaches a route whose TLSOption lists X25519 and P-256, also if the rule names no single host.
. "$CHECKS/lib.sh"; . "$CHECKS/guards/traefik.bash"
set_up default
options='tls: {options: {name: curved}}'
apply < <(
  resource TLSOption curved 'curvePreferences: [X25519, CurveP256]'
  route host 'Host("host.test")' '' "$options"
  route pattern 'HostRegexp("^.+[.]pattern[.]test$")' '' "$options"
  route path 'PathPrefix("/any")' '' "$options"
)
start_traefik $USUAL
for url in host.test a.pattern.test other.test/any; do SETTLE_SECS=10 judge $url 200 https://$url; done
tally
