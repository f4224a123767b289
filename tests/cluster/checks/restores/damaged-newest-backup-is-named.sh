#!/usr/bin/env bash
# The small file that describes a claim's newest backup is cut short at the destination, as by a power cut of a NAS.
# restic leaves that backup out of its list. `skiff restore` stops and says so; it does not take the older backup and succeed.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
filled db n1 old; backup db first
echo new >$(directory_of db)/note; backup db second
must on 1 skiff snapshot save --kubeconfig $D/kc
power_off 1; rm -rf $D/1/storage
newest=$(find $STORE -path '*/snapshots/*' -type f -printf '%T@ %p\n' | sort -n | tail -n 1 | cut -d ' ' -f 2); [ -f "$newest" ] || broken "restic has no snapshot"
[ -n "${NO_DAMAGE:-}" ] || truncate -s 100 $newest

lab hosts $L 2
on 2 skiff restore --step snapshot --token $TOKEN --data-dir $D/2 --node-name n2 "${DESTINATION[@]}" >$D/said 2>&1 || broken "$(tail -n 1 $D/said)"
lab start $L 2 server --write-kubeconfig $D/kc2 --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
export LAB_KUBECONFIG=$D/kc2; host=2
on 2 timeout $((100 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/2 --node-name n2 --kubeconfig $D/kc2 >$D/said 2>&1; status=$?; cat $D/said
if [ $status != 0 ]; then
  grep -qE "\bsecond\b|$(basename $newest | cut -c 1-8)" $D/said && right "the restore stops, and names the damaged backup"
  broken "$(tail -n 1 $D/said)"
fi
note=$(cat $(directory_of db)/note)
[ "$note" = new ] || wrong "the restore succeeds with the $note data: $(tail -n 1 $D/said)"
right "the volume has the newest backup"
