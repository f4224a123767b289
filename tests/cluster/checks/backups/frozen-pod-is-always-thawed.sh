#!/usr/bin/env bash
# A pod that a backup freezes fails no probe, and is thawed also after the timeout and when skiff is killed. No staging copy stays.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
site 1
claim data n1; k annotate pvc data volume.skiff.io/freeze-timeout=120s >/dev/null
user busy data 'echo ok >/www/index.html; httpd -h /www; while :; do date >>/data/log; usleep 100000; done' \
  'livenessProbe: {httpGet: {port: 80}, initialDelaySeconds: 3, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 1}'
running pod/busy; dir=$(directory_of data); within 30 test -s $dir/log || broken "the pod does not write"
restarts() { field pod/busy '.status.containerStatuses[0].restartCount'; }
copies() { find $D/1/storage -mindepth 1 -maxdepth 1 ! -path $dir | wc -l; }

# A freeze lasts for as long as $D/stall exists.
touch $D/stall
background 1 python3 $here/stall.py $dir/log $D/stall "${FREEZERS[@]}"
within 30 grep -q 'on guard' $D/background.log || broken "$(tail -n 1 $D/background.log)"

# Longer than the probe allows.
request VolumeBackup first 'claimName: data'; await "the freeze" is_frozen; sleep 6; rm $D/stall; completes volumebackup/first
is "the guarantee" Frozen "$(field volumebackup/first .status.consistency)"
is "frozen after the backup" fails "$(outcome is_frozen)"
is "failed probes" "" "$(warnings reason=Unhealthy)"

touch $D/stall; k annotate --overwrite pvc data volume.skiff.io/freeze-timeout=1s >/dev/null; backup data late
is "after the timeout" 'Live .*longer than the freeze timeout of 1s' "$(field volumebackup/late '.status.consistency} {.status.message')"
is "staging copies after it" 0 "$(copies)"

k annotate --overwrite pvc data volume.skiff.io/freeze-timeout=120s >/dev/null
request VolumeBackup second 'claimName: data'; await "the second freeze" is_frozen
lab stop $L 1 KILL
# Well before the freeze's timeout, and without a new start.
is "thawed without skiff" succeeds "$(outcome within 30 '! is_frozen')"
is "staging copies after the kill" 1 "$(copies)"

# Without a destination, no backup follows that would replace the copy.
rm $D/stall; lab start $L 1 server --write-kubeconfig $D/kc --token $TOKEN
is "the copy is erased by the next start" succeeds "$(outcome within 90 '[ $(copies) = 0 ]')"
await "the end of the interrupted backup" 'has_ended volumebackup/second' 150
is "frozen at the end" fails "$(outcome is_frozen)"
is "restarts" 0 "$(restarts)"
tally
