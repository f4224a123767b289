#!/usr/bin/env bash
# A move that is deleted while its pod stops gives the volume back with every write, and erases its copy. If the claim is
# deleted instead, only its data for `undelete` stays. A backup waits for a claim that has no volume yet.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 2
files_on() { find $D/$1/storage -name log -not -path '*/.deleted-*' 2>/dev/null | wc -l; }
# The writer ignores the signal to stop, so its grace period keeps the move in this phase.
begin_move() {
  request VolumeMove $1 'claimName: db, nodeName: n2'
  await "the stop of the pod" "[ \"\$(phase volumemove/$1)\" = Stopping ] && [ \"\$(field pod/db-0 .metadata.deletionTimestamp)\" ]"
  [ $(files_on 2) = 1 ] || broken "the move has no copy yet"
}
release_pod() { k delete pod db-0 --grace-period 1 >/dev/null; }

GRACE_SECS=600 writer db n1
begin_move cancelled
k delete volumemove cancelled --wait=false >/dev/null
await "the end of the hold" '[ $(holds) = 0 ]'
mark db
release_pod
writes db
within 60 '[ $(files_on 2) = 0 ]'
is "the volume's node, its lost writes, and the copies on the other node" "n1 0 0" "$(node_of db) $(lost db) $(files_on 2)"

begin_move orphaned
k delete statefulset/db pvc/db --wait=false >/dev/null
release_pod
within 120 '[ "$(files_on 1) $(files_on 2) $(k get pv -o name)" = "0 0 " ]'
is "the copies and volumes that outlive the claim" "0 0 " "$(files_on 1) $(files_on 2) $(k get pv -o name)"

claim later
request VolumeBackup early 'claimName: later'
request VolumeBackup mistyped 'claimName: absent'
await "the end of the backup without a claim" 'has_ended volumebackup/mistyped'
await "a message of the waiting backup" '[ "$(field volumebackup/early .status.message)" ]'
is "the phases of the two backups" "Failed Pending" "$(phase volumebackup/mistyped) $(phase volumebackup/early)"
user later later
completes volumebackup/early
tally
