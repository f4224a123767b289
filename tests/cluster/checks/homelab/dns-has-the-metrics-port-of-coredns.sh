#!/usr/bin/env bash
# The Service kube-dns has the port "metrics", as monitoring stacks expect, and a pod can read the DNS server's metrics there.
. "$CHECKS/lib.sh"
up; pod client; running pod/client
within 30 k exec client -- nslookup -type=a kubernetes.default.svc.cluster.local || broken "no DNS"
is "the port" 9153 "$(field svc/kube-dns '.spec.ports[?(@.name=="metrics")].port' -n kube-system)"
endpoint=$(k -n kube-system get endpointslices -l kubernetes.io/service-name=kube-dns -o json | jq -r '.items[0] | "\(.endpoints[0].addresses[0]):\(.ports[] | select(.name == "metrics").port)"')
is "the endpoint" 10.43.0.10:9153 "$endpoint"
scrape() { printf 'GET /metrics HTTP/1.0\r\n\r\n' | k exec -i client -- nc -w 5 10.43.0.10 9153; }
is "the metrics" yes "$(works 'scrape | grep ^coredns_dns_requests_total')"
tally
