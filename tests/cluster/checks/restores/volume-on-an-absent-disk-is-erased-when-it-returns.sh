#!/usr/bin/env bash
# A claim is deleted while its disk is not mounted. The PersistentVolume stays and says why, until the data has really been erased.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
mkdir $D/disk $D/mnt; mount --bind $D/disk $D/mnt || broken "cannot mount"
up 1 --default-local-storage-path $D/mnt
filled db n1 secret; pv=$(volume_of db)
must k annotate $pv volume.skiff.io/erase-immediately=true
umount $D/mnt; must k delete pvc db
await "the Event" "warnings reason=VolumeFailedDelete | grep 'mounted at $D/mnt'" 30
is "the volume" succeeds "$(outcome k get $pv)"

mount --bind $D/disk $D/mnt; await "the deletion" "! k get $pv"
is "what is left on the disk" '' "$(ls -A $D/disk)"
umount $D/mnt
tally
