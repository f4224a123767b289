#!/usr/bin/env bash
# A site is restored on a new machine, but the old machine was not lost, and makes another backup. The new machine is then lost before its
# first backup. The next restore does not silently take the old machine's backup: it names both, and goes on with the one that is chosen.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
filled db n1 monday; backup db monday; must on 1 skiff snapshot save --kubeconfig $D/kc; lab stop $L 1
restore_site
await "the note of the restored cluster" "k get $(volume_of db) -o yaml | grep -q inherited-backups"
must on 2 skiff snapshot save --name site --kubeconfig $D/kc2; lab stop $L 2 KILL; rm -r $D/2/storage
unset LAB_KUBECONFIG; host=1; lab start $L 1; await "the old machine" 'k get pvc db'
echo of-the-old-machine >$(directory_of db)/note; backup db stray; lab stop $L 1 KILL

lab hosts $L 3
restore() { on 3 timeout $((100 * SLOWDOWN)) skiff restore --data-dir $D/3 --node-name n3 "$@" 2>&1; }
must restore --step snapshot --snapshot "$(basename $STORE/site-*)" --token $TOKEN "${DESTINATION[@]}"
lab start $L 3 server --write-kubeconfig $D/kc3 --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
export LAB_KUBECONFIG=$D/kc3; host=3
said=$(restore --step volumes --kubeconfig $D/kc3); is "the exit code" 1 $?
is "the question" ".*--backup stray.*--backup monday.*" "$said"

must volume restore db --backup monday --yes; must restore --step volumes --kubeconfig $D/kc3
is "the data" monday "$(cat $(directory_of db)/note)"
tally
