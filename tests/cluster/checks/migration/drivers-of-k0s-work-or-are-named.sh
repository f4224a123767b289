#!/usr/bin/env bash
# CSI drivers on k0s register in /var/lib/k0s/kubelet. The migration gives the kubelet that directory, or changes the driver, or names it as unsupported.
. "$CHECKS/lib.sh"; . "$here/source.bash"
lab hosts $L 1; k0s_files
kine $K0S/db/state.db <<'END'
{apiVersion: "storage.k8s.io/v1", kind: "CSIDriver", metadata: {name: "disk.test"}},
{apiVersion: "apps/v1", kind: "DaemonSet", metadata: {name: "driver", namespace: "storage"}, spec: {template: {spec: {
  containers: [{name: "c", image: "driver"}], volumes: [{name: "registry", hostPath: {path: "/var/lib/k0s/kubelet/plugins_registry"}}]}}}}
END
migrate --dry-run --allow-unsupported || broken "$(tail -n 1 $D/said)"
[ "$(report '.settings["kubelet-root-dir"]')" != /var/lib/k0s/kubelet ] || right "the kubelet keeps the directory"
report '.unsupported[][], .changed[][]' | grep -q storage/driver && right "the report names the driver"
wrong "the driver is not named, and the report says: $(report '.warnings[] | select(contains("CSI"))')"
