#!/usr/bin/env bash
# The new directory of a move is lost, and the user creates it empty, as the pod's Event suggests. The old directory is the only copy,
# and stays. Those of a sound volume and of a deleted claim expire.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
up 2; separate_storage
declare -A old
for name in lost moved sound deleted; do filled $name n2 dear; old[$name]=$(directory_of $name); must volume move $name --to n1; done
pv=$(volume_of deleted); must k delete pvc deleted; await "the deletion" "! k get $pv"
for name in lost moved; do new=$(directory_of $name); rm -r $new; mkdir $new; done
must volume move moved --to n2

# The end of the day, as in old-directory-stays-for-a-day.sh.
lab stop $L 1; sed -Ei 's/"secondsLeft":[0-9]+/"secondsLeft":0/' $D/2/agent/kubelet/old-volume-directories/*; lab start $L 1
is "the old directory of a sound volume expires" yes "$(works test ! -e ${old[sound]})"
is "that of a deleted claim expires" yes "$(works test ! -e ${old[deleted]})"
is "the withdrawal of the permission to erase" yes "$(works '! grep -rqs _lost $D/2/agent/kubelet/old-volume-directories')"
is "the only copy" dear "$(cat ${old[lost]}/note)"
is "the only copy after a move of the empty directory" dear "$(works '! grep -rqs _moved $D/2/agent/kubelet/old-volume-directories' >/dev/null; cat ${old[moved]}/note)"
tally
