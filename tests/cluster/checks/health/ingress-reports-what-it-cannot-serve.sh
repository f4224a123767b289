#!/usr/bin/env bash
# `skiff status` reports an ingress that cannot accept connections, and an agent that has more certificates than it can watch.
. "$CHECKS/lib.sh"
up 2; web default web
causes() { on 1 skiff status --data-dir $D/1 -o json | jq -r '.problems[] | "\(.subject):\(.cause)"'; }
ingress default web web.test / web:80; serves web.test || broken "the Ingress is not served"

proxy=$(for p in $(skiffs); do grep -qs ingress /proc/$p/cmdline && echo $p; done)
read -r uid gid < <(awk '/^[UG]id:/ { printf "%s ", $2 }' /proc/$proxy/status)
setpriv --reuid $uid --regid $gid --clear-groups prlimit --pid $proxy --nofile=3: || broken "cannot limit the proxy"
get web.test >/dev/null
is "a proxy without files" yes "$(LAB_POLL_SECS=2 works 'causes | grep AcceptFailed')"

jq -n '{apiVersion: "v1", kind: "List", items: [range(6) as $i | [range(90) | "h\($i)-\(.)"] as $hosts |
  {apiVersion: "networking.k8s.io/v1", kind: "Ingress", metadata: {name: "many\($i)", labels: {many: "true"}},
    spec: {ingressClassName: "skiff", tls: [$hosts[] | {hosts: ["\(.).test"], secretName: .}],
      rules: [$hosts[] | {host: "\(.).test", http: {paths: [{path: "/", pathType: "Prefix", backend: {service: {name: "web", port: {number: 80}}}}]}}]}}]}' | apply
is "540 certificates" yes "$(LAB_POLL_SECS=2 works 'causes | grep node/n2:TooManyCertificates')"
k delete ingress -l many >/dev/null
is "their end" yes "$(LAB_POLL_SECS=2 works '! causes | grep TooManyCertificates')"
tally
