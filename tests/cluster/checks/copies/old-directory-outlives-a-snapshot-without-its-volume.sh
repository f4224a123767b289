#!/usr/bin/env bash
# A claim is newer than the last snapshot, and has moved from an agent to the server, which is then lost. Nobody deletes the claim.
# Its old directory on the agent is the only copy.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
up 2; separate_storage
must on 1 skiff snapshot save --kubeconfig $D/kc; cp $(find $D/1/server/snapshots -name 'on-demand-*') $D/saved.snapshot.gz
filled db n2 dear; old=$(directory_of db); filled plain n2 dear; plain=$(directory_of plain)
must volume move db --to n1
reinstall 1
must on 1 skiff snapshot restore $D/saved.snapshot.gz --token $TOKEN --data-dir $D/1
lab start $L 1; await "the server" 'k get --raw /readyz'; lab stop $L 2; lab start $L 2; await "the agent" 'ready n2'
is "the only copy, after the restore" dear "$(cat $old/note)"
# The end of the day, as in old-directory-stays-for-a-day.sh.
lab stop $L 2; lab stop $L 1; sed -Ei 's/"secondsLeft":[0-9]+/"secondsLeft":0/' $D/2/agent/kubelet/old-volume-directories/*; lab start $L 1; lab start $L 2
within 40 test ! -e $old
is "a directory without an object that never moved" dear "$(cat $plain/note)"
is "the only copy, a day later" dear "$(cat $old/note)"
tally
