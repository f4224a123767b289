#!/usr/bin/env bash
# On a disk with other files, the paths of volumes are links. Renaming them as `skiff volume list` says saves an old directory from
# erasure, and puts another one back.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk_at $D/disk ext4 300M; mkdir $D/disk/photos
up 1 "${DESTINATION[@]}" --volume-backup-schedule-cron never --default-local-storage-path $D/disk
declare -A old
for name in back saved erased; do
  filled $name n1 monday; backup $name $name; old[$name]=$(directory_of $name); echo friday >${old[$name]}/note; must volume restore $name --yes
done
for name in back saved; do mv ${old[$name]} ${old[$name]}.saved; done
dir=$(directory_of back); mv $dir $dir.replaced; mv ${old[back]}.saved $dir

leave_free $D/disk 20000; await "the erasure of the third directory" "[ ! -e ${old[erased]} ]"; rm $D/disk/ballast
await "the directories to follow" "[ -d $D/disk/.skiff-volumes/${dir##*/}.replaced ]"
is "the saved directory" friday "$(cat ${old[saved]}.saved/note)"
is "what a pod finds" friday "$(first_sight back note)"
is "a backup" succeeds "$(outcome volume backup back)"
tally
