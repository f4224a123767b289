#!/bin/sh
# train_ingress.sh BINARY - the part of train.sh that sends requests through the ingress proxy.
#
# The proxy is part of a node. This node has its own user, mount and network namespaces and no container runtime, so it
# changes nothing on the machine. Without unshare, ip or user namespaces, the proxy stays untrained.
set -eu
binary=$1
. "$(dirname "$0")/../tools/lab/local-server.sh"
if [ "${2:-}" != isolated ]; then
    # In a user namespace, root cannot pass through the closed home of the user who called sudo, but it keeps its directory.
    case $binary in "$PWD"/*) binary=.${binary#"$PWD"} ;; esac
    unshare -rmn ip link set lo up 2>/dev/null && exec unshare -rmn sh "$0" "$binary" isolated
    echo "not training the ingress proxy: 'unshare -rmn ip link set lo up' fails" >&2
    exit 0
fi
dir=$(mktemp -d) address=192.0.2.1 pids=''
# The proxy's process outlives the server, and writes its profile when it ends.
stop() {
    children=$(for socket in /run/skiff-*/children/*; do [ ! -S "$socket" ] || echo "${socket##*/}" | cut -d . -f 2; done)
    # shellcheck disable=SC2086 # lists of numbers
    kill $pids $children 2>/dev/null || true
    wait
    for child in $children; do
        while grep -qs '^State:.[RSD]' "/proc/$child/status"; do sleep 0.1; done
    done
    rm -rf "$dir"
}
mount -t tmpfs train /run
trap stop EXIT
trap 'exit 1' INT TERM
export KUBECONFIG="$dir/kubeconfig" no_proxy='*' NO_PROXY='*'

ip link set lo up
ip address add $address/32 dev lo
start_server "$dir" --node-name train --node-ip $address --container-runtime-endpoint "$dir/absent.sock" --flannel-backend none
pids=$server
# Only the profiles of the server and its children count.
export LLVM_PROFILE_FILE=/dev/null
await "$binary" kubectl get ingressclass skiff
"$binary" kubectl proxy --address $address --port 8000 >/dev/null &
pids="$pids $!"
"$binary" kubectl create -f - >/dev/null <<END
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: web, labels: {kubernetes.io/service-name: web}},
   addressType: IPv4, ports: [{port: 8000}], endpoints: [{addresses: [$address]}]}
END
"$binary" kubectl create ingress web --rule 'localhost/*=web:80,tls' >/dev/null
await curl -fk https://localhost/version
for protocol in --http1.1 --http2; do
    curl -fk --fail-early --no-progress-meter --max-time 60 --parallel $protocol "https://localhost/version?[1-$((200 * ${TRAIN_PERCENT:-100}))]" >/dev/null
done
