#!/usr/bin/env bash
# A backup to a full directory, or to a bare mount point, fails with that cause and harms no earlier one. Then backups go on.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
trap 'umount -l $STORE $D/share; clean_up' EXIT
mkdir $D/share; mount -t tmpfs -o size=100m share $D/share && mount --bind $D/share $STORE || broken "cannot mount"
site 1; filled data n1 first; backup data first
failure() { request VolumeBackup $1 'claimName: data'; within 200 "has_ended volumebackup/$1"; echo "$(phase volumebackup/$1) $(field volumebackup/$1 .status.message)"; }

head -c 60M /dev/urandom >$(directory_of data)/large
is "a full directory" 'Failed .*no space left.*' "$(failure full)"
await "a report of it" 'problems | grep "BackupFailed.*no space left"'
rm $(directory_of data)/large
await "the prune of its packs" "[ -z \"\$(find $STORE/volumes -type f -size +1M)\$(processes_with 1 max-repack-size)\" ]"

# The server may have a mount namespace of its own.
mounts() { nsenter -t $(pid) -m "$@" || broken "$* fails"; }
mounts umount -l $STORE
is "a bare mount point" 'Failed .*mount its file system.*' "$(failure bare)"
is "files in it" "" "$(mounts ls -A $STORE)"
mounts mount --bind $D/share $STORE

backup data second
is "the backups" "first second" "$(completed data | xargs)"
unpack first; is "the first one" first "$(cat $D/out/data/note)"
tally
