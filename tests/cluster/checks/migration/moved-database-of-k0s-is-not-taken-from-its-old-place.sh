#!/usr/bin/env bash
# The configuration of k0s names a SQLite database on another disk, and the old one is left in the default directory.
# The migration reads the current one, or it stops.
. "$CHECKS/lib.sh"; . "$here/source.bash"
lab hosts $L 1; k0s_files
kine $K0S/db/state.db <<<'{apiVersion: "v1", kind: "ConfigMap", metadata: {name: "old", namespace: "default"}}'
kine $R/mnt/k0s/db/state.db <<<'{apiVersion: "v1", kind: "Secret", metadata: {name: "new", namespace: "default"}}'
outcome() {
  echo "spec: {storage: {type: kine, kine: {dataSource: 'sqlite://$1/db/state.db?mode=rwc&_journal=WAL'}}}" >$R/etc/k0s/k0s.yaml
  if migrate --dry-run; then report '.objects | keys[]'; else echo stopped; fi
}
is "the objects with the default path" configmaps "$(outcome /var/lib/k0s)"
is "the objects with another path" 'secrets|stopped' "$(outcome /mnt/k0s)"
tally
