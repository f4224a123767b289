#!/usr/bin/env bash
# A destination that a release has written restores whole: its objects, and the newest of its backups, which rsync compares.
# New backups go into the same repository and count as newer.
. "$CHECKS/lib.sh"
. $here/fixtures.bash
for_each_release destination.tar.xz
use_fixed_lab
. "$CHECKS/backups/backups.bash"
command -v rsync >/dev/null || broken "rsync is not installed"

unpack_recorded destination.tar.xz $STORE
find $STORE -type f -not -path '*/locks/*' | sort >$D/recorded
lab hosts $L 2
must on 2 skiff restore --step snapshot --token $TOKEN --data-dir $D/2 --node-name n2 "${DESTINATION[@]}"
lab start $L 2 server --write-kubeconfig $D/kc2 --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
export LAB_KUBECONFIG=$D/kc2; host=2
await "the restored server" 'k get --raw /readyz'
# The snapshot names the folders of the lab that has saved it.
separate_storage
must on 2 timeout $((200 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/2 --node-name n2 --kubeconfig $D/kc2

mkdir $D/expected; fill $D/expected || broken
is "the object" value "$(field configmap/precious .data.key)"
is "what rsync finds different" "" "$(rsync -naHAXci --delete $D/expected/ $(directory_of db)/ 2>&1)"

echo later >$(directory_of db)/note; backup db later
echo damaged >$(directory_of db)/note; must volume restore db --yes
is "the data after a new backup and its restore" later "$(cat $(directory_of db)/note)"
is "files of the release that are gone" 0 "$(missing $D/recorded <(find $STORE -type f))"
tally
