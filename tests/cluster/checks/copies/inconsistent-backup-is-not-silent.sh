#!/usr/bin/env bash
# A backup that should have been of one moment, and is not, is an error in `skiff status`. A restore passes over it and says so.
# Every way to restore it by name calls it Live.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
filled db n1 consistent; backup db good

echo torn >$(directory_of db)/note
stateful db busybox:lab 'while :; do date >>/data/log; sleep 0.1; done'
await "a write" "test -s $(directory_of db)/log"
# To the restore and to the status, a backup with the freeze off is the same as one whose freeze took too long.
must k annotate pvc db volume.skiff.io/freeze-timeout=0s
backup db torn
[ "$(field volumebackup/torn .status.consistency)" = Live ] || broken "the backup is not Live"
is "problems while the claim asks for no freeze" "" "$(problems | grep default/db)"
must k annotate pvc db volume.skiff.io/freeze-timeout-
await "the problem" 'problems | grep BackupInconsistent | grep default/db' 20

said=$(volume restore db --yes 2>&1) || give_up "$said"
is "the data after a plain restore" consistent "$(cat $(directory_of db)/note)"
is "what it says" ".*newer backup torn .* is Live.*" "$said"

echo later >$(directory_of db)/note
request VolumeRestore default 'claimName: db'; completes volumerestore/default
is "the data after a VolumeRestore without a name" consistent "$(cat $(directory_of db)/note)"

said=$(volume restore db --backup torn --yes 2>&1) || give_up "$said"
is "the data after a restore by name" torn "$(cat $(directory_of db)/note)"
is "what that says" ".*warning: the backup torn is Live.*" "$said"
is "its object" ".*Live.*" "$(k get volumerestores -o json | jq -r '.items[].status | select(.backupName == "torn").message')"

claim copy n1 "$(from_backup torn)"
is "a warning for a new claim" yes "$(works 'warnings reason=RestoredLiveBackup | grep copy')"
tally
