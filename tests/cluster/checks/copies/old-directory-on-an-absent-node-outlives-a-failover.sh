#!/usr/bin/env bash
# An old directory is newer than the backup, and its node is down while the volume's node is declared lost. The directory is kept
# when its node returns. One that the volume leaves later still expires.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
permissions() { grep -rls '_db"' $D/$1/agent/kubelet/old-volume-directories | wc -l; }
site 3
filled db n2 monday; old=$(directory_of db); backup db monday; echo tuesday >$old/note
must volume move db --to n3
lab stop $L 2; lab stop $L 3 KILL; must k taint node n3 node.kubernetes.io/out-of-service=x:NoExecute
must volume move db --from-backup --to n1 --yes
restored=$(directory_of db)
is "the permission to erase it, before its node is back" 1 "$(permissions 2)"

lab start $L 2
is "its withdrawal" yes "$(works '[ $(permissions 2) = 0 ]')"
is "the only copy of tuesday" tuesday "$(cat $old/note)"

must volume move db --to n2
# The end of the day, as in old-directory-stays-for-a-day.sh.
lab stop $L 1; sed -Ei 's/"secondsLeft":[0-9]+/"secondsLeft":0/' $D/1/agent/kubelet/old-volume-directories/*; lab start $L 1
is "the erasure of a later old directory" yes "$(works test ! -e $restored)"
is "the earlier one" tuesday "$(cat $old/note)"
tally
