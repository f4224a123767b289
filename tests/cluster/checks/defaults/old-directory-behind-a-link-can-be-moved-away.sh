#!/usr/bin/env bash
# On a disk with other files, the paths of volumes are links. An old directory that root moves into another folder is not erased,
# and one that root puts in place of a removed volume is backed up.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk_at $D/disk ext4 300M; mkdir $D/disk/saved
up 1 "${DESTINATION[@]}" --volume-backup-schedule-cron never --default-local-storage-path $D/disk
declare -A old
for name in back moved erased; do
  filled $name n1 monday; backup $name $name; old[$name]=$(directory_of $name); echo $name-friday >${old[$name]}/note; must volume restore $name --yes
done
mv ${old[moved]} $D/disk/saved/
dir=$(directory_of back); rm -r $dir; mv ${old[back]} $dir
# The node looks after the links once a minute.
sleep 70

leave_free $D/disk 20000; await "the erasure of the third directory" "[ ! -e ${old[erased]} ]"; rm $D/disk/ballast
is "the files of the moved directory" '.+' "$(grep -rlx moved-friday $D/disk)"
is "a backup of the one that is back" succeeds "$(outcome volume backup back)"
tally
