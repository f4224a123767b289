#!/usr/bin/env bash
# If only the source's service names its directory, configuration or datastore, the migration does not take leftovers for the cluster.
# Drivers of a k0s with its own directory are named.
. "$CHECKS/lib.sh"; . "$here/source.bash"
lab hosts $L 1; units=$R/etc/systemd/system; mkdir -p $units $R/mnt
outcome() { if migrate --dry-run "$@"; then echo migrated; else tail -n 1 $D/said; fi; }
unit() { printf '[Service]\nEnvironmentFile=-/etc/systemd/system/k3s.service.env\nExecStart=/usr/local/bin/k3s \\\n    server \\\n\t%s \\\n\n' "$1" >$units/k3s.service; }

k3s_files; k3s_node | kine $K3S/server/db/state.db; cp -a $K3S $R/mnt/k3s
unit "'--data-dir' '/var/lib/rancher/k3s'"; is "the default directory" migrated "$(outcome)"
unit "'--data-dir' '/mnt/k3s'"; is "another directory" ".*--source-dir $R/mnt/k3s" "$(outcome)"
is "with --source-dir" migrated "$(outcome --from k3s --source-dir $R/mnt/k3s)"
unit "'-c' '/etc/k3s.yaml'"; is "another configuration" ".*--source-config $R/etc/k3s.yaml" "$(outcome)"
unit ""; echo "K3S_DATASTORE_ENDPOINT='postgres://db.test/k3s'" >$units/k3s.service.env
is "another datastore" ".*--datastore-endpoint.*" "$(outcome)"
rm -r $K3S $units/k3s.service

K0S=$R/mnt/k0s; k0s_files; echo 'ExecStart=/usr/local/bin/k0s controller --data-dir=/mnt/k0s' >$units/k0scontroller.service
kine $K0S/db/state.db <<'END'
{apiVersion: "apps/v1", kind: "DaemonSet", metadata: {name: "driver", namespace: "storage"}, spec: {template: {spec: {
  containers: [{name: "c", image: "driver"}], volumes: [{name: "registry", hostPath: {path: "/mnt/k0s/kubelet/plugins_registry"}}]}}}}
END
is "the directory of k0s" ".*--from k0s --source-dir $K0S" "$(outcome)"
migrate --dry-run --allow-unsupported --from k0s --source-dir $K0S || broken "$(tail -n 1 $D/said)"
is "its driver" '.*storage/driver' "$(report '.unsupported[][]')"
tally
