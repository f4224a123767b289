#!/usr/bin/env bash
# The system's disk is lost, and the disk of the volumes is mounted at its old path on a machine with another name.
# docs/tasks/backup.md promises that `skiff restore` does not restore a volume whose directory exists. So the claim keeps its present data,
# or the command stops and names the directory. It does not put the claim back to its last backup and succeed.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
flags=("${DESTINATION[@]}" --volume-backup-schedule-cron never --default-local-storage-path "$D/ssd")
mkdir $D/ssd; up 1 "${flags[@]}"
filled db n1 old; backup db one; must on 1 skiff snapshot save --kubeconfig $D/kc
directory=$(directory_of db); echo new >$directory/note
reinstall 1

host=${NEW_HOST:-2}; lab hosts $L $host; export LAB_KUBECONFIG=$D/kc2
restore() { on $host timeout $((100 * SLOWDOWN)) skiff restore --data-dir $D/$host --node-name n$host "$@" >$D/said 2>&1; }
stopped() { grep -qE "${directory##*/}|--node-name" $D/said && right "the restore stops: $(tail -n 1 $D/said)"; broken "$(tail -n 1 $D/said)"; }
restore --step snapshot --token $TOKEN "${DESTINATION[@]}" || stopped
lab start $L $host server --write-kubeconfig $D/kc2 --token $TOKEN "${flags[@]}"
restore --step volumes --kubeconfig $D/kc2 || stopped
cat $D/said; volume list; problems
note=$(cat $(directory_of db)/note)
[ "$note" = new ] || wrong "the restore succeeds, and the claim has the $note data of the backup although its directory is on this machine"
right "the claim has its present data"
