#!/usr/bin/env bash
# A pod that is being stopped cannot be frozen. The backup is of one moment all the same, once the pod has ended.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
filled db n1 first
# As process 1, the shell ignores the signal to stop.
user writer db 'until [ -e /data/end ]; do echo line >>/data/log; sleep 0.1; done'; running pod/writer
must k delete pod writer --grace-period 600 --wait=false
request VolumeBackup during 'claimName: db'
await "an attempt that meets the pod" "grep -aq 'cannot freeze the pods for a backup; retrying' $D/1.log"
touch $(directory_of db)/end
completes volumebackup/during
is "the guarantee" Frozen "$(field volumebackup/during .status.consistency)"
tally
