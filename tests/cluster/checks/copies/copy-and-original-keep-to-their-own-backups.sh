#!/usr/bin/env bash
# A restored copy runs beside the original, with the same destination. Its retention erases none of the original's backups. The original
# restores the backup that it announces, and never the copy's, even if it was down when the copy made that.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
# scheduled NAME: a backup of db to which retention applies.
scheduled() {
  apply <<<"{apiVersion: volume.skiff.io/v1, kind: VolumeBackup, metadata: {name: $1, labels: {volume.skiff.io/scheduled: 'true'}}, spec: {claimName: db}}"
  completes volumebackup/$1
}
site 1
filled db n1 stale; scheduled first; scheduled second
must k annotate pvc db volume.skiff.io/backup-retention=1
must on 1 skiff snapshot save --kubeconfig $D/kc
echo present >$(directory_of db)/note; backup db present
repository=$STORE/volumes/$(repository_of present); ls $repository/snapshots >$D/originals
lab stop $L 1

restore_site
is "the question before a backup of the original is erased" ".*other copy of this cluster.*" "$(volume forget present 2>&1)"
echo of-the-copy >$(directory_of db)/note
for name in copy-1 copy-2 copy-3 copy-4; do scheduled $name; done
await "the copy's retention" '! k get volumebackup copy-3'
is "backups of the original that the copy has erased" 0 "$(missing $D/originals <(ls $repository/snapshots))"
lab stop $L 2; unset LAB_KUBECONFIG; host=1

lab start $L 1
await "the original to find the copy's backup" '[ "$(phase volumebackup/copy-4)" = Completed ]'
echo damaged >$(directory_of db)/note
said=$(volume restore db --yes 2>&1) || give_up "$said"
is "the announcement" ".*the backup present has.*copy-4 .* another copy.*" "$said"
is "the data" present "$(cat $(directory_of db)/note)"

echo damaged >$(directory_of db)/note
request VolumeRestore default 'claimName: db'; completes volumerestore/default
is "the data after a VolumeRestore without a name" present "$(cat $(directory_of db)/note)"
tally
