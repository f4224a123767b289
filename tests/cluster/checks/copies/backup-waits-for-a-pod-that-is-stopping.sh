#!/usr/bin/env bash
# A pod that is being stopped cannot be frozen. The backup is of one moment all the same, once the pod has ended.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
filled db n1 first
# As process 1, the shell ignores the signal to stop.
user writer db 'while true; do echo line >>/data/log; sleep 0.1; done'; running pod/writer
must k delete pod writer --grace-period 20 --wait=false
backup db during
is "the guarantee" Frozen "$(field volumebackup/during .status.consistency)"
is "an attempt that has met the pod" yes "$(grep -aq 'cannot freeze the pods for a backup; retrying' $D/1.log && echo yes)"
tally
