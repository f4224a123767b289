#!/usr/bin/env bash
# `skiff status` reports a path that its backend does not know until a request succeeds, and a custom resource whose operator is gone.
# A ready pod that only logs errors gets a hint when the user asks about its workload.
. "$CHECKS/lib.sh"
up 1
k create deployment worker --image busybox:lab -- sh -c 'while sleep 5; do wget -q http://127.0.0.1:81; done' >/dev/null
k create deployment web --image busybox:lab -- sh -c 'mkdir -p /www/app; echo ok >/www/app/page; exec httpd -f -h /www' >/dev/null
k expose deployment web --port 80 >/dev/null
k create ingress web --rule 'web.test/app*=web:80' >/dev/null
k rollout status deployment/web --timeout 90s >/dev/null || broken "the backend does not start"

apply <<<'{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: things.x.test}, spec: {group: x.test,
  scope: Namespaced, names: {plural: things, kind: Thing}, versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}'
k wait --for condition=Established crd/things.x.test >/dev/null
apply <<<'{apiVersion: x.test/v1, kind: Thing, metadata: {name: thing, finalizers: [x.test/gone]}}'; k delete thing thing --wait=false >/dev/null

found() { k get --raw /v1-skiff/diagnosis?namespace=default "$@" | jq -r '.problems[] | "\(.chain[0].name):\(.reason)"' | sort | xargs; }
within 30 '[[ $(get web.test /app/missing) = *"404 Not Found"*"URL was not found"* ]]' || broken "the backend gets no request"
expected='thing:FinalizerStuck web:NothingServed'
within 240 'sleep 5; [ "$(found)" = "$expected" ]'
is "the problems" "$expected" "$(found)"
is "the answer" '.*Service web .* 404 Not Found.*' "$(on 1 skiff status --data-dir $D/1 ingress/web)"
is "the hint" yes "$(works "on 1 skiff status --data-dir $D/1 deployment/worker | grep '^hint: .*Connection refused'")"
is "the problems for a user without rights" "" "$(found --as nobody)"

is "a page that exists" ok "$(get web.test /app/page)"
is "the end of the report" yes "$(works '[[ $(found) = thing:*Stuck ]]')"
tally
