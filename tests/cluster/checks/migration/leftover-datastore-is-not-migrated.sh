#!/usr/bin/env bash
# A source that was moved to another directory or datastore leaves its old database behind. The migration does not take that one for the cluster:
# it reads the current one, or it stops.
. "$CHECKS/lib.sh"; . "$here/source.bash"
lab hosts $L 1
old='{apiVersion: "v1", kind: "ConfigMap", metadata: {name: "old", namespace: "default"}}'
outcome() { if migrate --dry-run "$@"; then report 'if .objects.configmaps == 1 then "the old database is migrated" else "current" end'; else echo stopped; fi; }

k3s_files; kine $K3S/server/db/state.db <<<"$(k3s_node), $old"
[ "$(outcome)" = "the old database is migrated" ] || broken "$(tail -n 1 $D/said)"
mkdir $R/mnt; cp -a $K3S $R/mnt/k3s; k3s_node --data-dir /mnt/k3s | kine $R/mnt/k3s/server/db/state.db
echo 'data-dir: /mnt/k3s' >>$R/etc/rancher/k3s/config.yaml
is "data-dir of k3s" 'current|stopped' "$(outcome)"
is "with --source-dir" current "$(outcome --from k3s --source-dir $R/mnt/k3s)"
rm -r $K3S

k0s_files; kine $K0S/db/state.db <<<"$old"
echo 'spec: {storage: {type: kine, kine: {dataSource: "postgres://db.test/k0s"}}}' >$R/etc/k0s/k0s.yaml
is "dataSource of k0s" stopped "$(outcome)"
tally
