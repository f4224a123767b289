#!/usr/bin/env bash
# With etcd, a stopped server without a Node is reported as down. `skiff member remove` ends that, and takes it out of the EndpointSlice.
# Encryption, which would have no effect, is refused however it is asked for.
. "$CHECKS/lib.sh"
. "$here/etcd.bash"
lab hosts $L 2; start_etcd
start 1 "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc && start 2 "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc2 || broken "no servers"
listed() { field endpointslice/kubernetes '.endpoints[*].addresses[0]' | wc -w; }
down() { on 1 skiff status --data-dir $D/1 -o json | jq -r '.problems[] | select(.reason == "ServerDown") | .subject'; }
within 30 '[ $(listed) = 2 ]' || broken "not two endpoints"
is "removing a server that runs" refused "$(on 1 skiff member remove n2 2>/dev/null || echo refused)"

lab stop $L 2 KILL
is "status names the stopped server" yes "$(works '[ "$(down)" = server/n2 ]')"
is "removing it" 'member n2 removed' "$(on 1 skiff member remove n2 2>&1)"
is "it leaves the EndpointSlice and the status" yes "$(works '[ $(listed) = 1 ] && [ -z "$(down)" ]')"
start 2 || broken "n2 does not start again"
is "it returns" yes "$(works '[ $(listed) = 2 ]')"

echo 'secrets-encryption: true' >$D/config.yaml
for way in --secrets-encryption "--config $D/config.yaml" "--kube-apiserver-arg encryption-provider-config=$D/config.yaml"; do
  is "a server with $way" '.*cannot be used with.*' "$(on 1 skiff check "${server[@]}" $way 2>&1 | tr '\n' ' ')"
done
is "secrets-encrypt enable" refused "$(on 1 skiff secrets-encrypt enable 2>/dev/null || echo refused)"
tally
