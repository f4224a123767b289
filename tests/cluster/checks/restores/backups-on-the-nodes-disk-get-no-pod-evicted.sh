#!/usr/bin/env bash
# A directory of backups on the node's own disk is full before that disk reaches the eviction threshold.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk_at $D/1 ext4 1G -m 0; mkdir $D/1/store; DESTINATION=("--volume-backups=$D/1/store")
site 1 --eviction-hard 'nodefs.available<30%'
pod bystander; running pod/bystander
filled data n1 note; head -c 130M /dev/urandom >$(directory_of data)/blob
floor_kib=$(($(df -k --output=size $D/1 | tail -n 1) * 3 / 10))
leave_free $D/1 $((floor_kib + 110 * 1024))

request VolumeBackup one "claimName: data"
await "the end of the backup" 'has_ended volumebackup/one' 150; sleep 12
is "the backup" 'Failed .*no space left.*: [34][0-9]{2} MiB are free.*eviction threshold.*' "$(phase volumebackup/one) $(field volumebackup/one .status.message)"
is "the disk is above the threshold" succeeds "$(outcome test "$(free_kib $D/1)" -gt $floor_kib)"
is "the pod, and Events of evictions" 'Running ' "$(phase pod/bystander) $(warnings reason=EvictionThresholdMet)"
tally
