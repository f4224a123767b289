#!/usr/bin/env bash
# A repair leaves a damaged snapshot that somebody has made with stock restic in the repository, and names it. The rest of a damaged
# manual backup stays until somebody forgets that backup, however old it is.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$here/damage.bash"
packs() { find $files/data -type f | sort; }
site 1; first_backup
must stock $repository backup $data; by_hand=$(basename "$(latest snapshots)")

rm "$(data_pack)"; head -c 1M /dev/urandom >$data/folder/large; backup data second
await "the report of the other snapshot" "repository_error | grep $by_hand"
is "the first backup" Failed "$(phase volumebackup/first)"
is "the snapshot that was made by hand" succeeds "$(outcome test -f $files/snapshots/$by_hand)"
rm $files/snapshots/$by_hand; backup data third; is_whole "its removal" third

# The name of a file in this folder begins with the time at which it was set aside.
for file in "$files"/damaged/*; do mv $file $files/damaged/$(($(date +%s) - 15 * 86400))-${file##*/*[0-9]-}; done
packs >$D/packs; must volume forget second --yes
await "the report of the prune" 'problems | grep "nothing is pruned.*backup first"'
is "packs that were erased" "" "$(packs | comm -13 - $D/packs)"

must volume forget first --yes
await "the prune" '[ -n "$(packs | comm -13 - $D/packs)" ]'; is_whole "the prune" third
is "damaged files" "" "$(ls $files/damaged)"
tally
