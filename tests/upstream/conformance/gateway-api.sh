#!/usr/bin/env bash
# tests/upstream/conformance/gateway-api.sh BINARY SUITE ECHO [FLAG]... - upstream's Gateway API conformance suite against one node.
#
# SUITE is the test binary of the suite's release v1.6.1, ECHO its statically linked echo-basic. Flags go to the suite.
# Runs in its own network namespace. Needs root, containerd and kubectl. DEFINITIONS is a folder of definitions to use in
# place of the packaged ones.
set -euo pipefail
[ $# -ge 3 ] || { echo "usage: $0 BINARY SUITE ECHO [FLAG]..." >&2; exit 2; }
[ "$1" = isolated ] || exec "$(dirname "$0")/../../../tools/lab/isolate" --network loopback bash "$0" isolated "$@"
binary=$(realpath "$2") suite=$(realpath "$3") echo=$4 server=
shift 4
. "$(dirname "$0")/../../../tools/lab/local-server.sh"
dir=$(mktemp -d -t skiff-gateway-XXXXXX)
export KUBECONFIG=$dir/kubeconfig no_proxy='*' NO_PROXY='*'

stop() {
  kill "$server" 2>/dev/null || true
  wait
  "$binary" killall --data-dir "$dir/data" || true
  rm -rf "$dir"
}
trap stop EXIT

# One image under all names that the suite's manifests use. Its DNS server is only for UDPRoutes, but has to be ready.
mkdir -p "$dir/data/agent/images"
cp "$echo" "$dir/echo-basic"
tar -C "$dir" -cf "$dir/layer.tar" echo-basic
tags=$(grep -aoE 'image: [a-z0-9./-]+/(echo-basic|coredns):[a-z0-9.-]+' "$suite" | sort -u | sed 's/image: \(.*\)/"\1"/' | paste -sd,)
printf '{"architecture":"%s","os":"linux","config":{"Entrypoint":["/echo-basic"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
  "$(uname -m | sed 's/x86_64/amd64/;s/aarch64/arm64/')" "$(sha256sum <"$dir/layer.tar" | cut -d' ' -f1)" >"$dir/config.json"
printf '[{"Config":"config.json","RepoTags":[%s],"Layers":["layer.tar"]}]' "$tags" >"$dir/manifest.json"
tar -C "$dir" -cf "$dir/data/agent/images/echo.tar" config.json layer.tar manifest.json

ip link set lo up
ip link add eth0 up type veth peer name peer0
ip link set peer0 up
ip address add 192.0.2.1/24 dev eth0
ip route add default dev eth0
echo 'nameserver 192.0.2.1' >"$dir/resolv.conf"
start_server "$dir" --node-ip 192.0.2.1 --resolv-conf "$dir/resolv.conf" --servicelb-pool 192.0.2.100-192.0.2.200
await kubectl get --raw /apis/gateway.networking.k8s.io/v1/referencegrants
await kubectl annotate gatewayclass skiff skiff.io/address-pool=default
if [ -n "${DEFINITIONS:-}" ]; then kubectl apply --server-side -f "$DEFINITIONS"; else set -- -allow-crds-mismatch "$@"; fi

"$suite" -test.v -test.run '^TestConformance$' -gateway-class skiff -cleanup-base-resources=false \
  -conformance-profiles GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP -usable-address 192.0.2.200 -unusable-address 192.0.2.99 "$@"
