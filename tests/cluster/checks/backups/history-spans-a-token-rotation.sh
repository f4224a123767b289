#!/usr/bin/env bash
# A rotation of the token gives a claim a second repository. Retention counts the backups of both, and a lost site comes back from both.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
snapshots() { find $STORE/volumes/$1/snapshots -type f | wc -l; }
packs() { find $STORE/volumes/$1/data -type f | wc -l; }
site 1
filled idle n1 untouched; backup idle before
filled busy n1 early; k annotate pvc busy volume.skiff.io/backup-retention=1 'volume.skiff.io/backup-schedule=* * * * *' >/dev/null
await "a scheduled backup" '[ -n "$(completed busy)" ]'; first=$(repository_of "$(completed busy | head -n 1)")

TOKEN=new-token-new-token; must on 1 env SKIFF_DATA_DIR=$D/1 skiff token rotate --new-token $TOKEN
echo late >$(directory_of busy)/note
await "the expiry of the earlier repository's backups" "[ \$(snapshots $first) = 0 ]" 150
await "the prune of the earlier repository" "[ \$(packs $first) = 0 ]"
is "the repository of the backup that is left" "$first.key-[0-9a-f]{8}" "$(repository_of "$(completed busy | tail -n 1)")"
is "stock restic, by the name of the claim" late "$(stock default/busy dump latest /data/note 2>/dev/null)"

must on 1 skiff snapshot save --kubeconfig $D/kc; power_off 1; rm -rf $D/1
restore_site
is "the volumes of the restored site" 'untouched late' "$(cat $(directory_of idle)/note) $(cat $(directory_of busy)/note)"
tally
