#!/usr/bin/env bash
# `skiff status` names a checkpoint that cannot be written, and an old snapshot and a deleted volume that cannot be removed, until the cure.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$CHECKS/health/causes.bash"
# grow_log MEGABYTES: the store writes a checkpoint after 32 MiB, and repeats a failed one after 8 MiB.
grow_log() {
  for _ in $(seq $1); do
    printf '{"metadata":{"name":"large"},"data":{"a":"%s"}}' "$(openssl rand -hex 500000)" >$D/large.json
    [ "$(admin /api/v1/namespaces/default/configmaps/large -X PUT -H "$JSON" -d @$D/large.json)" = 200 ] || broken "$(head -c 200 $D/body)"
  done
}
site 1 --snapshot-name often --snapshot-schedule-cron '@every 10s' --snapshot-retention 2
filled db n1 rows; k create configmap large >/dev/null
shows 1 10 "a healthy server"

k annotate $(volume_of db) volume.skiff.io/erase-immediately=true >/dev/null
inner=$(directory_of db)/inner; mkdir $inner; mount -t tmpfs inner $inner; k delete pvc db >/dev/null
await "the attempt to erase the volume" "! [ -d $inner ]" 30
# A node looks for the rests of volumes when it starts, and then once a minute.
lab stop $L 1; lab start $L 1; await "the server" 'k get --raw /readyz'
await "a snapshot" "ls $STORE/often*"
snapshot=$(printf '%s\n' $STORE/often* | tail -n 1); read_only $snapshot $D/1/server/db/snapshots
grow_log 40
shows 1 180 "the faults" CheckpointFails SnapshotsNotPruned VolumeNotErased

umount $snapshot $D/1/server/db/snapshots "$(findmnt -no TARGET -S inner)"; grow_log 10
shows 1 100 "the status after the cure"
tally
