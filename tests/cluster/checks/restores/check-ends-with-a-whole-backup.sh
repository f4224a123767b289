#!/usr/bin/env bash
# A bad disk changes a pack without a trace. The scheduled check finds that, and a whole backup follows ahead of its schedule.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$here/damage.bash"
site 1 --volume-backup-check-cron '* * * * *'; first_backup
must k annotate pvc data 'volume.skiff.io/backup-schedule=0 0 29 2 *'

rot "$(data_pack)"
await "a new backup" 'completed data | grep -vx first' 180
is_whole "the check" "$(completed data | grep -vx first | head -n 1)"
is "the Event" '.*BackupRepositoryDamaged.*' "$(warnings | grep -m 1 Damaged)"
is "problems" "" "$(problems | grep -i backup)"
tally
