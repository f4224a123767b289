#!/usr/bin/env bash
# The Service kube-dns has the port "metrics", as monitoring stacks expect, and a pod can read the DNS server's metrics there.
. "$CHECKS/lib.sh"
up; pod client; running pod/client
within 30 k exec client -- nslookup -type=a kubernetes.default.svc.cluster.local || broken "no DNS"
is "the port" 9153 "$(field svc/kube-dns '.spec.ports[?(@.name=="metrics")].port' -n kube-system)"
endpoint=$(k -n kube-system get endpointslices -l kubernetes.io/service-name=kube-dns -o json | jq -r '.items[0] | "\(.endpoints[0].addresses[0]):\(.ports[] | select(.name == "metrics").port)"')
for address in 10.43.0.10:9153 "$endpoint"; do
  is "the metrics at $address" yes "$(works "k exec client -- wget -qO- -T 5 http://$address/metrics | grep '^[a-z_]*dns[a-z_]*'")"
done
tally
