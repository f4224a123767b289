#!/usr/bin/env bash
# Version 0.4 holds Leases well enough for a single server. One of several servers stays down until they have run out.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
cases systemd <<'END'
booted; old=v1.36.2+skiff0.4.0; version $old; version v2
install_version $old server --disable-agent --write-kubeconfig /root/kc && install_version v2 || exit
echo '{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: a}, spec: {holderIdentity: a, leaseDurationSeconds: 3}}' | k create -f - || exit

is "waits of a single server" 0 "$(skiff rollback 2>&1 | grep -c Leases)"
skiff rollback >/dev/null 2>&1 || exit
echo '["198.18.0.2:6443"]' >/var/lib/skiff/server/peers.json
is "the rollback of a server with a peer" ".*stopping skiff for 3 s.*" "$(skiff rollback 2>&1)"
END
