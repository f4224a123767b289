#!/usr/bin/env bash
# A server that is switched off at the scheduled time makes up for the snapshot, as it does for the backups of volumes, or
# `skiff status` reports it. Otherwise a machine that is always off at that time never saves its objects again.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
due=$((($(date +%s) + 60 * SLOWDOWN) / 60 * 60 + 60))
up 1 "${DESTINATION[@]}" --snapshot-schedule-cron "$(date -ud @$due '+%-M %-H * * *')"
filled db n1 rows; backup db first
snapshots() { find $STORE -maxdepth 1 -name '*snapshot*' | sort | xargs; }
# Until the snapshots for the new volume are saved.
sleep 35; must k create secret generic key --from-literal key=value
[ -n "${STAY_ON:-}" ] || lab stop $L 1
[ $(date +%s) -lt $due ] || broken "the set-up was too slow"
# shellcheck disable=SC2034 # The code of the wait below uses it.
before=$(snapshots); sleep $((due + 3 - $(date +%s)))
[ -n "${STAY_ON:-}" ] || lab start $L 1
within 60 k get volumebackups || broken "no restart"
within 75 '[ "$(snapshots)" != "$before" ] || problems | grep -qi snapshot' && right "the snapshot is saved or reported"
wrong "the volume has $(completed db | wc -l) backups, but no snapshot was made up for; status says: $(on 1 env SKIFF_DATA_DIR=$D/1 skiff status | tail -n 1)"
