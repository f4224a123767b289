#!/usr/bin/env bash
# The pod of a volume that is being cloned is thawed after the freeze timeout, and when skiff is killed. Neither leaves a clone or a draft,
# and the clone is made once it can be.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
up 1; claim data n1; k annotate pvc data volume.skiff.io/freeze-timeout=2s >/dev/null
user busy data 'while :; do date >>/data/log; usleep 100000; done'
running pod/busy; dir=$(directory_of data); within 30 test -s $dir/log || broken "the pod does not write"
drafts() { find $D/1/storage -maxdepth 1 -name '.copy-*' | wc -l; }

# A freeze lasts for as long as $D/stall exists.
touch $D/stall
background 1 python3 $CHECKS/backups/stall.py $dir/log $D/stall "${FREEZERS[@]}"
within 30 grep -q 'on guard' $D/background.log || broken "$(tail -n 1 $D/background.log)"

claim copy n1 'dataSource: {kind: PersistentVolumeClaim, name: data}'; await "the freeze" is_frozen
is "thawed after the timeout" yes "$(works '! is_frozen')"
rm $D/stall; await "the Event" 'warnings involvedObject.name=copy | grep "frozen for more than 2s"'
is "the clone and its drafts" 'Pending 0' "$(phase pvc/copy) $(drafts)"

touch $D/stall; k annotate --overwrite pvc data volume.skiff.io/freeze-timeout=120s >/dev/null; await "the second freeze" is_frozen
lab stop $L 1 KILL
is "thawed without skiff" yes "$(works '! is_frozen')"

rm $D/stall; lab start $L 1; await "the clone" '[ "$(phase pvc/copy)" = Bound ]'
is "the clone is a beginning of the log" succeeds "$(outcome cmp -n $(stat -c %s $(directory_of copy)/log) $dir/log $(directory_of copy)/log)"
is "drafts, a freeze, and restarts" '0 fails 0' "$(drafts) $(outcome is_frozen) $(field pod/busy '.status.containerStatuses[0].restartCount')"
tally
