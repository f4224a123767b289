#!/usr/bin/env bash
# A claim with the schedule never has a manual backup that cannot be restored just now. `skiff restore` fails, and a second run restores it.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1; lab hosts $L 2
filled db n1 only-copy; k annotate pvc db volume.skiff.io/backup-schedule=never; backup db manual; must on 1 skiff snapshot save --kubeconfig $D/kc
repository=$STORE/volumes/$(repository_of manual); lab stop $L 1
mv $repository/data $D/away; mkdir $repository/data
must on 2 skiff restore --step snapshot --token $TOKEN --data-dir $D/2 --node-name n2 "${DESTINATION[@]}"
lab start $L 2 server --write-kubeconfig $D/kc2 --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
export LAB_KUBECONFIG=$D/kc2; host=2
again() { on 2 timeout $((70 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/2 --node-name n2 --kubeconfig $D/kc2; }
again; is "the exit code" 1 $?
rmdir $repository/data; mv $D/away $repository/data
again; is "the node after a second run" n2 "$(node_of db)"
tally
