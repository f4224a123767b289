#!/usr/bin/env bash
# `skiff status` warns while no other machine has the data of a volume: without a destination, without a schedule, and with a destination
# on the volume's own machine. The exit code stays 0, and each warning ends with its remedy.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
exposed() { problems | grep 'not backed up to another machine'; }
restart() { lab stop $L 1; lab start $L 1 server --write-kubeconfig $D/kc --token $TOKEN "$@"; await "the server" 'k get pvc db && ready n1'; }

up 1
is "a cluster without volumes" '' "$(exposed)"
filled db n1 precious; filled cache n1 cheap
is "no destination" 'warning ClaimsNotBackedUp .*: default/cache, default/db .*--volume-backups.*' "$(exposed)"
is "the exit code" yes "$(works on 1 skiff status --data-dir $D/1)"
must k annotate pvc cache volume.skiff.io/backup-schedule=never
is "a claim that needs no backup" '.*: default/db .*' "$(exposed)"

restart "${DESTINATION[@]}" --volume-backup-schedule-cron never
is "no schedule" 'warning ClaimsNotBackedUp .*no schedule.*: default/db .*' "$(exposed)"
restart "${DESTINATION[@]}"
is "a destination on its own disk" 'warning DestinationOnOwnDisk .*node n1.*copied-elsewhere.*' "$(exposed)"
touch $STORE/copied-elsewhere
is "a destination that its owner copies" '' "$(exposed)"
tally
