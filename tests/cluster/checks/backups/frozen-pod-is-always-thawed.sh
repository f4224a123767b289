#!/usr/bin/env bash
# A pod that a backup freezes fails no probe, and is thawed also when skiff is killed. Needs a /tmp without reflinks, which end a freeze at once.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
# The last pass takes longer than the probe allows: 4 MiB are always new, and take 8 s.
site 1 --volume-backup-bandwidth-limit 512Ki
claim data n1; k annotate pvc data volume.skiff.io/freeze-timeout=120s >/dev/null
user busy data 'echo ok >/www/index.html; httpd -h /www; while :; do head -c 4194304 /dev/urandom >/data/new; mv /data/new /data/blob; sleep 1; done' \
  'livenessProbe: {httpGet: {port: 80}, initialDelaySeconds: 3, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 1}'
running pod/busy
restarts() { field pod/busy '.status.containerStatuses[0].restartCount'; }

request VolumeBackup first 'claimName: data'; await "the freeze" is_frozen; completes volumebackup/first
is "the guarantee" Frozen "$(field volumebackup/first .status.consistency)"
is "bytes added by both passes" succeeds "$(outcome test "$(field volumebackup/first .status.addedBytes)" -ge $((2 * 4194304)))"
is "frozen after the backup" fails "$(outcome is_frozen)"
is "failed probes" "" "$(warnings reason=Unhealthy)"

request VolumeBackup second 'claimName: data'; await "the second freeze" is_frozen
lab stop $L 1 KILL
# Well before the freeze's timeout, and without a new start.
is "thawed without skiff" succeeds "$(outcome within 30 '! is_frozen')"
lab start $L 1; await "the end of the interrupted backup" 'has_ended volumebackup/second' 150
is "frozen at the end" fails "$(outcome is_frozen)"
is "restarts" 0 "$(restarts)"
tally
