#!/usr/bin/env bash
# A client that a route refuses cannot make `skiff status` report that route.
. "$CHECKS/lib.sh"
up 1; web default web n1 app
ingress default private private.test /app web:80 whitelist-source-range=10.9.9.0/24
serves private.test /app/ 403 || broken "the route does not refuse the client"
found() { k get --raw /v1-skiff/diagnosis?namespace=default | jq -r '.problems[].chain[0].message'; }
[ -z "$(found)" ] || broken "there is a problem already: $(found)"
get private.test /made-up.js -e http://private.test/app/ >/dev/null
within 45 '[ -n "$(found)" ]'
is "the problems" '' "$(found)"
tally
