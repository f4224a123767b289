#!/usr/bin/env bash
# A release before 0.3 holds no Leases after a start, so a rollback to it keeps a single server down until they have run out.
# An installation also keeps a unit whose command has a variable that is not set.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
cases systemd <<'END'
booted; old=v1.36.2+skiff0.2.0; version $old; version v2
install_version $old server --disable-agent --write-kubeconfig /root/kc && mark || exit
sed -i '/^ExecStart=/s/$/ $EXTRA_ARGS/' /etc/systemd/system/skiff.service
is "an installation over a unit with a variable" "0 .*" "$(said install_version v2)"

echo '{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: a}, spec: {holderIdentity: a, leaseDurationSeconds: 7}}' | k create -f - || exit
began=$(date +%s)
is "the rollback" ".*stopping skiff for 7 s.*" "$(skiff rollback 2>&1)"
is "it has waited" "yes configmap/mine" "$([ $(($(date +%s) - began)) -ge 7 ] && echo yes) $(marked)"
is "waits on the way forward" 0 "$(skiff rollback 2>&1 | grep -c Leases)"
END
